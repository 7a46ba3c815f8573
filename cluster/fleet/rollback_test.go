package fleet_test

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/localsnap/localsnap/api/doctor"
	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/wire"
	"github.com/localsnap/localsnap/cluster/fleet"
	"github.com/localsnap/localsnap/fsm"
)

const (
	current   promise = "a directory that is behind a recorded position does not count as in sync"
	preserved promise = "no replica changes while all current ones are missing"
	original  promise = "an older copy of a directory does not keep its original out"
	outrun    promise = "a chunkserver that is newer than the metadata stays rejected until a restore"
)

// positions returns the positions that have changed since the session's last heartbeat.
func (cs *chunkserver) positions() (changed []wire.Position) {
	for _, s := range cs.cores[:cs.w.reached] {
		if s == nil {
			continue
		}
		if p := wire.PositionOf(s.core); p.Epoch != 0 && p.End.LSN != 0 && p != s.sent {
			s.sent = p
			changed = append(changed, p)
		}
	}
	return changed
}

// record is the coordinator's reconciler.recordPositions.
func (l *leader) record() {
	if c, due := l.fleet.Record(l.time()); due {
		l.later(time.Millisecond, func() { l.w.must(c); l.fleet.Recorded(c) })
	}
}

// checkCurrent checks that a configuration names no new process as in sync whose disk lacks a
// recorded position.
func (w *world) checkCurrent(before, next chunk.Copyset) {
	for _, p := range w.state.State().Positions(next.ID) {
		was, m, cs := before.Member(p.Chunkserver), next.Member(p.Chunkserver), w.byID(p.Chunkserver)
		if m == nil || cs == nil || !cs.up || m.State != chunk.InSync || m.Incarnation == was.Incarnation || m.Incarnation != cs.run {
			continue
		}
		if last := cs.disks[next.ID].last; last < p.End.LSN {
			w.fail(current, "chunkserver %d has reported LSN %d and has %d: copyset %d is %s", cs.id, p.End.LSN, last, next.ID, shown(next))
		}
	}
}

// lacksRecorded reports whether a chunkserver's directory ends before a position in the metadata.
func (cs *chunkserver) lacksRecorded() bool {
	return slices.ContainsFunc(cs.w.configs(), func(config chunk.Copyset) bool {
		return slices.ContainsFunc(cs.w.state.State().Positions(config.ID), func(p fsm.ReplicaPosition) bool {
			m := config.Member(cs.id)
			return p.Chunkserver == cs.id && m != nil && m.State == chunk.InSync && cs.disks[config.ID].last < p.End.LSN
		})
	})
}

// undetectable is the panic that ends a schedule without a violation, because no promise covers its loss.
type undetectable struct{}

// endIfUndetectable ends a random schedule if a copyset continues from a rolled-back directory alone, and
// the leader has had no evidence of the rollback. The manual states that limit.
func (l *leader) endIfUndetectable(next chunk.Copyset) {
	cs := l.w.doubtful
	if !l.w.forgetful || cs == nil || l.olderCopy == cs.run || next.Primary != cs.id || len(fleet.InSync(next)) > 1 {
		return
	}
	lacksWrite := func(c *client) bool { return c.copyset == next.ID && c.shownBy(cs.disks[next.ID]).id < c.certain }
	if slices.ContainsFunc(l.w.clients, lacksWrite) {
		l.w.logf("copyset %d loses writes that no leader has recorded", next.ID)
		l.w.tally.Undetectable++
		panic(undetectable{})
	}
}

// forgot reports whether a chunkserver has ever run on an older copy of its directory.
func (w *world) forgot(id chunk.ChunkserverID) bool {
	cs := w.byID(id)
	return cs != nil && cs.forgot
}

// copyOfDisks returns a copy of the replicas in a chunkserver's directory.
func (cs *chunkserver) copyOfDisks() []*disk {
	disks := make([]*disk, len(cs.disks))
	for i, d := range cs.disks {
		disks[i] = d.clone()
	}
	return disks
}

// shelveAndWrite copies the directories of chunkservers, and then writes to every copyset for longer
// than the leader takes to record that.
func (w *world) shelveAndWrite(chunkservers ...*chunkserver) {
	for _, cs := range chunkservers {
		cs.shelve()
	}
	w.load(5*time.Second, nil)
}

// rollBack stops chunkservers and the leader at once, and gives the former their shelved directories.
// It returns the directories that they had.
func (w *world) rollBack(chunkservers ...*chunkserver) (latest [][]*disk) {
	w.depose(time.Second)
	w.doubtful = chunkservers[0]
	for _, cs := range chunkservers {
		cs.die()
		latest = append(latest, cs.disks)
		cs.disks, cs.shelf, cs.forgot = cs.shelf, nil, true
	}
	return latest
}

// checkWaits lets a long time pass, in which nothing may be written or resynced.
func (w *world) checkWaits() {
	w.run(w.now+resumed, nil)
	written, before := w.tally.Written, make(map[*chunkserver][]*disk)
	for _, cs := range w.chunkservers {
		before[cs] = cs.copyOfDisks()
	}
	w.run(w.now+2*w.replaceAfter, nil)
	if w.tally.Written > written {
		w.fail(current, "%d writes were acknowledged", w.tally.Written-written)
	}
	for _, cs := range w.chunkservers {
		for id, d := range cs.disks {
			if was := before[cs][id]; d.last != was.last || d.whole != was.whole || d.data != was.data {
				w.fail(preserved, "chunkserver %d has %+v of copyset %d, and had %+v", cs.id, d, id, was)
			}
		}
	}
}

// followAdvice accepts the loss that doctor names, and lets new writers continue from what is left.
func (w *world) followAdvice() {
	var lost []*chunkserver
	for _, f := range w.examine() {
		if i := slices.IndexFunc(f.Actions, func(a doctor.Action) bool { return a.Do == doctor.AcceptLoss }); i >= 0 {
			lost = w.named(f.Actions[i])
		}
	}
	if len(lost) == 0 {
		w.fail(told, "doctor names no command that continues: %+v", w.examine())
	}
	if err := w.acceptLossOf(lost, false); err != nil {
		w.fail(truthful, "the loss is not accepted: %v", err)
	}
	w.run(w.now+resumed, nil)
	w.writeAfterLoss()
}

// writeAfterLoss lets new writers continue from what the primaries have.
func (w *world) writeAfterLoss() {
	for _, v := range w.volumes {
		var shown [blocks]uint64
		for i, c := range v.clients {
			shown[i] = c.shownBy(w.byID(w.configs()[v.copyset].Primary).disks[v.copyset]).id
		}
		v.attachment = max(v.attachment, 2)
		v.becomes(shown)
		v.begin()
	}
	w.load(5*time.Second, nil)
}

// Every data machine is restored from a copy, with one, two and three replicas. The operator either
// finds the latest directories, or continues from the copies.
func TestRollbackOfAll(t *testing.T) {
	scenario(t, 6, func(w *world) {
		replicas := 1 + int(w.seed%3)
		w.beginWithLosses(replicas, max(2, replicas))
		w.shelveAndWrite(w.chunkservers...)
		latest := w.rollBack(w.chunkservers...)
		for _, cs := range w.chunkservers {
			cs.start()
		}
		w.checkWaits()
		if w.seed%2 == 0 {
			w.followAdvice()
		} else {
			for i, cs := range w.chunkservers {
				cs.die()
				cs.disks = latest[i]
				cs.start()
			}
		}
		w.calm()
	})
}

// Two of three machines are rolled back while the third is down. It either returns, or is lost.
func TestRollbackWhileCurrentIsDown(t *testing.T) {
	scenario(t, 4, func(w *world) {
		w.beginWithLosses(3, 3)
		old, down := w.chunkservers[:2], w.chunkservers[2]
		w.shelveAndWrite(old...)
		down.die()
		w.rollBack(old...)
		old[0].start()
		old[1].start()
		w.checkWaits()
		if w.acceptLossOf(old, false) == nil {
			w.fail(deliberate, "the copysets continue without a member that is not declared lost")
		}
		if w.seed%2 == 0 {
			w.followAdvice()
		}
		down.start()
		w.calm()
	})
}

// After a power failure, one drive stays dead and a second returns on an older copy. The third then returns with
// every write, so I/O must resume, also where the dead drive was the primary.
func TestRollbackBesideDeadPrimary(t *testing.T) {
	scenario(t, 4, func(w *world) {
		w.beginWithLosses(3, 3)
		dead, old, complete := w.chunkservers[0], w.chunkservers[1], w.chunkservers[2]
		w.shelveAndWrite(old)
		dead.die()
		complete.die()
		w.replicas = 2 + int(w.seed%2)
		w.rollBack(old)
		old.start()
		w.run(w.now+resumed, nil)
		complete.start()
		w.all(time.Minute, "accept writes", func(config chunk.Copyset) bool {
			return config.Member(dead.id) == nil || config.Member(dead.id).State == chunk.Out && len(fleet.InSync(config)) == 2
		})
		w.recoverAll()
	})
}

// A directory is rolled back while the other in-sync member is down. In one copyset it lacks only
// writes that no leader has recorded. That copyset must wait like the others.
func TestRollbackOfUnrecordedWrites(t *testing.T) {
	scenario(t, 8, func(w *world) {
		replicas := 2 + int(w.seed/2%2)
		w.beginWithLosses(replicas, replicas)
		old, down, stale := w.chunkservers[0], w.chunkservers[1], w.chunkservers[2:]
		for _, cs := range stale {
			cs.die()
		}
		w.load(resumed, nil)
		w.shelveAndWrite(old)
		w.depose(time.Minute)
		w.run(w.now+time.Second, nil)
		old.shelf[0] = old.disks[0].clone()
		if !w.load(resumed, func() bool { return old.disks[0].last > old.shelf[0].last+1 }) {
			w.fail(serving, "copyset 0 accepts no writes without a leader")
		}
		down.die()
		w.rollBack(old)
		old.start()
		for _, cs := range stale {
			cs.start()
		}
		w.run(w.now+time.Minute, nil)
		w.checkWaits()
		if w.seed%2 == 0 {
			w.followAdvice()
		}
		down.start()
		w.calm()
	})
}

// The only current replica is rolled back to before the other became stale, so that one is the best.
func TestRollbackBehindStaleReplica(t *testing.T) {
	scenario(t, 2, func(w *world) {
		w.beginWithLosses(2, 2)
		sole, stale := w.chunkservers[0], w.chunkservers[1]
		w.shelveAndWrite(sole)
		stale.die()
		w.load(resumed, nil)
		w.rollBack(sole)
		sole.start()
		stale.start()
		w.checkWaits()
		before := w.tally.Joined
		w.followAdvice()
		if config := w.configs()[0]; config.Members[0].Chunkserver != stale.id || w.tally.Joined == before {
			w.fail(deliberate, "copyset 0 continues as %s", shown(config))
		}
		w.calm()
	})
}

// While the current replica is rolled back, the stale one is neither resynced nor removed as surplus.
func TestRollbackKeepsSurplusReplica(t *testing.T) {
	scenario(t, 1, func(w *world) {
		w.beginWithLosses(2, 2)
		sole, stale := w.chunkservers[0], w.chunkservers[1]
		stale.die()
		w.load(resumed, nil)
		w.shelveAndWrite(sole)
		w.rollBack(sole)
		sole.start()
		stale.start()
		w.run(w.now+resumed, nil)
		w.must(fsm.SetPool{Name: fsm.DefaultPool, Replicas: 1, Confirm: true})
		w.disturb()
		w.checkWaits()
		if config := w.configs()[0]; len(config.Members) < 2 || config.Member(stale.id).State != chunk.Out {
			w.fail(preserved, "copyset 0 is %s", shown(config))
		}
	})
}

// olderCopy returns the registration of a process at another address, on a chunkserver's directory as
// it is now.
func (w *world) olderCopy(cs *chunkserver) wire.Register {
	w.runs++
	said := cs.introduce()
	said.Address, said.Incarnation = cs.address+" (copy)", w.runs
	return said
}

// An older copy at another address is rejected while its original restarts. It is admitted when that
// has been down for long, serves nothing, and gives way when the original returns.
func TestRollbackAtOtherAddress(t *testing.T) {
	scenario(t, 2, func(w *world) {
		w.beginWithLosses(1, 2)
		cs := w.byID(w.configs()[0].Primary)
		said := w.olderCopy(cs)
		w.shelveAndWrite()
		cs.die()
		w.depose(time.Second)
		w.run(w.now+resumed, nil)
		l := w.leader
		stranger := l.fleet.OlderCopy(l.time(), said)
		if stranger == nil || !errors.Is(stranger.Refusal(), wire.ErrForeign) {
			w.fail(original, "the copy is admitted while the original restarts")
		}
		l.fleet.Refuse(l.time(), *stranger)
		if !slices.ContainsFunc(w.examine(), func(f doctor.Finding) bool { return slices.Contains(f.Actions[0].On, said.Address) }) {
			w.fail(noticed, "doctor finds %+v", w.examine())
		}
		w.run(w.now+w.replaceAfter+unled, nil)
		if stranger := l.fleet.OlderCopy(l.time(), said); stranger != nil {
			w.fail(helpful, "the original is lost, and the copy gets: %v", stranger.Refusal())
		}
		registration, _ := l.fleet.Admit(w.state.State(), cs.cluster, cs.store, said)
		s := fleet.NewSession()
		l.fleet.Register(l.time(), s, w.must(registration).(fsm.Chunkserver), said)
		l.learn()
		if next, _ := l.fleet.Decide(l.time()); len(next) > 0 {
			w.fail(current, "the copy is configured: %v", next)
		}
		if _, err := l.fleet.Duplicate(l.time(), cs.introduce()); err != nil {
			w.fail(original, "the original gets: %v", err)
		}
		l.fleet.Close(s)
		cs.start()
		w.calm()
	})
}

// A machine is rolled back with its memory, so its process is still the one that is named as in sync.
func TestRollbackWithMemory(t *testing.T) {
	scenario(t, 1, func(w *world) {
		w.beginWithLosses(1, 1)
		cs, l := w.byID(w.configs()[0].Primary), w.leader
		said := cs.introduce()
		w.shelveAndWrite()
		if _, err := l.fleet.Duplicate(l.time(), said); !errors.Is(err, wire.ErrRolledBack) {
			w.fail(current, "the registration returns %v", err)
		}
	})
}

// The metadata servers are rolled back, and the chunkservers are not.
func TestRollbackOfMetadata(t *testing.T) {
	scenario(t, 2, func(w *world) {
		w.beginOn(3, 2, 3, 1)
		log := slices.Clone(w.log)
		w.chunkservers[0].die()
		w.load(resumed, nil)
		w.chunkservers[0].start()
		w.load(resumed, nil)
		old := fsm.NewTrial()
		for _, c := range log {
			old.Apply(c)
		}
		w.chunkservers[0].die()
		w.run(w.now+resumed, nil)
		for _, cs := range w.chunkservers {
			_, stranger := w.leader.fleet.Admit(old.State(), cs.cluster, cs.store, cs.introduce())
			if stranger == nil || !stranger.Newer || !errors.Is(stranger.Refusal(), wire.ErrForeign) {
				w.fail(outrun, "chunkserver %d is admitted", cs.id)
			}
			w.leader.fleet.Refuse(w.leader.time(), *stranger)
		}
		if found := w.examine(); len(found) < len(w.chunkservers) || strings.Contains(fmt.Sprint(found), "original directory") {
			w.fail(noticed, "doctor finds %+v", found)
		}
	})
}
