package fleet_test

import (
	"flag"
	"fmt"
	"maps"
	"math/rand/v2"
	"runtime"
	"runtime/debug"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/cluster/fleet"
	"github.com/localsnap/localsnap/fsm"
	"github.com/localsnap/localsnap/integration/testkit/testseed"
	"github.com/localsnap/localsnap/integration/testkit/tier"
)

const defaultSchedules = 1000

var (
	firstSchedule = testseed.Flag("schedule", "the first schedule of TestCluster")
	schedules     = flag.Uint64("schedules", defaultSchedules, "number of schedules for TestCluster, at most 20 with -short; 1 prints its log")
	failures      = flag.Int("failures", 1, "after how many failed schedules TestCluster gives up")
)

// scheduleCount returns the number of schedules to run.
func scheduleCount() uint64 {
	if tier.Short() {
		return min(*schedules, 20)
	}
	return *schedules
}

// TestCluster runs whole clusters in virtual time: leaders with the real decisions and the
// real metadata, and chunkservers with the real protocol. Networks part, disks fill up or
// forget, processes die and pause, leaders change, chunkservers are drained. Meanwhile
// and in the end all promises are to be kept (promises_test.go).
func TestCluster(t *testing.T) {
	t.Parallel()
	sum, failed := playAll(t)
	if len(failed) > 0 {
		first := schedule{seed: slices.Min(slices.Collect(maps.Keys(failed)))}
		state, story := fsm.NewTrial(), new(strings.Builder)
		shortened := first.shorten(state, failed[first.seed])
		_, why := shortened.play(state, story)
		t.Fatalf("shortened to %d of its troubles, schedule %d: %v\nits story:\n%s", troubles-len(shortened.spared), first.seed, why, story)
	}
	if *schedules == 1 {
		story := new(strings.Builder)
		schedule{seed: *firstSchedule}.play(fsm.NewTrial(), story)
		t.Log(story)
	}
	t.Logf("%d schedules: %+v", scheduleCount(), sum)
	if sum.Undetectable > 1+int(scheduleCount()/2000) {
		t.Errorf("%d schedules ended early with an undetectable loss, which should be rare", sum.Undetectable)
	}
	// The rarest events occur a few times in the default run. Another short run may miss them by chance.
	if n := int(scheduleCount()); (n >= 20000 || n == defaultSchedules && *firstSchedule == 1) && (sum.Written < 50*n || sum.Epochs < 5*n || sum.Joined < n || sum.Replaced < n/4 || sum.Suspected < n/5000 || sum.Full == 0 || sum.Forgotten < n/40 || sum.Emptied < n/40 || sum.Restored < n/10 || sum.Ruined < n/400 || sum.Handed < n/4 ||
		sum.Snapshots < n || sum.Cloned < n/10 || sum.RolledBack < n/4 || sum.Deleted < n/4 || sum.Flattened < n/20 ||
		sum.Damaged < n/10 || sum.Repaired < n/40 || sum.Foreign < n/10 || sum.Intruded < n/10 || sum.Exchanged < n/40 || sum.Duplicates < n/40 || sum.Reregistered < n/100 ||
		sum.Grown < n/40 || sum.Repooled < n/10 || sum.Unknown < n/400 || sum.Alone < n/10 || sum.Recounted < n/20 || sum.Slowed < n/200 ||
		sum.Marginal < n/40 || sum.Yielded < n/10 || sum.JournalFaults < n/20 || sum.JournalsLost < n/200) {
		t.Errorf("the schedules exercised too few events to be meaningful")
	}
}

// playAll plays the schedules that the flags name, on all CPUs, and returns why some have failed.
func playAll(t *testing.T) (sum tally, failed map[uint64]error) {
	failed = make(map[uint64]error)
	next, end := *firstSchedule, *firstSchedule+scheduleCount()
	var mu sync.Mutex
	var workers sync.WaitGroup
	for range runtime.GOMAXPROCS(0) {
		workers.Go(func() {
			state := fsm.NewTrial()
			mu.Lock()
			for next < end && len(failed) < *failures {
				mine := schedule{seed: next}
				next++
				mu.Unlock()
				tally, err := mine.play(state, nil)
				mu.Lock()
				sum.add(&tally)
				if err != nil {
					failed[mine.seed] = err
					t.Errorf("schedule %d: %v", mine.seed, err)
				}
				if mine.seed%50000 == 0 {
					t.Logf("at schedule %d", mine.seed)
				}
			}
			mu.Unlock()
		})
	}
	workers.Wait()
	return sum, failed
}

// TestSeedTellsAll: a schedule has the same story each time, and the same end without logging.
func TestSeedTellsAll(t *testing.T) {
	t.Parallel()
	state := fsm.NewTrial()
	for i := range 1 + scheduleCount()/50 {
		var first, second strings.Builder
		s := schedule{seed: *firstSchedule + i}
		told, _ := s.play(state, &first)
		s.play(state, &second)
		if untold, _ := s.play(state, nil); first.String() != second.String() || told != untold {
			t.Fatalf("schedule %d goes another way each time:\n%s\n%+v\n%+v", s.seed, cmp.Diff(first.String(), second.String()), told, untold)
		}
	}
}

// A schedule is what happens in a world.
type schedule struct {
	seed   uint64
	noise  uint64       // what else is by chance than troubles
	spared map[int]bool // troubles, by number, that are left out
}

// shorten leaves out what troubles it can while the same promise is broken.
func (s schedule) shorten(state *fsm.Trial, why error) schedule {
	breaks := func(s schedule) bool {
		_, err := s.play(state, nil)
		found, ok := err.(violation)
		return ok && found.promise == why.(violation).promise
	}
	if s.spared == nil {
		s.spared = make(map[int]bool)
	}
	for size := troubles; size > 0; size /= 2 {
		for first := 0; first < troubles; first += size {
			less := schedule{seed: s.seed, spared: maps.Clone(s.spared)}
			for i := first; i < min(first+size, troubles); i++ {
				less.spared[i] = true
			}
			if len(less.spared) == len(s.spared) {
				continue
			}
			for less.noise = s.noise; less.noise < s.noise+4; less.noise++ { // it changes with each trouble
				if breaks(less) {
					s = less
					break
				}
			}
		}
	}
	return s
}

// play runs the schedule, tells its story if there is where, and returns the violation that
// ended it.
func (s schedule) play(state *fsm.Trial, story *strings.Builder) (tally, error) {
	return s.inWorld(state, story, func(w *world) {
		w.chooseReplicas()
		w.choosePools()
		w.chooseHardware()
		w.chooseMargin()
		w.begin()
		w.trouble()
		w.calm()
		w.attend()
		if w.rng.IntN(100) == 0 {
			w.linger()
		}
	})
}

// inWorld has something happen in a new world.
func (s schedule) inWorld(state *fsm.Trial, story *strings.Builder, happen func(*world)) (sum tally, err error) {
	state.Undo()
	rng := rand.New(rand.NewPCG(s.seed, s.noise<<32))
	w := &world{
		schedule: s, buffers: spareBuffers.Get().(*buffers), rng: rng, story: story, state: state,
		cuts: make(map[way]int), homes: make(map[chunk.VolumeID]home), decided: make(map[chunk.CopysetID][]time.Duration), replaced: make(map[uint64]replacement), lagged: make(map[chunk.ChunkserverID]bool),
		changes:  make(map[chunk.CopysetID][]change),
		copysets: []int{1, 1, 1, 2, 2, 2, 4, 8}[rng.IntN(8)], replicas: 3, busy: 4, lazy: 2 * time.Minute,
		replaceAfter: time.Duration(2+rng.IntN(9)) * time.Minute, bulk: []time.Duration{5, 50, 2000}[rng.IntN(3)] * time.Millisecond,
	}
	w.tight = rng.IntN(4) == 0
	defer func() {
		sum = w.tally
		w.release()
		if v := recover(); v != nil && v != (undetectable{}) {
			found, ok := v.(violation)
			if !ok {
				found = violation{"nothing panics", fmt.Sprintf("%v\n%s", v, debug.Stack())}
			}
			err = found
		}
	}()
	happen(w)
	return
}

// begin starts a cluster, and its clients.
func (w *world) begin() {
	w.busy = min(w.busy, w.copysets)
	for _, j := range []*job{&w.purging[0], &w.purging[1], &w.flattening} {
		j.caller = caller{w: w, asked: -1}
		w.callers = append(w.callers, &j.caller)
	}
	settings := fsm.DefaultSettings(w.uuid())
	settings.Retention, settings.MinSize = 0, chunk.Size
	w.must(fsm.InitCluster{Settings: settings})
	w.cluster = settings.Cluster.String()
	w.must(fsm.Upgrade{Format: fsm.Format})
	w.machines, w.zones = 1+w.rng.IntN(6), w.rng.IntN(4)
	disks := 3 + w.rng.IntN(2)*int(w.between(0, 10))
	if w.shape[0] > 0 {
		w.machines, w.zones, disks = w.shape[0], 0, w.shape[0]*w.shape[1]
	}
	for i := range disks {
		w.newChunkserver(i % w.machines)
	}
	w.elect()
	for _, cs := range w.chunkservers {
		cs.start()
	}
	if !w.run(time.Minute, func() bool { return w.leader.fleet != nil && len(w.leader.fleet.Copysets()) > 0 }) {
		w.fail(serving, "there is no pool after a minute")
	}
	for i := range w.busy {
		w.newVolume(chunk.CopysetID(i))
	}
	if w.pooled {
		w.beginPools(1 + w.rng.IntN(3))
	}
	w.patrol()
	w.people()
	if w.copysets > 1 {
		w.settle()
	}
	w.run(w.now+time.Second, nil)
}

// watch makes sure that writes go on when they can.
func (w *world) watch() {
	if w.now-w.disturbed < resumed || w.doubtful != nil {
		return
	}
	if w.now-w.disturbed > w.replaceAfter+2*time.Minute {
		w.parted()
	}
	for _, config := range w.configs() {
		w.checkShed(config)
		w.checkLeavesMargin(config)
		w.checkYields(config)
		w.checkLeavesHungDrive(config)
		if !slices.ContainsFunc(w.clients, func(c *client) bool { return c.copyset == config.ID }) {
			continue // nothing is written that could be blocked
		}
		w.checkUnblocked(config)
		if decided := w.decided[config.ID]; len(decided) > 0 && w.now-decided[len(decided)-1] < resumed {
			continue
		}
		there, full, slow := 0, false, chunk.ChunkserverID(0)
		for _, m := range fleet.InSync(config) {
			switch cs := w.byID(m.Chunkserver); {
			case cs == nil:
			case w.sound(cs):
				there++
				full = full || cs.full()
			case cs.slow > sluggish && w.reaches(cs):
				slow = cs.id
			}
		}
		if config.WriteMinimum() == 1 {
			w.checkAlone(config)
		}
		if there < fsm.MinInSync {
			w.lastInSync(config)
			continue
		}
		if slow != 0 && !full && slices.ContainsFunc(w.clients, func(c *client) bool { return c.copyset == config.ID && c.holdup() > w.now-resumed }) {
			// Two others are left, and are written to.
			w.fail(unhurt, "copyset %d waits for the disk of chunkserver %d, though %d other members in sync are there: %s", config.ID, slow, there, shown(config))
		}
		w.answers(config, resumed, "two members in sync are there")
	}
}

// lastInSync makes sure that a copyset does what it can with one member in sync.
func (w *world) lastInSync(config chunk.Copyset) {
	last := w.byID(config.Primary)
	if len(config.Members) == 0 || config.ReplicaCount() == 1 || last == nil || !w.sound(last) {
		return
	}
	for i := range w.purging {
		if j := &w.purging[i]; len(fleet.InSync(config)) == 1 && j.copyset == config.ID && j.asked >= 0 && w.now-j.asked > resumed && !w.slow() {
			w.fail(relieved, "nothing was purged for %v in copyset %d: %s", w.now-j.asked, config.ID, shown(config))
		}
	}
	if len(fleet.InSync(config)) > 1 && w.now-w.disturbed < w.replaceAfter+unled || len(w.cuts) > 0 || w.slow() || last.rotten() {
		return
	}
	for _, m := range config.Members {
		cs := w.byID(m.Chunkserver)
		if m.State != chunk.Out || cs == nil || !w.sound(cs) || w.lagged[cs.id] {
			continue
		}
		w.lasts(resumed, func() bool {
			own, primary := cs.disks[config.ID], last.disks[config.ID]
			return w.configs()[config.ID].Epoch == config.Epoch && cs.spare()+own.data-own.unsurveyed(primary) > primary.data
		}, func() {
			w.fail(relieved, "writes wait in copyset %d, and chunkserver %d has room for it: %s", config.ID, cs.id, shown(config))
		})
	}
}

// checkShed checks that an out replica on a full disk does not keep a block that the primary has
// trimmed or purged.
func (w *world) checkShed(config chunk.Copyset) {
	primary := w.byID(config.Primary)
	if len(fleet.InSync(config)) < fsm.MinInSync || primary == nil {
		return
	}
	for _, m := range config.Members {
		cs := w.byID(m.Chunkserver)
		if m.State != chunk.Out || cs == nil || !cs.full() {
			continue
		}
		for _, l := range cs.disks[config.ID].layers {
			for i := range blocks {
				w.lasts(resumed, func() bool {
					return w.configs()[config.ID].Epoch == config.Epoch && cs.full() && w.sound(cs) && w.sound(primary) &&
						primary.cores[config.ID] != nil && primary.cores[config.ID].core.Serving() == config.Epoch &&
						cs.disks[config.ID].at(l.LayerID, i).data && primary.disks[config.ID].freedSince(l.LayerID, i, cs.disks[config.ID].trustedTo())
				}, func() {
					w.fail(shed, "chunkserver %d is full and keeps block %d of %v, which the primary has freed: %s", cs.id, i, l.LayerID, shown(config))
				})
			}
		}
	}
}

// lasts has something done if something stays so for a while, and no trouble begins or ends.
func (w *world) lasts(while time.Duration, so func() bool, do func()) {
	switch {
	case w.now-w.disturbed < resumed || !so():
	case while <= 0:
		do()
	default:
		w.stir()
		w.after(round, func() { w.lasts(while-round, so, do) })
	}
}

// slow reports whether any disk is.
func (w *world) slow() bool {
	return slices.ContainsFunc(w.chunkservers, func(cs *chunkserver) bool { return cs.slow > 0 })
}

// parted makes sure that writes go on though chunkservers can't reach each other, if one that
// is in sync reaches another one, and no member is down.
func (w *world) parted() {
	for _, config := range w.configs() {
		if len(config.Members) < 3 || slices.ContainsFunc(config.Members, func(m chunk.Member) bool {
			cs := w.byID(m.Chunkserver)
			return cs == nil || !cs.up || cs.frozen > w.now || cs.slow > 0 || cs.alien > 0 || !w.talks(cs.index, theLeader)
		}) {
			continue
		}
		for _, a := range fleet.InSync(config) {
			for _, b := range config.Members {
				if a.Chunkserver != b.Chunkserver && w.talks(w.byID(a.Chunkserver).index, w.byID(b.Chunkserver).index) {
					w.answers(config, w.replaceAfter+2*time.Minute, "a member in sync reaches another member")
				}
			}
		}
	}
}

// answers checks that no request waits for longer than a while in a copyset.
func (w *world) answers(config chunk.Copyset, within time.Duration, though string) {
	w.answersAs(serving, config, within, though)
}

// answersAs is answers for another promise.
func (w *world) answersAs(p promise, config chunk.Copyset, within time.Duration, though string) {
	if c := w.overdue(config.ID, within); c != nil {
		w.fail(p, "no reply for %v in copyset %d, though %s: %s", w.now-c.asked, c.copyset, though, shown(config))
	}
}

// overdue returns a caller that has waited for a copyset for some time, or nil.
func (w *world) overdue(id chunk.CopysetID, within time.Duration) *caller {
	for _, c := range w.callers {
		if c.copyset == id && c.asked >= 0 && w.now-c.asked >= within {
			return c
		}
	}
	return nil
}

// sound reports whether a chunkserver runs well, and reaches all running processes.
func (w *world) sound(cs *chunkserver) bool { return cs.slow == 0 && w.reaches(cs) }

// reaches reports whether a chunkserver runs, and reaches all running processes.
func (w *world) reaches(cs *chunkserver) bool {
	if !cs.up || cs.frozen > w.now {
		return false
	}
	for cut, troubles := range w.cuts {
		if troubles > 0 && (cut.from == cs.index || cut.to == cs.index) {
			return false
		}
	}
	return w.leader != nil && w.leader.frozen <= w.now
}

// calm waits until all is well, as it must be when there is no trouble any more.
func (w *world) calm() {
	w.logf("all trouble is over")
	if w.tight {
		w.tidyUp()
	}
	began := w.now
	waiting := func() *caller {
		i := slices.IndexFunc(w.callers, func(c *caller) bool { return c.asked >= 0 && c.asked <= began })
		if i < 0 {
			return nil
		}
		return w.callers[i]
	}
	within := resumed + w.rebuildTime()
	if w.doubtful != nil { // a copy may be gone permanently
		within += w.replaceAfter + 2*lull // a leader may make no pass between two
	}
	if slices.ContainsFunc(w.inUse(), w.awaitsBackoff) {
		within += unblockedWithin
	}
	w.run(began+within, func() bool { return waiting() == nil })
	if c := waiting(); c != nil {
		w.fail(serving, "copyset %d does not answer %v after all trouble: %s", c.copyset, within, shown(w.configs()[c.copyset]))
	}
	w.tally.Resumed = w.now - began
	var moved time.Duration
	epochs, checked := -1, time.Duration(0)
	if !w.run(began+complete, func() bool {
		if w.tally.Epochs != epochs {
			epochs, moved = w.tally.Epochs, w.now
		}
		if w.now-checked < time.Second {
			return false
		}
		checked = w.now
		return w.now-moved > settled && w.good() && w.untidy() == ""
	}) {
		if w.now-moved <= settled {
			w.fail(calm, "copies still move %v after all trouble", complete)
		}
		broken, lacks := w.lacks()
		if broken == "" {
			broken, lacks = freed, w.untidy()
		}
		w.fail(broken, "%v after all trouble %s", complete, lacks)
	}
	w.tally.Complete = moved - began
	for id, seen := range w.leader.fleet.Presences(w.leader.time()) {
		cs := w.byID(id)
		if there := cs != nil && cs.up; there != seen.Present || there != (seen.Away == 0) || there && (seen.Draining || seen.Full) {
			w.fail(known, "chunkserver %d is there: %v, and the leader says %+v", id, there, seen)
		}
	}
	w.checkCopies()
	w.checkShares()
	w.checkRetired()
}

// awaitsBackoff reports whether a copyset has too few members in sync, and all others have lagged.
func (w *world) awaitsBackoff(config chunk.Copyset) bool {
	return len(fleet.InSync(config)) < config.WriteMinimum() && !slices.ContainsFunc(config.Members, func(m chunk.Member) bool {
		return m.State != chunk.InSync && !w.lagged[m.Chunkserver]
	})
}

// checkShares: the work of primaries is shared, but with those who have not kept up.
func (w *world) checkShares() {
	if w.unshared() == "" {
		return
	}
	w.run(w.now+2*lull, nil) // a demotion may have expired during the last lull
	if how := w.unshared(); how != "" {
		w.fail(shared, "%s", how)
	}
}

// unshared describes a primary that another member should take over, if there is one.
func (w *world) unshared() string {
	for _, r := range w.leader.fleet.Ranges() {
		configs, led := r.Of(w.configs()), make(map[chunk.ChunkserverID]int)
		for _, config := range configs {
			led[config.Primary]++
		}
		for _, config := range configs {
			for _, m := range fleet.InSync(config) {
				if led[config.Primary] >= led[m.Chunkserver]+2 && !w.lagged[m.Chunkserver] && !w.demoted(m.Chunkserver) {
					return fmt.Sprintf("chunkserver %d is the primary of %d copysets, and chunkserver %d of %d: %s", config.Primary, led[config.Primary], m.Chunkserver, led[m.Chunkserver], shown(config))
				}
			}
		}
	}
	return ""
}

// linger has time pass until leaders have forgotten what was wrong with chunkservers. Nothing is
// lacking then, either.
func (w *world) linger() {
	w.run(w.now+forgiven, nil)
	if broken, lacks := w.lacks(); broken != "" {
		w.fail(broken, "after a quiet %v %s", forgiven, lacks)
	}
}

// good reports whether copysets lack nothing.
func (w *world) good() bool {
	broken, _ := w.lacks()
	return broken == ""
}

// lacks tells what copysets lack, if anything.
func (w *world) lacks() (broken promise, how string) {
	for _, config := range w.inUse() {
		p, _ := w.poolOf(config.ID)
		hosts, zones := make(map[string]bool), make(map[string]bool)
		for _, cs := range w.chunkservers {
			if !cs.leaving && cs.class == p.Class {
				hosts[cs.host], zones[cs.zone] = true, true
			}
		}
		on, in := make(map[string]bool), make(map[string]bool)
		for _, m := range config.Members {
			if cs := w.byID(m.Chunkserver); cs != nil && m.State == chunk.InSync {
				on[cs.host], in[cs.zone] = true, true
			}
		}
		if len(on) < w.replicasOf(config) { // a lost member stays listed for its machine, until an operator removes it
			config.Members = slices.DeleteFunc(slices.Clone(config.Members), func(m chunk.Member) bool { return m.State == chunk.Out && w.byID(m.Chunkserver) == nil })
		}
		switch n := w.replicasOf(config); {
		case len(config.Members) != n || config.ReplicaCount() != n || slices.ContainsFunc(config.Members, func(m chunk.Member) bool { return m.State != chunk.InSync || w.byID(m.Chunkserver) == nil }):
			return whole, fmt.Sprintf("copyset %d has not all its copies: %s", config.ID, shown(config))
		case slices.ContainsFunc(config.Members, func(m chunk.Member) bool { return w.byID(m.Chunkserver).class != p.Class }):
			return classed, fmt.Sprintf("copyset %d is not on class %q: %s", config.ID, p.Class, shown(config))
		case len(on) < min(n, len(hosts)):
			return apart, fmt.Sprintf("copyset %d is on %d of %d machines: %s", config.ID, len(on), len(hosts), shown(config))
		case len(in) < min(n, len(zones)):
			return apart, fmt.Sprintf("copyset %d is in %d of %d zones: %s", config.ID, len(in), len(zones), shown(config))
		}
	}
	return "", ""
}

// untidy tells what is left to be flattened, freed, repaired, removed or deleted, if anything.
func (w *world) untidy() string {
	if flatten, purge := w.state.State().Jobs(); flatten+purge > 0 {
		return fmt.Sprintf("%d volumes are to be flattened, and %d to be purged", flatten, purge)
	}
	if i := slices.IndexFunc(w.chunkservers, (*chunkserver).rotten); i >= 0 {
		return fmt.Sprintf("something is damaged on the disk of chunkserver %d", w.chunkservers[i].id)
	}
	if i := slices.IndexFunc(w.chunkservers, func(cs *chunkserver) bool { return cs.leaving && !cs.left }); i >= 0 {
		return fmt.Sprintf("chunkserver %d is to be removed", w.chunkservers[i].id)
	}
	if i := slices.IndexFunc(w.volumes, func(v *volume) bool { return !v.tidied }); i >= 0 && w.frugal {
		return fmt.Sprintf("volume %d is to be deleted", w.volumes[i].ref.Volume)
	}
	return ""
}

// checkCopies: every copy has what was answered, as it was, and nothing of what was deleted.
func (w *world) checkCopies() {
	volumes := w.state.State().Roots()
	for _, config := range w.inUse() {
		config.Members = fleet.InSync(config)
		first := w.byID(config.Members[0].Chunkserver).disks[config.ID]
		for _, m := range config.Members {
			d := w.byID(m.Chunkserver).disks[config.ID]
			for _, l := range d.layers {
				if _, known := volumes[l.Ref.Volume]; !known && w.tally.Restored == 0 {
					w.fail(freed, "in the end chunkserver %d has %v, whose volume was deleted", m.Chunkserver, l.LayerID)
				}
			}
			same := func(a, b layer) bool { return a.LayerID == b.LayerID && a.blocks == b.blocks }
			if d.last == first.last && !slices.EqualFunc(d.layers, first.layers, same) {
				w.fail(durable, "in the end copyset %d is %v at chunkserver %d, and %v at chunkserver %d", config.ID, first.layers, config.Members[0].Chunkserver, d.layers, m.Chunkserver)
			}
		}
	}
	for _, v := range w.volumes {
		for _, m := range fleet.InSync(w.configs()[v.copyset]) {
			d := w.byID(m.Chunkserver).disks[v.copyset]
			for _, c := range v.clients {
				if found := c.shownBy(d); found.id < c.certain {
					w.fail(durable, "in the end chunkserver %d has write %d in block %d of volume %d, and %d was answered", m.Chunkserver, found.id, c.block, v.ref.Volume, c.certain)
				}
			}
			for _, n := range v.snapshots {
				for i, id := range n.shows {
					if found := d.read(n.view, v.ref.Index, i); found.id != id {
						w.fail(frozen, "in the end chunkserver %d has write %d in block %d of a snapshot of volume %d, which was %d", m.Chunkserver, found.id, i, v.ref.Volume, id)
					}
				}
			}
		}
	}
}
