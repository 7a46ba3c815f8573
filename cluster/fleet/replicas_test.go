package fleet_test

import (
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/cluster/fleet"
	"github.com/localsnap/localsnap/fsm"
	"github.com/localsnap/localsnap/integration/testkit/tier"
)

const (
	explained promise = "every eviction is logged with a reason"
	paired    promise = "a full or slow disk never leaves a copyset with one replica"
	survivor  promise = "a cut between two machines leaves the same machine in sync for all copysets"
)

// chooseReplicas gives a third of the schedules fewer than three replicas, at first or later. Its
// own random source leaves the other draws unchanged.
func (w *world) chooseReplicas() {
	dice := rand.New(rand.NewPCG(w.seed, 1<<63))
	w.sparse = dice.IntN(3) == 0
	if w.sparse {
		w.replicas = []int{1, 2, 2, 2, 3}[dice.IntN(5)]
	}
}

// recount changes the pool's replica count.
func (w *world) recount() {
	w.replicas = 1 + w.rng.IntN(3)
	w.logf("the pool is to have %d replicas", w.replicas)
	w.tally.Recounted++
	w.depose(time.Second)
	w.disturb()
}

// replicasOf returns the replica count of a copyset's pool.
func (w *world) replicasOf(config chunk.Copyset) int {
	if p, _ := w.poolOf(config.ID); w.pooled {
		return p.Replicas
	}
	return w.replicas
}

// checkEvictions checks the replicas that the next configurations take out.
func (l *leader) checkEvictions(next []chunk.Copyset) {
	w := l.w
	for _, e := range l.fleet.Evictions(l.time(), next) {
		w.logf("chunkserver %d is evicted from copysets %v, as it %s", e.Chunkserver, e.Copysets, e.Reason)
		if e.Reason == "" || e.Reason[0] == ' ' {
			w.fail(explained, "chunkserver %d is evicted from copysets %v", e.Chunkserver, e.Copysets)
		}
		w.tally.Slowed += count(w.demoted(e.Chunkserver))
	}
	for _, config := range next {
		before := l.fleet.Copysets()[config.ID]
		if config.ReplicaCount() == 1 || len(fleet.InSync(config)) > 1 {
			continue
		}
		for _, m := range fleet.InSync(before) {
			if now := config.Member(m.Chunkserver); now == nil || now.State != chunk.Out {
				continue
			}
			w.tally.Alone += count(config.WriteMinimum() == 1)
			if cs := w.byID(m.Chunkserver); cs != nil && cs != w.doubtful && cs.session != nil && w.reaches(cs) && cs.slow != hanging && w.now-w.disturbed > stale && len(w.suspected) == 0 {
				w.fail(paired, "copyset %d is to be %s after %s", config.ID, shown(config), shown(before))
			}
		}
	}
}

// checkAlone checks that a copyset with a write minimum of one serves while an in-sync member works
// and reaches the leader. Only a slow member may delay it.
func (w *world) checkAlone(config chunk.Copyset) {
	works := false
	for _, m := range fleet.InSync(config) {
		switch cs := w.byID(m.Chunkserver); {
		case cs == nil || !cs.up || cs.slow == hanging:
		case cs.slow > 0:
			return
		case cs.frozen <= w.now && w.leader != nil && w.talks(cs.index, theLeader):
			works = true
		}
	}
	if works {
		w.answers(config, resumed, "one in-sync member suffices")
	}
}

// scenario runs a directed scenario under several seeds.
func scenario(t *testing.T, seeds uint64, happen func(*world)) {
	t.Helper()
	t.Parallel()
	if tier.Short() {
		seeds = 1
	}
	state := fsm.NewTrial()
	for seed := range seeds { // own seed: the stories are written for these clusters
		if _, err := (schedule{seed: seed}).inWorld(state, nil, happen); err != nil {
			story := new(strings.Builder)
			schedule{seed: seed}.inWorld(state, story, happen)
			t.Log(story)
			t.Errorf("schedule %d: %v", seed, err)
		}
	}
}

// beginOn starts a cluster with the given replica count and number of disks on each machine, and
// clients on all of its copysets.
func (w *world) beginOn(replicas, copysets, machines, disks int) {
	w.replicas, w.sparse, w.copysets, w.busy = replicas, true, copysets, copysets
	w.tight, w.plain, w.lazy, w.replaceAfter = false, true, 2*time.Second, 10*time.Minute
	w.shape = [2]int{machines, disks}
	w.begin()
	w.run(w.now+resumed, nil)
}

// One of two replicas suffices for writes, so the other does not wait for a dead one.
func TestSurvivorOfTwoGoesOnAtOnce(t *testing.T) {
	scenario(t, 4, func(w *world) {
		w.beginOn(2, 4, 2, 1)
		dead := w.chunkservers[w.rng.IntN(2)]
		dead.die()
		w.all(10*time.Second, "go on with one replica", func(config chunk.Copyset) bool { return config.Member(dead.id).State == chunk.Out })
		w.recoverAll()
	})
}

// TestCutBetweenTwoMachines cuts the link between two machines that both reach the leader. Their
// disks notice at different times, and the leader may change in between.
func TestCutBetweenTwoMachines(t *testing.T) {
	scenario(t, 8, func(w *world) {
		w.beginOn(2, 8, 2, 1+w.rng.IntN(3))
		for _, i := range w.rng.Perm(len(w.chunkservers)) {
			for _, o := range w.chunkservers {
				if cs := w.chunkservers[i]; cs.host != o.host {
					w.cuts[way{cs.index, o.index}]++
				}
			}
			w.disturb()
			if w.rng.IntN(4) == 0 {
				w.depose(time.Second)
			}
			w.run(w.now+w.between(0, 5*time.Second), nil)
		}
		w.run(w.now+2*resumed, nil)
		var hosts []string
		for _, config := range w.configs() {
			w.checkAlone(config)
			for _, m := range fleet.InSync(config) {
				hosts = append(hosts, w.byID(m.Chunkserver).host)
			}
		}
		if len(hosts) != w.copysets || len(slices.Compact(slices.Clone(hosts))) != 1 {
			w.fail(survivor, "the in-sync replicas are on %v", hosts)
		}
		clear(w.cuts)
		w.disturb()
		w.calm()
	})
}

// TestCutKeepsSoleReplicas: a cut does not strand the only current replicas on the losing machine.
func TestCutKeepsSoleReplicas(t *testing.T) {
	scenario(t, 2, func(w *world) {
		w.beginOn(2, 8, 2, 2)
		down := w.chunkservers[w.seed%2]
		down.die()
		w.run(w.now+resumed, nil)
		for _, a := range w.chunkservers {
			for _, b := range w.chunkservers {
				w.cuts[way{a.index, b.index}] += count(a.host != b.host)
			}
		}
		w.disturb()
		w.run(w.now+resumed, nil)
		for _, config := range w.configs() {
			if w.byID(config.Primary).host == down.host || len(fleet.InSync(config)) != 1 {
				w.fail(survivor, "chunkserver %d is down, and copyset %d is %s", down.id, config.ID, shown(config))
			}
		}
	})
}

// TestLastingCut: a copyset of two replicas does not stay on one disk while a third machine is there.
func TestLastingCut(t *testing.T) {
	scenario(t, 1, func(w *world) {
		w.beginOn(2, 1, 3, 1)
		members := w.configs()[0].Members
		w.cuts[way{w.byID(members[0].Chunkserver).index, w.byID(members[1].Chunkserver).index}]++
		w.disturb()
		w.run(w.now+w.replaceAfter+2*time.Minute, nil)
		epochs := w.tally.Epochs
		w.run(w.now+2*w.replaceAfter, nil)
		if !w.good() || w.tally.Epochs > epochs {
			w.fail(whole, "the copyset is %s, after %d more configurations", shown(w.configs()[0]), w.tally.Epochs-epochs)
		}
	})
}

// TestLowerCountBesideHangingDisk: a pool is lowered to one replica just after a disk has begun to hang. The
// new leader has not measured that disk, and must still keep the other replicas.
func TestLowerCountBesideHangingDisk(t *testing.T) {
	scenario(t, 6, func(w *world) {
		w.beginOn(2, 8, 2, 1)
		hung := w.chunkservers[w.seed%2]
		hung.slow = hanging
		w.disturb()
		w.run(w.now+time.Second, nil)
		w.replicas = 1
		w.depose(time.Second)
		w.run(w.now+2*resumed, nil)
		for _, config := range w.configs() {
			if len(config.Members) != 1 || config.Primary == hung.id {
				w.fail(serving, "chunkserver %d hangs, and copyset %d is %s", hung.id, config.ID, shown(config))
			}
		}
	})
}

// TestFailoverIsBatched counts the log entries for the failure of a disk with about 200 copysets.
func TestFailoverIsBatched(t *testing.T) {
	scenario(t, 1, func(w *world) {
		w.copysets, w.shape, w.sparse, w.tight = 256, [2]int{4, 1}, true, false
		w.begin()
		w.run(w.now+5*time.Minute, nil) // until the replicas are balanced
		cs, logged := w.chunkservers[0], len(w.log)
		_, before, _ := w.roles(cs)
		cs.die()
		w.run(w.now+resumed, nil)
		entries := 0
		for _, c := range w.log[logged:] {
			_, ok := c.(fsm.Reconfigure)
			entries += count(ok)
		}
		t.Logf("the failover of %d copysets took %d log entries", before, entries)
		if _, _, out := w.roles(cs); before < 190 || out != before || entries > 3 {
			t.Errorf("%d of %d replicas are out after %d log entries", out, before, entries)
		}
	})
}
