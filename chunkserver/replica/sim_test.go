package replica

import (
	"flag"
	"math/rand/v2"
	"runtime"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/integration/testkit/testseed"
	"github.com/localsnap/localsnap/integration/testkit/tier"
)

var (
	firstSeed = testseed.Flag("seed", "first seed of the simulator")
	seeds     = flag.Uint64("seeds", 2000, "number of schedules to simulate; at most 50 with -short")
)

// TestSim runs the protocol through random schedules of delivery, delay,
// repetition and loss of messages, of slow disks and ones that lose their
// memory, of crashes, restarts and pauses, of members that go, come back with
// whatever disk, are replaced, and bring themselves up to date, of competing
// metadata leaders, of clients that retry, and of writers that don't know that
// they are replaced. Afterwards the faults stop, and everything has to come to
// its end, with all members in sync. The checks are in world_test.go.
func TestSim(t *testing.T) {
	count := *seeds
	if tier.Short() {
		count = min(count, 50)
	}
	r := simulateAll(*firstSeed, count)
	if r.err != nil {
		var story strings.Builder
		if *seeds == 1 {
			simulate(r.seed, &story)
		}
		t.Fatalf("%sseed %d: %v\nits story: go test ./chunkserver/replica -run TestSim -seed %d -seeds 1", &story, r.seed, r.err, r.seed)
	}
	t.Logf("%d schedules: %+v", count, r.tally)
	if n := int(count); n >= 1000 && (r.committed < 15*n || r.epochs < 3*n || r.suspects == 0 || r.disqualified < n/100 || r.joins < n/2 || r.copies < n/2 || r.waited < n/20 || r.replaced < n/50 || r.left < n/20 || r.adopted < n/20 || r.alone < n || r.recounted < n/20 || r.local < n || r.dropped < n/100 ||
		r.continued < n/20 || r.caughtUp < n/20 || r.inherited < n/1000 || r.diverged < n/200 || r.reissued < n/500 ||
		r.rolledBack < n/200 || r.undone < n/1000 || r.recovered < n/20 || r.forgotten < n/100 || r.forked < n/200) {
		t.Errorf("that is too little to mean something")
	}
}

// TestRemovedPrimaryRejectsPendingWrites plays a rare schedule. Its last configuration removes the primary, which
// still accepts writes. The clients repeat them at the new primary before the old one learns of its removal.
func TestRemovedPrimaryRejectsPendingWrites(t *testing.T) {
	const seed = 845419602121

	var story strings.Builder
	if _, err := simulate(seed, &story); err != nil {
		t.Fatalf("%s%v", &story, err)
	}
}

// results are what n schedules have come to, or the first that failed.
type results struct {
	tally
	seed uint64
	err  error
}

// simulateAll runs the schedules of n seeds, on all cores. It begins with them
// in order, and with none behind one that has failed: so that the first failure
// is always the same.
func simulateAll(first, n uint64) (r results) {
	var mu sync.Mutex // guards r and next
	next := first
	var workers sync.WaitGroup
	for range runtime.GOMAXPROCS(0) {
		workers.Go(func() {
			mu.Lock()
			defer mu.Unlock()
			for next < first+n && r.err == nil {
				seed := next
				next++
				mu.Unlock()
				w, err := simulate(seed, nil)
				mu.Lock()
				r.add(&w.tally)
				if err != nil && (r.err == nil || seed < r.seed) {
					r.seed, r.err = seed, err
				}
			}
		})
	}
	workers.Wait()
	return r
}

// A sim is one schedule.
type sim struct {
	*world
	rng       *rand.Rand
	rates     rates
	paused    map[chunk.ChunkserverID]bool
	slow      chunk.ChunkserverID // gets and stores little; 0 if none
	cut       *link               // carries nothing for a while; nil if none
	purging   bool                // most operations are purges and flattens
	patience  int                 // a leader takes an in-sync member out in one of so many chances
	adoptions []*adoption
	reports   [2]report // that leaders have heard

	losesJournals bool
	lostWrites    bool // some disk has forgotten entries without a gap
	lateReset     bool // a Reset may have overtaken the tokens with its marks
}

// rates are the chances of faults, per mille of the actions. They differ from
// schedule to schedule, so that each has weather of its own.
type rates struct {
	crash, reconnect, pause, reconfigure, attach, retry int
}

const (
	simSteps   = 3500 // with faults
	calmSteps  = 100000
	maxWriters = 3
	limitShare = 8 // three of so many schedules seek the states of limits_test.go
)

// someNodes are the sizes of copysets to try.
var someChunkservers = []int{1, 2, 2, 3, 3, 3, 3, 3, 3, 3}

// simulate runs the schedule of a seed, and tells its story if there is where.
func simulate(seed uint64, story *strings.Builder) (w *world, err error) {
	rng := rand.New(rand.NewPCG(seed, 0))
	members := someChunkservers[rng.IntN(len(someChunkservers))]
	chunkservers := members
	if rng.IntN(2) == 0 {
		chunkservers++ // a spare
	}
	s := &sim{world: newWorld(chunkservers, members, story), rng: rng, paused: make(map[chunk.ChunkserverID]bool)}
	if rng.IntN(4) > 0 { // otherwise three, as after a restore that found fewer replicas
		s.config.SetReplicaCount(members)
	}
	if rng.IntN(4) > 0 {
		s.rates = rates{rng.IntN(5), rng.IntN(20), rng.IntN(10), rng.IntN(10), rng.IntN(3), rng.IntN(10)}
		if rng.IntN(3) == 0 {
			s.slow = s.chunkservers[rng.IntN(len(s.chunkservers))].id
		}
	}
	if rng.IntN(4) == 0 {
		s.chunkservers[rng.IntN(chunkservers)].old = true
	}
	if rng.IntN(8) == 0 {
		s.noSpace = func() bool { return !s.quiet && rng.IntN(4) == 0 }
	}
	s.losesJournals = seed%lossShare == 0
	s.purging = rng.IntN(4) == 0
	s.patience = []int{16, 16, 16, impatient}[rng.IntN(4)]
	defer func() {
		if v := recover(); v != nil {
			found, ok := v.(violation)
			if !ok {
				panic(v)
			}
			w, err = s.world, found
		}
		s.tally.committed, s.tally.epochs = len(s.committed), len(s.configs)
	}()
	for _, cs := range s.chunkservers {
		s.start(cs)
	}
	for volume := range chunk.VolumeID(2) {
		s.attach(volume + 1)
	}
	for range simSteps {
		s.act()
		if kind := seed % limitShare; kind <= 2 {
			s.approachLimit(kind > 0)
		}
		s.lostWrites = s.lostWrites || s.forgetful != 0 && !s.chunkserver(s.forgetful).disk.lost
	}
	s.calm()
	return s.world, nil
}

// act does one thing at random.
func (s *sim) act() {
	fault := s.rng.IntN(1000)
	for _, f := range []struct {
		rate int
		do   func()
	}{
		{s.rates.crash, s.crashOne},
		{s.rates.reconnect, s.reconnectOne},
		{s.rates.pause, s.pauseOne},
		{s.rates.reconfigure, s.unasked},
		{s.rates.attach, func() { s.attach(chunk.VolumeID(1 + s.rng.IntN(2))) }},
		{s.rates.retry, func() { s.reset(s.someClient()) }},
	} {
		if fault < f.rate {
			f.do()
			return
		}
		fault -= f.rate
	}
	s.work()
}

// work does one thing that is no fault.
func (s *sim) work() {
	cs := s.chunkservers[s.rng.IntN(len(s.chunkservers))]
	switch k := s.rng.IntN(48); {
	case k >= 40:
		s.pull(cs)
		s.shed(cs)
	case k >= 32:
		s.supplyOne()
	case k < 2:
		s.restartOrResume(cs)
	case k < 16:
		s.deliverOne()
	case k < 20:
		s.syncSome(cs)
	case k < 21:
		if s.alive(cs) {
			s.tick(cs)
		}
	case k < 24:
		s.lead()
	case k < 27:
		s.issue(s.someClient())
	case k < 30:
		s.pump(s.someClient())
	default:
		s.finishRead()
	}
}

// tick sends a tick, and checks that an idle core does not need it.
func (s *sim) tick(cs *chunkserver) {
	idle := cs.core.Idle()
	s.step(cs, Tick{})
	if e, r := &cs.core.effects, cs.core.Report(); idle && (!cs.core.Idle() || e.Trust || len(e.Send)+len(e.Reply)+len(r.Synced)+len(r.Lagging)+len(r.Suspects) > 0) {
		s.fail("chunkserver %d is idle, but a tick has the effects %+v and the report %+v", cs.id, *e, r)
	}
}

// calm ends the faults, and waits until every client has got everything.
func (s *sim) calm() {
	s.quiet = true
	clear(s.paused)
	s.cut = nil
	for i := range calmSteps {
		if i%8 == 0 {
			if cs := s.chunkservers[s.rng.IntN(len(s.chunkservers))]; cs.core == nil {
				s.start(cs)
			}
			s.lead()
		}
		if i%4096 == 0 {
			for _, c := range s.clients {
				s.reset(c)
			}
		}
		s.work()
		if s.settled() {
			s.configureFormerMembers()
			s.checkEnd()
			return
		}
	}
	s.fail("not settled after %d calm steps", calmSteps)
}

func (s *sim) alive(cs *chunkserver) bool { return cs.core != nil && !s.paused[cs.id] }

func (s *sim) someClient() *client { return s.clients[s.rng.IntN(len(s.clients))] }

func (s *sim) crashOne() {
	cs := s.chunkservers[s.rng.IntN(len(s.chunkservers))]
	if cs.core == nil {
		return
	}
	survives := s.rng.IntN(len(cs.pending) + 1)
	s.logf("chunkserver %d crashes, %d of %d pending survive", cs.id, survives, len(cs.pending))
	s.crash(cs, survives)
	if s.rng.IntN(4) == 0 {
		cs.shelf = cs.disk.clone()
	}
	delete(s.paused, cs.id)
	s.disconnect(cs)
	if s.mayLoseJournal(cs) {
		cs.disk.loseJournal()
		cs.corrupt, s.forgetful = 0, cs.id
		s.logf("chunkserver %d has lost its journal after %d", cs.id, len(cs.disk.entries))
	} else if tail := len(cs.disk.entries) - int(cs.disk.commit); tail > 0 && s.forgetful == 0 && s.rng.IntN(2) == 0 {
		cs.corrupt = cs.disk.commit + 1 + chunk.LSN(s.rng.IntN(tail))
		s.logf("entry %d of chunkserver %d is corrupt", cs.corrupt, cs.id)
	} else if s.mayForget(cs) {
		cs.disk.forget(s.rng.IntN(len(cs.disk.entries) + 1))
		s.forgetful = cs.id
		s.logf("chunkserver %d has forgotten what follows %d", cs.id, len(cs.disk.entries))
	}
}

// mayForget reports whether a disk becomes what it once was: that of one chunkserver
// at a time, while there are two others to tell.
func (s *sim) mayForget(cs *chunkserver) bool {
	replayable := cs.disk.joined == 0 && !cs.disk.lost // forget rebuilds the disk from its entries
	if s.forgetful != 0 || !replayable || len(s.config.Members) < 3 || s.rng.IntN(2) > 0 {
		return false
	}
	for _, m := range s.config.Members {
		if m.State != chunk.InSync {
			return false
		}
	}
	return s.config.Epoch > 0 && !s.counted(cs)
}

// counted reports whether an adoption has a chunkserver's answer. It may then be about to be the only one in sync.
func (s *sim) counted(cs *chunkserver) bool {
	return slices.ContainsFunc(s.adoptions, func(a *adoption) bool {
		_, answered := a.answers[cs.id]
		return answered
	})
}

func (s *sim) restartOrResume(cs *chunkserver) {
	if cs.core == nil && len(s.committed) >= cs.bootsAt {
		s.start(cs)
		s.logf("chunkserver %d starts as %d", cs.id, cs.run)
	}
	delete(s.paused, cs.id)
}

// lags reports whether a slow chunkserver does not do now what it should.
func (s *sim) lags(cs *chunkserver) bool { return cs.id == s.slow && !s.quiet && s.rng.IntN(8) > 0 }

// pauseOne pauses a chunkserver or a connection; or the one that was paused goes on.
func (s *sim) pauseOne() {
	if s.rng.IntN(2) == 0 {
		s.paused[s.chunkservers[s.rng.IntN(len(s.chunkservers))].id] = true
	} else if s.cut != nil {
		s.cut = nil
	} else if from, to, ok := s.someLink(); ok {
		s.cut = s.link(from.id, to.id)
	}
}

// someLink returns the ends of a link between two chunkservers, or false.
func (s *sim) someLink() (from, to *chunkserver, ok bool) {
	if len(s.chunkservers) == 1 {
		return nil, nil, false
	}
	i, j := s.rng.IntN(len(s.chunkservers)), s.rng.IntN(len(s.chunkservers)-1)
	if j >= i {
		j++
	}
	return s.chunkservers[i], s.chunkservers[j], true
}

// reconnectOne replaces a connection: some of what was on it is lost, some is
// received late, some of what was received before is received again.
func (s *sim) reconnectOne() {
	from, to, ok := s.someLink()
	if !ok || !s.alive(from) || to.core == nil {
		return
	}
	s.logf("%d connects to %d", from.id, to.id)
	l := s.link(from.id, to.id)
	l.queue = slices.DeleteFunc(l.queue, func(Message) bool { return s.rng.IntN(2) == 0 })
	s.connect(from.id, to.id)
}

func (s *sim) deliverOne() {
	from, to, ok := s.someLink()
	if !ok || !s.alive(to) || s.lags(to) {
		return
	}
	l := s.link(from.id, to.id)
	if l == s.cut {
		return
	}
	if n := len(l.late); n > 0 && s.rng.IntN(4) == 0 {
		i := s.rng.IntN(n)
		m := l.late[i]
		l.late = slices.Delete(l.late, i, i+1)
		s.logf("%d -> %d, late: %v", from.id, to.id, shownMessage(m))
		s.lateReset = s.lateReset || m.Kind == Reset
		s.receive(from.id, to.id, m)
		return
	}
	if len(l.queue) == 0 {
		return
	}
	if s.rng.IntN(8) == 0 && len(l.late) < 8 && !s.quiet {
		l.late = append(l.late, l.queue[0])
	}
	s.logf("%d -> %d: %v", from.id, to.id, shownMessage(l.queue[0]))
	s.deliver(from.id, to.id)
}

func (s *sim) syncSome(cs *chunkserver) {
	if !s.alive(cs) || s.lags(cs) || len(cs.pending) == 0 && cs.core.durable == cs.last() {
		return
	}
	s.sync(cs, s.rng.IntN(len(cs.pending)+1))
	if s.losesJournals && s.rng.IntN(8) == 0 {
		cs.disk.saveCheckpoint()
	}
	s.logf("chunkserver %d is durable up to %d", cs.id, len(cs.disk.entries))
}
