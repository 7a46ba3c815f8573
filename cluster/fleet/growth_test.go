package fleet

import (
	"flag"
	"fmt"
	"maps"
	"slices"
	"testing"
	"time"

	"github.com/google/uuid"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/wire"
	"github.com/localsnap/localsnap/fsm"
)

var growthFlag = flag.Bool("growth", false, "let TestGrowth fill clusters of up to 240 disks, and print a table")

const terabyte = 1e12

// A site is a cluster without faults, in which resyncs complete at once. It has the real Fleet and
// metadata, and models data as bytes per range.
type site struct {
	t        *testing.T
	now      time.Time
	state    *fsm.Trial
	fleet    *Fleet
	sessions []*Session
	sizes    map[chunk.ChunkserverID]float64
	data     map[chunk.CopysetRange]float64 // bytes of one replica
	copied   float64                        // bytes that moves have copied
	down     map[chunk.ChunkserverID]bool
	system   chunk.ChunkserverID // the disk that is a system's own file system, if any

	// alter, if set, changes each heartbeat before the leader gets it.
	alter func(chunk.ChunkserverID, *wire.Heartbeat)
}

func newSite(t *testing.T) *site {
	s := &site{
		t: t, now: time.Unix(1e9, 0), state: fsm.NewTrial(),
		fleet: New(Config{Copies: copies, Copysets: poolSize, ReplicasPerDisk: 30, Patience: time.Second, ReplaceAfter: time.Hour}),
		sizes: make(map[chunk.ChunkserverID]float64), data: make(map[chunk.CopysetRange]float64), down: make(map[chunk.ChunkserverID]bool),
	}
	s.apply(fsm.Upgrade{Format: fsm.Format})
	return s
}

func (s *site) apply(c fsm.Command) any {
	s.t.Helper()
	value, err := s.state.Apply(c)
	if err != nil {
		s.t.Fatalf("%T: %v", c, err)
	}
	s.fleet.Learn(s.now, s.state.State())
	return value
}

// add connects a disk with a size in bytes.
func (s *site) add(machine int, class string, size float64) chunk.ChunkserverID {
	store := uuid.NewSHA1(uuid.Nil, fmt.Append(nil, len(s.sessions)))
	said := wire.Register{Store: store.String(), Incarnation: 1, Address: store.String(), Host: fmt.Sprint("m", machine), Class: class}
	cs := s.apply(registration(store, said)).(fsm.Chunkserver)
	s.apply(fsm.LocateChunkserver{Chunkserver: cs.ID, Host: said.Host})
	session := NewSession()
	s.fleet.Register(s.now, session, cs, said)
	s.sessions, s.sizes[cs.ID] = append(s.sessions, session), size
	return cs.ID
}

// addPool creates a pool as the leader does.
func (s *site) addPool(c fsm.AddPool) {
	s.t.Helper()
	s.beat()
	p, _, err := c.Check(s.state.State())
	if err != nil {
		s.t.Fatal(err)
	}
	draft, err := s.fleet.NextRange(s.now, s.state.State(), p)
	if err != nil {
		s.t.Fatal(err)
	}
	c.Copysets = draft.Place()
	s.apply(c)
}

// bytes returns the size of one replica of a copyset.
func (s *site) bytes(id chunk.CopysetID) float64 {
	span, _ := findSpan(s.fleet.spans, id)
	return s.data[span.CopysetRange] / float64(max(1, span.Count))
}

// used returns the bytes on each disk.
func (s *site) used() map[chunk.ChunkserverID]float64 {
	used := make(map[chunk.ChunkserverID]float64)
	for _, config := range s.fleet.Copysets() {
		for _, m := range config.Members {
			used[m.Chunkserver] += s.bytes(config.ID)
		}
	}
	return used
}

// beat delivers a heartbeat from every disk that is up, in which all resyncs are complete.
func (s *site) beat() {
	s.fleet.Stir(s.now)
	used, reports := s.used(), make(map[chunk.ChunkserverID][]wire.Report)
	for _, config := range s.fleet.Copysets() {
		for _, m := range config.Members {
			if m.State == chunk.Syncing {
				reports[config.Primary] = append(reports[config.Primary], wire.Report{Copyset: config.ID, Epoch: config.Epoch, Synced: []chunk.ChunkserverID{m.Chunkserver}})
			}
		}
	}
	for _, session := range s.sessions {
		if id := session.Chunkserver.ID; !s.down[id] {
			s.fleet.Hear(s.now, session)
			sign := wire.Heartbeat{
				Used: uint64(used[id]), Free: uint64(max(0, s.sizes[id]-used[id])), Size: uint64(s.sizes[id]), Reports: reports[id], System: id == s.system,
				Unreadable: new(wire.Unreadable),
			}
			if s.alter != nil {
				s.alter(id, &sign)
			}
			s.fleet.Heartbeat(session, sign)
		}
	}
	measured := make(map[chunk.CopysetRange]uint64)
	for _, r := range s.fleet.Ranges() {
		measured[r] = uint64(s.data[r])
	}
	s.fleet.Measure(measured)
}

// kill ends a disk's process.
func (s *site) kill(id chunk.ChunkserverID) {
	s.down[id] = true
	s.fleet.Close(s.sessions[id-1])
	s.fleet.Lose(id)
}

// rest lets the leader work until it has nothing to do, and returns the number of replicas that it
// added to existing copysets.
func (s *site) rest() (moved int) {
	s.t.Helper()
	s.now = s.now.Add(growAfter)
	for range 10_000 {
		s.beat()
		if len(s.fleet.Copysets()) == 0 {
			first, err := s.fleet.NewPool(s.now)
			if err != nil {
				s.t.Fatal(err)
			}
			s.apply(first)
			continue
		}
		if draft := s.fleet.Grow(s.now, s.state.State()); draft != nil {
			s.apply(fsm.AddRange{Pool: draft.Pool, Copysets: draft.Place()})
			continue
		}
		next, _ := s.fleet.Decide(s.now)
		if len(next) == 0 {
			return moved
		}
		for _, config := range next {
			n := joined(s.fleet.Copysets()[config.ID], config)
			moved, s.copied = moved+n, s.copied+float64(n)*s.bytes(config.ID)
		}
		s.apply(s.fleet.Reconfigure(next))
	}
	s.t.Fatal("replicas move without end")
	return moved
}

func (s *site) capacity() (sum float64) {
	for _, size := range s.sizes {
		sum += size
	}
	return sum
}

// fill writes new volumes to the default pool, in steps of 5% of the capacity, until share of the
// capacity is used or the first disk is full. It returns the share that is used then.
func (s *site) fill(share float64) (reached float64) {
	for {
		s.rest()
		newest, used := s.fleet.pools[0].Newest(), s.used()
		var total float64
		for _, n := range used {
			total += n
		}
		step := min(s.capacity()/20, share*s.capacity()-total) / copies
		last := step < s.capacity()/20/copies
		for id, n := range shares(newest.Of(s.fleet.Copysets())) {
			if fits := (s.sizes[id] - used[id]) / float64(n) * float64(newest.Count); fits < step {
				step, last = fits, true
			}
		}
		s.data[newest] += step
		if last {
			return (total + copies*step) / s.capacity()
		}
	}
}

// shares returns the number of replicas on each disk.
func shares(configs []chunk.Copyset) map[chunk.ChunkserverID]int {
	n := make(map[chunk.ChunkserverID]int)
	for _, config := range configs {
		for _, m := range config.Members {
			n[m.Chunkserver]++
		}
	}
	return n
}

// idle returns the number of disks that are not the primary of any copyset with data.
func (s *site) idle() int {
	serving := make(map[chunk.ChunkserverID]bool)
	for _, config := range s.fleet.Copysets() {
		if s.bytes(config.ID) > 0 {
			serving[config.Primary] = true
		}
	}
	return len(s.sizes) - len(serving)
}

// peers returns, in ascending order, with how many others each disk shares copysets.
func (s *site) peers() (counts []int) {
	peers := make(map[chunk.ChunkserverID]map[chunk.ChunkserverID]bool)
	for id := range s.sizes {
		peers[id] = map[chunk.ChunkserverID]bool{id: true}
	}
	for _, config := range s.fleet.Copysets() {
		for _, a := range config.Members {
			for _, b := range config.Members {
				peers[a.Chunkserver][b.Chunkserver] = true
			}
		}
	}
	for _, of := range peers {
		counts = append(counts, len(of)-1)
	}
	slices.Sort(counts)
	return counts
}

// A system's own file system gets no more replicas than the smallest other disk, however large it is.
func TestSystemDiskAttractsNoReplicas(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	s.system = s.add(0, "", 20*terabyte)
	for machine := range 3 {
		s.add(machine, "", terabyte)
	}
	s.rest()
	if n := shares(s.fleet.Copysets()); n[s.system] > n[s.system+1]+1 {
		t.Errorf("replicas by disk: %v", n)
	}
}

// TestGrowth fills clusters until the first disk is full. By then 90% of the capacity must be used,
// and every disk must serve reads.
func TestGrowth(t *testing.T) {
	t.Parallel()
	type shape struct {
		machines, disks int
		unequal         bool // 4, 8, 12 and 16 TB instead of 8 TB
		grown           bool // it had three disks, 80% full, before all others were added
	}
	shapes := []shape{{3, 4, false, false}, {6, 3, true, true}}
	if *growthFlag {
		shapes = []shape{
			{3, 4, false, false}, {6, 8, false, false}, {10, 8, false, false}, {20, 8, false, false}, {20, 12, false, false},
			{6, 8, true, false}, {20, 12, true, false}, {20, 12, true, true},
		}
	}
	for _, c := range shapes {
		s := newSite(t)
		for i := range c.machines * c.disks {
			if c.grown && i == copies {
				s.fill(0.8)
			}
			size := 8 * terabyte
			if c.unequal {
				size = float64(1+(i+i/c.machines)%4) * 4 * terabyte
			}
			s.add(i%c.machines, "", size+float64(i)*1e6)
		}
		usable, peers := s.fill(1), s.peers()
		t.Logf("%+v: %d copysets, %.1f%% usable, %d disks serve no reads, %d to %d peers (median %d), %.1f%% of the capacity was copied",
			c, len(s.fleet.Copysets()), 100*usable, s.idle(), peers[0], peers[len(peers)-1], peers[len(peers)/2], 100*s.copied/s.capacity())
		if usable < 0.9 || s.idle() > 0 || peers[len(peers)/2] < min(30, (c.machines-1)*c.disks*3/4) {
			t.Errorf("%+v misses a target", c)
		}
		for _, config := range s.fleet.Copysets() {
			if m := config.Members; s.fleet.last.together(m[0].Chunkserver, m[1].Chunkserver, m[2].Chunkserver) > 0 {
				t.Fatalf("%+v: replicas share a machine: %+v", c, config)
			}
		}
	}
}

// twoClasses returns a site with three machines. Each has a disk without a class for the default
// pool, and one of class hdd for the pool "archive".
func twoClasses(t *testing.T) *site {
	s := newSite(t)
	for i := range 6 {
		s.add(i%3, []string{"", "hdd"}[i/3], terabyte)
	}
	s.rest()
	s.addPool(fsm.AddPool{Name: "archive", Class: "hdd"})
	return s
}

// holders returns the disks that have replicas of a pool.
func (s *site) holders(pool string) []chunk.ChunkserverID {
	return slices.Sorted(maps.Keys(shares(s.state.State().Copysets(pool))))
}

func TestPoolsStayInTheirClass(t *testing.T) {
	t.Parallel()
	s := twoClasses(t)
	s.apply(fsm.DrainChunkserver{Chunkserver: 1, Draining: true})
	if moved := s.rest(); moved > 0 || !slices.Equal(s.holders(fsm.DefaultPool), []chunk.ChunkserverID{1, 2, 3}) || !slices.Equal(s.holders("archive"), []chunk.ChunkserverID{4, 5, 6}) {
		t.Errorf("after %d moves, the pools are on %v and %v", moved, s.holders(fsm.DefaultPool), s.holders("archive"))
	}
}

func TestClassChangeCopiesEachReplicaOnce(t *testing.T) {
	t.Parallel()
	s := twoClasses(t)
	s.apply(fsm.SetPool{Name: fsm.DefaultPool, Class: "hdd"})
	if moved := s.rest(); moved != copies*poolSize || !slices.Equal(s.holders(fsm.DefaultPool), []chunk.ChunkserverID{4, 5, 6}) {
		t.Errorf("after %d moves, the pool is on %v", moved, s.holders(fsm.DefaultPool))
	}
}

func TestBrokenPoolDoesNotStopAnother(t *testing.T) {
	t.Parallel()
	s := twoClasses(t)
	s.kill(4)
	s.kill(5)
	added := s.add(3, "", terabyte)
	s.rest()
	primaries := 0
	for _, config := range s.fleet.Copysets() {
		primaries += count(config.Primary == added)
	}
	if n := shares(s.fleet.Copysets())[added]; n != copies*poolSize/4 || primaries != poolSize/4 {
		t.Errorf("the new disk has %d replicas and %d primaries", n, primaries)
	}
}

func TestSmallChangesOfCapacityMoveNothing(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	for i := range 6 {
		s.add(i, "", float64(2+i%3)*terabyte)
	}
	s.fill(0.5)
	for i := range 24 {
		s.sizes[chunk.ChunkserverID(1+i%6)] *= []float64{1.02, 1 / 1.02}[i/6%2]
		if moved := s.rest(); moved > 0 {
			t.Fatalf("change %d moved %d replicas", i, moved)
		}
	}
}

// A disk that ran full has shed its replicas and looks empty. Refilling it at once would start the
// cycle again.
func TestDiskThatRanFullIsNotRefilledAtOnce(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	for i := range 3 {
		s.add(i, "", terabyte)
	}
	s.fill(0.5)
	s.fleet.Heartbeat(s.sessions[s.add(3, "", terabyte)-1], wire.Heartbeat{Used: terabyte, Full: true})
	if moved := s.rest(); moved > 0 {
		t.Errorf("%d replicas moved at once", moved)
	}
	s.now = s.now.Add(refillAfter)
	if s.rest() == 0 {
		t.Error("the disk stays empty")
	}
}

func TestMovesLeaveHeadroom(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	for i := range 3 {
		s.add(i, "", terabyte)
	}
	s.fill(0.99)
	small := s.add(3, "", terabyte/10)
	s.rest()
	if share := s.used()[small] / s.sizes[small]; share == 0 || share > 1-1.0/headroomShare {
		t.Errorf("moves filled %.0f%% of the new disk", 100*share)
	}
}

func TestPoolGrowsOnlyWhenItsDisksAreSettled(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	for i := range 6 {
		s.add(i, "", terabyte)
	}
	s.rest()
	s.add(6, "", terabyte)
	s.add(7, "", terabyte)
	s.beat()
	if s.fleet.Grow(s.now, s.state.State()) != nil {
		t.Error("the pool grows right after a registration")
	}
	s.kill(1)
	s.rest()
	if len(s.fleet.Copysets()) != poolSize {
		t.Error("the pool grows while a disk is expected back")
	}
}

// A chunkserver joins and leaves a copyset while an earlier request to it is in flight.
func TestBriefMemberIsToldToLeave(t *testing.T) {
	t.Parallel()
	s := twoClasses(t)
	brief := s.sessions[3]
	brief.stores = map[chunk.CopysetID]bool{}
	inFlight := s.fleet.Tell()
	config := s.fleet.Copysets()[0]
	members := config.Members
	for _, config.Members = range [][]chunk.Member{append(slices.Clone(members), chunk.Member{Chunkserver: 4, State: chunk.Syncing}), members} {
		config.Epoch++
		s.apply(s.fleet.Reconfigure([]chunk.Copyset{config}))
	}
	for session, what := range inFlight {
		s.fleet.Told(session, what, true)
	}
	if got := s.tellAll()[brief]; len(got) != 1 || got[0].Epoch != config.Epoch {
		t.Errorf("configurations sent: %+v", got)
	}
}

// tellAll confirms requests until there are no more, and returns the configurations that were sent.
func (s *site) tellAll() map[*Session][]chunk.Copyset {
	sent := make(map[*Session][]chunk.Copyset)
	for requests := s.fleet.Tell(); len(requests) > 0; requests = s.fleet.Tell() {
		for session, what := range requests {
			sent[session] = append(sent[session], what.Copysets...)
			s.fleet.Told(session, what, true)
		}
	}
	return sent
}

// If a member dropped its replica before the primary has recorded that it is in sync, a metadata
// restore might find no complete one.
func TestMemberLeavesAfterPrimaryHasConfirmed(t *testing.T) {
	t.Parallel()
	s := twoClasses(t)
	s.tellAll()
	config := s.fleet.Copysets()[0]
	leaver, primary := s.fleet.sessions[config.Members[2].Chunkserver], s.fleet.sessions[config.Primary]
	config.Epoch, config.Members = config.Epoch+1, config.Members[:2]
	s.apply(s.fleet.Reconfigure([]chunk.Copyset{config}))
	for _, confirmed := range []bool{false, true} {
		requests := s.fleet.Tell()
		if got := requests[leaver].Copysets; len(got) > 0 {
			t.Fatalf("sent before the primary confirmed it: %+v", got)
		}
		s.fleet.Told(primary, requests[primary], confirmed)
	}
	if got := s.fleet.Tell()[leaver].Copysets; len(got) != 1 {
		t.Errorf("configurations sent: %+v", got)
	}
}

func TestOnlyMembersAreConfigured(t *testing.T) {
	t.Parallel()
	s := twoClasses(t)
	s.sessions[0].stores = map[chunk.CopysetID]bool{poolSize: true} // it once had a replica of the other pool
	told := func() (counts []int) {
		sent := s.tellAll()
		for _, session := range s.sessions[:2] {
			counts = append(counts, len(sent[session]))
		}
		return counts
	}
	if got, want := told(), []int{poolSize + 1, poolSize}; !slices.Equal(got, want) {
		t.Errorf("configurations sent: %v, want %v", got, want)
	}
	s.apply(fsm.DeletePool{Name: "archive"})
	if got, want := told(), []int{1, 0}; !slices.Equal(got, want) {
		t.Errorf("after the deletion: %v, want %v", got, want)
	}
}
