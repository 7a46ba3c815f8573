package fleet_test

import (
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/google/uuid"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/cluster/fleet"
	"github.com/localsnap/localsnap/fsm"
)

const (
	classed   promise = "replicas are created only in the class of their pool, and in the end all are there"
	fresh     promise = "no copyset ID is used twice, not even after a restore"
	confirmed promise = "after a restore, no replica is removed for its class, its count or an unknown ID until an operator confirms it"
	retired   promise = "the replicas of deleted pools and discarded copysets are dropped"
	isolated  promise = "after a restore, a pool does not wait for chunkservers that it never used"
)

const (
	// otherClass is the class of some chunkservers in pooled worlds, and otherPool begins there.
	otherClass = "hdd"
	otherPool  = "archive"

	// maxIDs bounds the copyset IDs of a pooled world.
	maxIDs = 24
)

// choosePools gives a fifth of the schedules two classes, several pools, and ranges that grow. Its
// own random source leaves the other draws unchanged.
func (w *world) choosePools() {
	if rand.New(rand.NewPCG(w.seed, 1<<62)).IntN(5) == 0 {
		w.pooled, w.sparse, w.tight, w.replicas, w.copysets = true, true, false, 3, min(w.copysets, 2)
	}
}

// ids returns the number of copyset IDs for which chunkservers have room.
func (w *world) ids() int {
	if w.pooled {
		return maxIDs
	}
	return w.copysets
}

// beginPools adds the chunkservers of the other class, and a pool with a volume on them.
func (w *world) beginPools(replicas int) {
	for range 3 + w.rng.IntN(2) {
		cs := w.newChunkserver(len(w.chunkservers) % w.machines)
		cs.class = otherClass
		cs.start()
	}
	connected := func() bool {
		return !slices.ContainsFunc(w.chunkservers, func(cs *chunkserver) bool { return cs.session == nil })
	}
	if !w.run(w.now+time.Minute, func() bool { return connected() && w.addPool(otherPool, otherClass, replicas) }) {
		w.fail(serving, "no pool can be created after a minute")
	}
	p, _ := w.state.State().Pool(otherPool)
	w.newVolume(p.Newest().First)
	w.busy++
}

// addPool creates a pool as the coordinator does, and reports whether that was possible.
func (w *world) addPool(name, class string, replicas int) bool {
	c := fsm.AddPool{Name: name, Class: class, Replicas: replicas}
	p, exists, err := c.Check(w.state.State())
	if err != nil || exists || w.leader == nil {
		return false
	}
	w.leader.learn()
	draft, err := w.leader.fleet.NextRange(w.leader.time(), w.state.State(), p)
	if err != nil {
		return false
	}
	if c.Copysets = draft.Place(); !w.checkNewIDs(c.Copysets) {
		return false
	}
	w.logf("pool %s is created with %d replicas on class %q", name, replicas, class)
	w.must(c)
	return true
}

// grow is the coordinator's.
func (l *leader) grow() {
	l.learn()
	draft := l.fleet.Grow(l.time(), l.w.state.State())
	if draft == nil {
		return
	}
	if copysets := draft.Place(); l.w.checkNewIDs(copysets) {
		l.w.logf("pool %s gets %d more copysets", draft.Pool, len(copysets))
		l.w.tally.Grown++
		l.w.must(fsm.AddRange{Pool: draft.Pool, Copysets: copysets})
	}
}

// checkNewIDs checks that no chunkserver of the cluster knows new copysets already. It returns false
// if the world has no room for them.
func (w *world) checkNewIDs(copysets []chunk.Copyset) bool {
	if copysets[len(copysets)-1].ID >= maxIDs {
		return false
	}
	for _, known := range w.state.State().Chunkservers() {
		cs := w.byStore(known.Store)
		for _, config := range copysets {
			if cs != nil && cs.disks[config.ID].last > 0 {
				w.fail(fresh, "chunkserver %d has data of the new copyset %d", known.ID, config.ID)
			}
		}
	}
	return true
}

func (w *world) byStore(store uuid.UUID) *chunkserver {
	if i := slices.IndexFunc(w.chunkservers, func(cs *chunkserver) bool { return cs.store == store }); i >= 0 {
		return w.chunkservers[i]
	}
	return nil
}

// poolOf returns the pool of a copyset. ok is false if the ID is unused.
func (w *world) poolOf(id chunk.CopysetID) (p fsm.Pool, ok bool) {
	if w.pools == nil {
		w.pools = w.state.State().AllPools()
	}
	for _, p := range w.pools {
		if p.Contains(id) {
			return p, true
		}
	}
	return p, false
}

// inUse returns the configurations of all pools' copysets.
func (w *world) inUse() []chunk.Copyset {
	if !w.pooled {
		return w.configs()
	}
	return slices.DeleteFunc(slices.Clone(w.configs()), func(c chunk.Copyset) bool { _, ok := w.poolOf(c.ID); return !ok })
}

// changePools lets an operator change a pool, or create or delete one without volumes.
func (w *world) changePools() {
	if w.leader == nil || w.recovering > 0 {
		return
	}
	pools := w.state.State().AllPools()
	set := fsm.SetPool{Name: pools[w.rng.IntN(len(pools))].Name, Confirm: true}
	class := []string{fsm.DefaultClass, otherClass}[w.rng.IntN(2)]
	switch w.rng.IntN(5) {
	case 0:
		if !w.addPool("spare", class, 1+w.rng.IntN(3)) {
			w.apply(fsm.DeletePool{Name: "spare"})
			w.logf("pool spare is deleted")
		}
		w.disturb()
		return
	case 1, 2:
		set.Class = class
	default:
		set.Replicas = 1 + w.rng.IntN(3)
	}
	_, err := w.apply(set)
	w.logf("%+v: %v", set, err)
	w.tally.Repooled += count(err == nil)
	w.disturb()
}

// restock lets an operator replace the chunkservers that were removed while replica counts were low.
func (w *world) restock() {
	for _, class := range []string{"", otherClass}[:count(w.sparse)+count(w.pooled)] {
		n := 0
		for _, cs := range w.chunkservers {
			n += count(cs.class == class && !cs.left && !cs.leaving)
		}
		for ; n < fsm.MaxReplicas; n++ {
			cs := w.newChunkserver(w.rng.IntN(w.machines))
			cs.class = class
			cs.start()
		}
	}
}

// checkPlacement checks the next configuration of a copyset against the settings of its pool, which
// the leader must know.
func (w *world) checkPlacement(before, next chunk.Copyset) {
	p, _ := w.poolOf(next.ID)
	for _, m := range next.Members {
		if cs := w.byID(m.Chunkserver); cs != nil && len(before.Members) > 0 && before.Member(m.Chunkserver) == nil && cs.class != p.Class {
			w.fail(classed, "chunkserver %d of class %q joins copyset %d of pool %s", cs.id, cs.class, next.ID, p.Name)
		}
	}
	if !p.Restored {
		return
	}
	withData := 0
	for _, m := range fleet.InSync(next) {
		if cs := w.byID(m.Chunkserver); cs != nil && cs.disks[next.ID].last > 0 {
			withData++
		}
	}
	if len(before.Members) == 0 && next.ReplicaCount() < min(withData, 3) || len(before.Members) > 0 && next.ReplicaCount() < before.ReplicaCount() {
		w.fail(confirmed, "copyset %d is to have %d replicas: %s after %s", next.ID, next.ReplicaCount(), shown(next), shown(before))
	}
}

// forgetCopysets replaces the volumes whose copysets the restored metadata does not know.
func (w *world) forgetCopysets() {
	for _, v := range w.volumes {
		if _, known := w.poolOf(v.copyset); known {
			continue
		}
		w.logf("volume %d is in the unknown copyset %d", v.ref.Volume, v.copyset)
		w.tally.Unknown++
		for _, cs := range w.chunkservers {
			if cs.disks[v.copyset].last > 0 && !cs.left {
				w.unknown = append(w.unknown, storedReplica{cs.store, v.copyset})
			}
		}
		v.cutting, v.snapshots, v.losing = nil, nil, true
		v.end()
	}
	for _, c := range w.callers { // jobs of the previous leader
		if _, known := w.poolOf(c.copyset); !known {
			c.rest()
		}
	}
	w.whenLed(func() {
		if len(w.volumes) == 0 {
			w.newVolume(0)
		}
	})
}

// A storedReplica is a copyset in one directory.
type storedReplica struct {
	store   uuid.UUID
	copyset chunk.CopysetID
}

// confirmRestore lets an operator confirm the restored settings, and discard unknown copysets.
func (w *world) confirmRestore() {
	for _, p := range w.state.State().AllPools() {
		w.must(fsm.SetPool{Name: p.Name, Confirm: true})
	}
	w.unknown = nil
	w.must(fsm.DiscardCopysets{})
	w.disturb()
}

// checkUnknown checks that a leader tells no chunkserver to drop an unknown copyset.
func (w *world) checkUnknown(cs *chunkserver, configs []chunk.Copyset) {
	for _, config := range configs {
		if len(config.Members) == 0 && slices.Contains(w.unknown, storedReplica{cs.store, config.ID}) && config.Epoch >= cs.disks[config.ID].promised {
			w.fail(confirmed, "chunkserver %d is to drop the unknown copyset %d", cs.id, config.ID)
		}
	}
}

// seeking reports whether any copyset has had no members since a restore.
func (w *world) seeking() bool {
	return slices.ContainsFunc(w.inUse(), func(c chunk.Copyset) bool { return len(c.Members) == 0 })
}

// checkRetired checks that no connected chunkserver keeps a retired copyset.
func (w *world) checkRetired() {
	for _, u := range w.state.State().Unused() {
		for id := u.Range.First; id < u.Range.End() && u.Epoch > 0; id++ {
			for _, cs := range w.chunkservers {
				if cs.session != nil && cs.disks[id].data > 0 {
					w.fail(retired, "chunkserver %d has %d blocks of copyset %d", cs.id, cs.disks[id].data, id)
				}
			}
		}
	}
}

// relocate moves the volume's clients to a copyset of the range in which it was created.
func (v *volume) relocate(r chunk.CopysetRange) {
	if r.Contains(v.copyset) {
		return
	}
	v.copyset = r.First + v.copyset%chunk.CopysetID(r.Count)
	v.reader.copyset, v.fencing.copyset = v.copyset, v.copyset
	for _, c := range v.clients {
		c.copyset = v.copyset
	}
}

// beginTwoPools starts a cluster with a pool of three replicas in each of two classes.
func (w *world) beginTwoPools() (others []*chunkserver) {
	w.pooled = true
	w.beginOn(3, 1, 3, 1)
	w.apply(fsm.SetPool{Name: otherPool, Replicas: 3})
	w.run(w.now+2*resumed, nil)
	return w.chunkservers[3:]
}

// restoreWithout restores the first commands of the log while some chunkservers are down, and lets
// time pass until just before an operator would start them.
func (w *world) restoreWithout(commands int, down []*chunkserver) {
	for _, cs := range down {
		cs.die()
	}
	w.depose(time.Second)
	w.restoreTo(w.log[:commands], nil, 0)
	w.run(w.now+rounds/2, nil)
}

// finish starts all chunkservers, and checks that everything recovers.
func (w *world) finish() {
	for _, cs := range w.chunkservers {
		cs.start()
	}
	w.run(w.now+helped, func() bool { return w.recovering == 0 })
	w.calm()
}

func TestRestoredPoolResumesWithoutOtherClass(t *testing.T) {
	scenario(t, 3, func(w *world) {
		others := w.beginTwoPools()
		w.restoreWithout(len(w.log), others)
		if config := w.configs()[0]; len(fleet.InSync(config)) != 3 {
			w.fail(isolated, "copyset 0 is %s", shown(config))
		}
		if w.addPool("spare", "", 3) {
			w.fail(fresh, "a pool was created before all chunkservers had reported")
		}
		w.finish()
	})
}

// The pool moved to another class after the backup. A member that was down meanwhile still has a
// complete but stale replica, and the current ones are down.
func TestRestoredPoolDoesNotResumeFromStaleClass(t *testing.T) {
	scenario(t, 3, func(w *world) {
		others, backup, stale := w.beginTwoPools(), len(w.log), w.chunkservers[0]
		stale.die()
		w.must(fsm.SetPool{Name: fsm.DefaultPool, Class: otherClass})
		w.disturb()
		w.run(w.now+2*time.Minute, nil)
		w.depose(time.Second)
		stale.start()
		w.restoreWithout(backup, others)
		if config := w.configs()[0]; len(config.Members) > 0 {
			w.fail(durable, "copyset 0 resumes as %s", shown(config))
		}
		w.finish()
	})
}

// Until an operator confirms the restored class, the replicas stay where they were moved.
func TestRestoredClassMovesNothing(t *testing.T) {
	scenario(t, 3, func(w *world) {
		w.beginTwoPools()
		backup := len(w.log)
		w.must(fsm.SetPool{Name: fsm.DefaultPool, Class: otherClass})
		w.disturb()
		w.run(w.now+2*time.Minute, nil)
		w.restoreWithout(backup, nil)
		config := w.configs()[0]
		if len(config.Members) != 3 || slices.ContainsFunc(config.Members, func(m chunk.Member) bool { return w.byID(m.Chunkserver).class != otherClass }) {
			w.fail(confirmed, "copyset 0 is %s", shown(config))
		}
		w.finish()
	})
}

// The metadata is lost before any chunkserver has heard of a new pool.
func TestRestoreBeforeFirstConfiguration(t *testing.T) {
	scenario(t, 3, func(w *world) {
		w.beginTwoPools()
		w.addPool("spare", otherClass, 1+int(w.seed))
		w.restoreWithout(len(w.log), nil)
		if w.seeking() {
			w.fail(counted, "the copysets are %v", w.configs())
		}
		w.finish()
	})
}

// A chunkserver that was removed as lost returns, while one that the backup does not know is still
// missing. That one may have the only current replicas.
func TestRestoreDoesNotCountReturnedChunkserver(t *testing.T) {
	scenario(t, 2, func(w *world) {
		w.beginOn(2, 1, 3, 1)
		backup, returning, missing := len(w.log), w.chunkservers[0], w.newChunkserver(w.machines)
		missing.start()
		w.run(w.now+resumed, nil)
		missing.die()
		returning.die()
		w.depose(time.Second)
		w.restoreTo(w.log[:backup], returning, 0)
		returning.start()
		w.run(w.now+resumed, nil)
		if !w.seeking() {
			w.fail(durable, "copyset 0 resumes as %s", shown(w.configs()[0]))
		}
		w.finish()
	})
}
