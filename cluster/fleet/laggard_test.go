package fleet_test

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/inventory"
	"github.com/localsnap/localsnap/cluster/fleet"
)

const (
	unstuck   promise = "a member that lag has kept out for replaceAfter is replaced, if a drive that has not lagged can take its replica"
	unhurried promise = "lag costs no member its place earlier, during its resync, or in favor of another drive that lags"
)

// checkLeavesHungDrive checks that a degraded copyset does not keep waiting for a drive that hangs.
func (w *world) checkLeavesHungDrive(config chunk.Copyset) {
	limit, decided := w.replaceAfter+2*lull, w.decided[config.ID]
	unchanged := len(decided) > 0 && w.now-max(w.disturbed, decided[len(decided)-1]) > limit
	if !unchanged || len(fleet.InSync(config)) >= w.replicasOf(config) {
		return
	}

	isStuck := func() bool {
		return w.configs()[config.ID].Epoch == config.Epoch && w.awaitsOnlyHungDrives(config) && w.hasSpareMachine(config)
	}
	w.lasts(resumed, isStuck, func() {
		w.fail(unstuck, "copyset %d has waited for a hung drive for %v: %s", config.ID, limit, shown(config))
	})
}

// awaitsOnlyHungDrives reports whether the in-sync members are sound, and all others are connected, but hang.
func (w *world) awaitsOnlyHungDrives(config chunk.Copyset) bool {
	for _, m := range config.Members {
		cs := w.byID(m.Chunkserver)
		if cs == nil || !w.reaches(cs) || cs == w.doubtful {
			return false
		}
		works := m.State == chunk.InSync && cs.slow == 0
		hangs := m.State == chunk.Out && cs.slow == hanging
		if !works && !hangs {
			return false
		}
	}
	return len(fleet.InSync(config)) < len(config.Members)
}

// hasSpareMachine reports whether a machine without an in-sync member has a drive that has never lagged, and that can
// certainly take a replica.
func (w *world) hasSpareMachine(config chunk.Copyset) bool {
	pool, _ := w.poolOf(config.ID)
	inSync, seen := fleet.InSync(config), w.leader.fleet.Presences(w.leader.time())
	return !w.ranShort && slices.ContainsFunc(w.chunkservers, func(cs *chunkserver) bool {
		healthy := w.sound(cs) && seen[cs.id].Present && !w.lagged[cs.id]
		eligible := cs.class == pool.Class && !seen[cs.id].Draining && config.Member(cs.id) == nil
		addsMachine := w.machinesOf(append(inSync, chunk.Member{Chunkserver: cs.id})) > w.machinesOf(inSync)
		return healthy && eligible && addsMachine
	})
}

// checkKeepsResyncs checks that a copyset that accepts writes removes no member during its resync.
func (l *leader) checkKeepsResyncs(before, next chunk.Copyset) {
	for _, m := range before.Members {
		interrupted := m.State == chunk.Syncing && next.Member(m.Chunkserver) == nil
		if interrupted && writable(next) {
			l.w.fail(unhurried, "copyset %d is to be %s after %s", next.ID, shown(next), shown(before))
		}
	}
}

// lagScenario runs a scenario for drives that take seconds for a flush, and for drives that hang.
func lagScenario(t *testing.T, happen func(w *world, latency time.Duration)) {
	t.Parallel()
	for name, latency := range map[string]time.Duration{"sluggish": sluggish, "hanging": hanging} {
		t.Run(name, func(t *testing.T) { scenario(t, 1, func(w *world) { happen(w, latency) }) })
	}
}

// slowMember gives a member of the first copyset a latency, and waits until that member is out.
func (w *world) slowMember(latency time.Duration) *chunkserver {
	cs := w.byID(w.configs()[0].Members[1].Chunkserver)
	cs.slow = latency
	w.disturb()
	if !w.load(time.Minute, func() bool { return w.configs()[0].Member(cs.id).State == chunk.Out }) {
		w.fail(unhurt, "chunkserver %d stays in sync: %v", cs.id, w.configs())
	}
	return cs
}

// expectNoNewcomer lets time pass, in which no copyset may get a new member.
func (w *world) expectNoNewcomer(d time.Duration) {
	before := w.tally.Replaced
	if w.load(d, func() bool { return w.tally.Replaced > before }) {
		w.fail(unhurried, "a member was replaced: %v", w.configs())
	}
}

// expectRebuilt waits until each copyset has all its replicas in sync.
func (w *world) expectRebuilt(within time.Duration) {
	if !w.load(within, func() bool { return w.leader.fleet.Lacking() == 0 }) {
		w.fail(unstuck, "replicas are still missing after %v: %v", within, w.configs())
	}
}

func TestLaggardIsReplaced(t *testing.T) {
	lagScenario(t, func(w *world, latency time.Duration) {
		w.beginOn(3, 4, 4, 1)
		w.slowMember(latency)
		w.expectNoNewcomer(w.replaceAfter - resumed)
		w.expectRebuilt(2 * time.Minute)
	})
}

func TestLaggardOfTwoReplicas(t *testing.T) {
	scenario(t, 1, func(w *world) {
		w.beginOn(2, 1, 3, 1)
		w.slowMember(hanging)
		w.expectRebuilt(w.replaceAfter + resumed)
	})
}

func TestLaggardOutlastsTheLeader(t *testing.T) {
	lagScenario(t, func(w *world, latency time.Duration) {
		w.beginOn(3, 1, 4, 1)
		w.slowMember(latency)
		w.load(w.replaceAfter/2, nil)
		w.depose(time.Second)
		w.load(resumed, nil)
		w.expectRebuilt(w.replaceAfter + time.Minute)
	})
}

// The emptiest drives attract a rebuild, but all drives of their machine lag.
func TestLaggardAsTargetOfRebuild(t *testing.T) {
	for _, drives := range []int{1, 12} {
		t.Run(fmt.Sprint(drives, " drives"), func(t *testing.T) {
			lagScenario(t, func(w *world, latency time.Duration) {
				w.beginOn(3, 4, 4, 1)
				w.chunkservers[0].die()
				w.disturb()
				w.run(w.now+w.replaceAfter-resumed, nil)

				for range drives {
					cs := w.newChunkserver(4)
					cs.slow = latency
					cs.start()
				}
				w.disturb()
				w.expectRebuilt(4 * time.Minute)
			})
		})
	}
}

// The drive recovers during a backoff that lasts beyond the limit. Its next fault then counts from zero.
func TestLaggardRecovers(t *testing.T) {
	lagScenario(t, func(w *world, latency time.Duration) {
		w.beginOn(3, 1, 4, 1)
		for range 2 {
			cs := w.slowMember(latency)
			w.expectNoNewcomer(w.replaceAfter - time.Minute)
			cs.slow = 0
			w.expectNoNewcomer(3 * time.Minute)
			w.expectRebuilt(resumed)
		}
	})
}

// A resync takes longer than the limit, and the drive stalls briefly before it and near its end.
func TestLaggardKeepsLongResync(t *testing.T) {
	scenario(t, 1, func(w *world) {
		w.beginOn(3, 1, 4, 1)
		w.partTime = 2 * w.replaceAfter
		for range 2 {
			cs := w.slowMember(hanging)
			w.expectNoNewcomer(resumed)
			cs.slow = 0
			w.expectNoNewcomer(w.replaceAfter + time.Minute)
			if config := w.configs()[0]; config.Member(cs.id).State != chunk.Syncing {
				w.fail(unhurried, "the resync has ended: %s", shown(config))
			}
		}
	})
}

// The replica moves to the only spare drive, which lags too. It does not move back and forth.
func TestLaggardAwaitsReliableDrive(t *testing.T) {
	scenario(t, 1, func(w *world) {
		w.beginOn(3, 1, 4, 1)
		for _, cs := range w.chunkservers {
			if w.configs()[0].Member(cs.id) == nil {
				cs.slow = sluggish
			}
		}
		w.slowMember(sluggish)
		w.load(w.replaceAfter+2*time.Minute, nil)
		w.expectNoNewcomer(2 * w.replaceAfter)

		w.newChunkserver(4).start()
		w.expectRebuilt(resumed)
	})
}

// All drives of the third machine lag. As for a dead machine, the replicas are rebuilt on the other two, and return later.
func TestLaggardsFillAMachine(t *testing.T) {
	lagScenario(t, func(w *world, latency time.Duration) {
		w.beginOn(3, 4, 3, 2)
		drives := []*chunkserver{w.chunkservers[0], w.chunkservers[3]}
		for _, cs := range drives {
			cs.slow = latency
		}
		w.disturb()
		w.expectNoNewcomer(w.replaceAfter)
		w.expectRebuilt(2 * time.Minute)

		for _, cs := range drives {
			cs.slow = 0
		}
		w.calm()
	})
}

func TestLaggardInMaintenance(t *testing.T) {
	scenario(t, 1, func(w *world) {
		w.copysets = 1
		s := w.newSite(4, 1, 3)
		w.lazy = 2 * time.Second
		m := s.machineOf(w.configs()[0].Members[1].Chunkserver)
		s.must(inventory.Job{Kind: inventory.Maintain, Name: m.name, Duration: 2 * w.replaceAfter})
		ends := w.now + 2*w.replaceAfter

		w.slowMember(hanging)
		w.expectNoNewcomer(ends - w.now - resumed)
		w.expectRebuilt(time.Minute)
	})
}
