package volume

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"pgregory.net/rapid"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/turn"
	"github.com/localsnap/localsnap/chunkserver/wire"
	"github.com/localsnap/localsnap/integration/testkit/testseed"
	"github.com/localsnap/localsnap/integration/testkit/tier"
	"github.com/localsnap/localsnap/internal/sleep"
)

// once injects a fault into the first operation only.
func once(f fault) func(*chunk.Op) (fault, error) {
	first := true
	return func(*chunk.Op) (fault, error) {
		if !first {
			return carryOut, nil
		}
		first = false
		return f, nil
	}
}

func (c *cluster) setFault(f func(*chunk.Op) (fault, error)) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.fault = f
}

func TestWriteIsRepeatedWhenItsConnectionIsLost(t *testing.T) {
	t.Parallel()
	for f, applied := range map[fault]int{loseRequest: 1, loseReply: 2} {
		c := newCluster(t, 64*mib, chunk.Layout{})
		v := c.attach()
		c.setFault(once(f))
		p := pattern(9, 4096)
		write(t, v, p, 8192)
		if got := read(t, v, 8192, 4096); !bytes.Equal(got, p) {
			t.Error("read something else than was written")
		}
		if n := len(c.history()); n != applied {
			t.Errorf("fault %d: the write was carried out %d times, want %d", f, n, applied)
		}
	}
}

func TestUnansweredRequestIsRepeated(t *testing.T) {
	t.Parallel()
	c := newCluster(t, 64*mib, chunk.Layout{})
	s := c.session()
	s.timeout = sleep.Backoff{Min: 20 * time.Millisecond, Max: time.Second}
	v, err := s.Attach(t.Context(), wire.Open{Path: "/v"})
	if err != nil {
		t.Fatal(err)
	}
	c.setFault(once(hang))
	write(t, v, pattern(1, 4096), 0)
}

// A stalled chunkserver sends no replies, but its connection stays open.
func TestUnansweredRequestMovesWithThePrimary(t *testing.T) {
	t.Parallel()
	c := newCluster(t, 64*mib, chunk.Layout{})
	s := c.session()
	s.timeout = sleep.Backoff{Min: time.Hour, Max: time.Hour}
	v, err := s.Attach(t.Context(), wire.Open{Path: "/v"})
	if err != nil {
		t.Fatal(err)
	}
	p := pattern(1, 4096)
	write(t, v, p, 0) // so that there is a connection
	stopped := c.set[chunk.Locate(testVolume, 0, copysets)].Primary
	hung := make(chan struct{})
	c.setFault(func(*chunk.Op) (fault, error) {
		close(hung)
		return hang, nil
	})
	written := make(chan error)
	go func() { written <- writeAt(t.Context(), v, p, 0) }()
	<-hung
	c.setFault(nil)
	c.depose(stopped)
	if err := <-written; err != nil {
		t.Error(err)
	}
	c.gateway.Tell(wire.KindMapped, []byte("{}"), nil) // is not taken in
	write(t, v, p, 0)
}

// A chunkserver that stalled before the first connection never completes the handshake.
func TestUnansweredHandshakeMovesWithThePrimary(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		t.Cleanup(turn.Isolate())
		c := newClusterOn(inMemory, t, 64*mib, chunk.Layout{})
		stopped := c.set[chunk.Locate(testVolume, 0, copysets)].Primary
		greeted, end := make(chan struct{}), make(chan struct{})
		c.hosts[fmt.Sprint("c", stopped)].greeted = func() {
			close(greeted)
			<-end
		}
		defer close(end)
		v := c.attach()
		written := make(chan error, 1)
		go func() { written <- writeAt(t.Context(), v, pattern(1, 4096), 0) }()
		<-greeted
		c.depose(stopped)
		select {
		case err := <-written:
			if err != nil {
				t.Error(err)
			}
		case <-time.After(3 * time.Second): // less than the timeout of a handshake
			t.Error("the write waits for a chunkserver that it does not need")
		}
	})
}

// Each attempt carries all data, so retries back off during a long outage.
func TestLongOutageIsNotFloodedWithData(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	c := newCluster(t, 64*mib, chunk.Layout{})
	v := c.attach()
	const tries = 24
	var arrivals []time.Time
	c.setFault(func(*chunk.Op) (fault, error) {
		arrivals = append(arrivals, time.Now())
		if len(arrivals) > tries {
			return carryOut, nil
		}
		return carryOut, chunk.ErrNotReady
	})
	write(t, v, pattern(1, 4096), 0)
	c.mu.Lock()
	defer c.mu.Unlock()
	if pause := arrivals[tries].Sub(arrivals[tries-1]); pause < 200*time.Millisecond {
		t.Errorf("tried again after %v, although it was in vain for %v", pause, arrivals[tries-1].Sub(arrivals[0]))
	}
}

func TestFollowsThePrimary(t *testing.T) {
	t.Parallel()
	c := newCluster(t, 64*mib, chunk.Layout{})
	v := c.attach()
	for round := range byte(5) {
		p := pattern(round, 4*mib)
		write(t, v, p, 14*mib)
		for id := range copysets {
			c.move(id, chunk.ChunkserverID((id+int(round))%3+1))
		}
		if got := read(t, v, 14*mib, 4*mib); !bytes.Equal(got, p) {
			t.Fatal("read something else than was written")
		}
	}
}

// Chunkservers pass on a new configuration, so finding the primary needs no metadata leader.
func TestFollowsThePrimaryWithoutALeader(t *testing.T) {
	t.Parallel()
	c := newCluster(t, 64*mib, chunk.Layout{})
	v := c.attach()
	p := pattern(1, 4*mib)
	write(t, v, p, 14*mib)
	c.hosts["m1"].down()
	c.hosts["m2"].down()
	for id := range copysets {
		c.move(id, c.set[id].Primary%3+1)
	}
	if got := read(t, v, 14*mib, 4*mib); !bytes.Equal(got, p) {
		t.Fatal("read something else than was written")
	}
	write(t, v, p, 14*mib)
}

func TestWaitsForAChunkserverToReturn(t *testing.T) {
	t.Parallel()
	c := newCluster(t, 64*mib, chunk.Layout{})
	v := c.attach()
	write(t, v, pattern(1, 4096), 0)
	for _, name := range []string{"c1", "c2", "c3"} {
		c.hosts[name].down()
	}
	c.mu.Lock()
	before := c.maps
	c.mu.Unlock()
	written := make(chan error)
	go func() { written <- writeAt(t.Context(), v, pattern(2, 4096), 0) }()
	c.eventually("the map is read again and again", func() bool { return c.maps > before+3 })
	select {
	case err := <-written:
		t.Fatalf("written without chunkservers: %v", err)
	default:
	}
	ctx, cancel := context.WithTimeout(t.Context(), 20*time.Millisecond)
	defer cancel()
	if _, err := readAt(ctx, v, 0, 4096); !errors.Is(err, context.DeadlineExceeded) {
		t.Errorf("read without chunkservers: %v", err)
	}
	for _, name := range []string{"c1", "c2", "c3"} {
		c.hosts[name].up()
	}
	if err := <-written; err != nil {
		t.Error(err)
	}
	if got := read(t, v, 0, 4096); !bytes.Equal(got, pattern(2, 4096)) {
		t.Error("read something else than was written")
	}
}

// I/O continues without a leader, even across lost connections.
func TestWorksWithoutALeader(t *testing.T) {
	t.Parallel()
	c := newCluster(t, 64*mib, chunk.Layout{})
	v := c.attach()
	c.hosts["m1"].down()
	c.hosts["m2"].down()
	for i := range byte(5) {
		write(t, v, pattern(i, 3*4096), 16*mib-4096)
		if got := read(t, v, 16*mib-4096, 3*4096); !bytes.Equal(got, pattern(i, 3*4096)) {
			t.Fatal("read something else than was written")
		}
		for _, name := range []string{"c1", "c2", "c3"} {
			c.hosts[name].cut()
		}
	}
}

// A reader cannot be fenced, so it waits once its lease has expired: the data that it read may
// have been deleted.
func TestReaderNeedsALeader(t *testing.T) {
	t.Parallel()
	c := newCluster(t, 64*mib, chunk.Layout{})
	s := c.session()
	s.lease = 50 * time.Millisecond
	v, err := s.Attach(t.Context(), wire.Open{Path: "/v", ReadOnly: true})
	if err != nil {
		t.Fatal(err)
	}
	c.hosts["m1"].down()
	c.hosts["m2"].down()
	for err == nil { // the lease may not be over yet
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		_, err = readAt(ctx, v, 0, 4096)
		cancel()
	}
	if !strings.Contains(err.Error(), "no metadata leader confirms") {
		t.Errorf("read without a leader: %v", err)
	}
	c.hosts["m1"].up()
	if _, err := readAt(t.Context(), v, 0, 4096); err != nil {
		t.Errorf("read when the leader is back: %v", err)
	}
}

func TestAttachRereadsMap(t *testing.T) {
	t.Parallel()
	c := newCluster(t, 64*mib, chunk.Layout{})
	s := c.session()
	for want := 1; want <= 3; want++ {
		if _, err := s.Attach(t.Context(), wire.Open{Path: "/v", ReadOnly: true}); err != nil {
			t.Fatal(err)
		}
		c.mu.Lock()
		if c.maps != want {
			t.Errorf("the map was read %d times after attaching %d times", c.maps, want)
		}
		c.mu.Unlock()
	}
}

func TestFailedAttachReleases(t *testing.T) {
	t.Parallel()
	c := newCluster(t, 64*mib, chunk.Layout{})
	c.onMap = func() error { return wire.ErrUnavailable }
	s := c.session()
	ctx, cancel := context.WithCancel(t.Context())
	failed := make(chan error)
	go func() {
		_, err := s.Attach(ctx, wire.Open{Path: "/v"})
		failed <- err
	}()
	c.eventually("the map is asked for", func() bool { return c.maps > 0 })
	cancel()
	if err := <-failed; err == nil {
		t.Fatal("attached without a map")
	}
	c.eventually("the attachment is given back", func() bool { return len(c.attached) == 0 })
}

// The session leaves a server that reports that it is no longer the leader.
func TestLeavesFormerLeader(t *testing.T) {
	t.Parallel()
	c := newCluster(t, 64*mib, chunk.Layout{})
	c.onMap = func() error {
		if c.led == 1 {
			return wire.NotLeader("m1")
		}
		return nil
	}
	v := c.attach()
	write(t, v, pattern(1, 100), 0)
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.led != 2 || c.resumes != 1 || c.last != 1 {
		t.Errorf("%d connections to leaders, %d resumes, %d attachments", c.led, c.resumes, c.last)
	}
}

func TestLateAttachmentIsReleased(t *testing.T) {
	t.Parallel()
	c := newCluster(t, 64*mib, chunk.Layout{})
	asked, give := make(chan struct{}), make(chan struct{})
	c.onOpen = func() {
		close(asked)
		<-give
	}
	ctx, cancel := context.WithCancel(t.Context())
	go func() {
		<-asked
		cancel()
	}()
	if _, err := c.session().Attach(ctx, wire.Open{Path: "/v"}); !errors.Is(err, context.Canceled) {
		t.Errorf("attached: %v", err)
	}
	close(give)
	c.eventually("the attachment is given and given back", func() bool { return c.last == 1 && len(c.attached) == 0 })
}

func TestMapNeverGoesBack(t *testing.T) {
	t.Parallel()
	newer := wire.Map{Copysets: []chunk.Copyset{{Epoch: 5, Primary: 1}, {ID: 1, Epoch: 2, Primary: 1}}}
	older := wire.Map{Copysets: []chunk.Copyset{{Epoch: 4, Primary: 2}, {ID: 1, Epoch: 3, Primary: 2}}}
	answers := []wire.Map{newer, older, {}, {Copysets: make([]chunk.Copyset, 3)}, {Copysets: make([]chunk.Copyset, 4)}}
	a := mapCache{ask: func(context.Context, wire.KnownMap) (wire.Map, error) {
		m := answers[0]
		answers = answers[1:]
		return m, nil
	}}
	for range 2 {
		if _, err := a.read(t.Context()); err != nil {
			t.Fatal(err)
		}
	}
	if set := a.newest.Load().Copysets; set[0].Epoch != 5 || set[0].Primary != 1 || set[1].Epoch != 3 {
		t.Errorf("after an older map: %+v", set)
	}
	for range 3 {
		if _, err := a.read(t.Context()); err == nil {
			t.Errorf("took in %d copysets", len(a.newest.Load().Copysets))
		}
	}
}

func TestUnchangedMapIsCompleted(t *testing.T) {
	t.Parallel()
	a := mapCache{ask: func(_ context.Context, known wire.KnownMap) (wire.Map, error) {
		if known.Version == "1" {
			return wire.Map{Version: "1", Peers: map[chunk.ChunkserverID]string{1: "127.0.0.2:1"}}, nil
		}
		return wire.Map{Version: "1", Copysets: []chunk.Copyset{{Epoch: 5, Primary: 1}}}, nil
	}}
	for range 3 {
		if _, err := a.read(t.Context()); err != nil {
			t.Fatal(err)
		}
	}
	if m := a.newest.Load(); m.Copysets[0].Epoch != 5 || len(m.Peers) != 1 {
		t.Errorf("the map is %+v, want the first reply's copysets and the last one's peers", m)
	}
}

// Closing the session unblocks every stuck call.
func TestSessionCloseEndsWhatIsStuck(t *testing.T) {
	t.Parallel()
	c := newCluster(t, 64*mib, chunk.Layout{})
	s := c.session()
	v, err := s.Attach(t.Context(), wire.Open{Path: "/v"})
	if err != nil {
		t.Fatal(err)
	}
	arrived := 0
	c.setFault(func(*chunk.Op) (fault, error) { arrived++; return hang, nil })
	ctx, cancel := context.WithCancel(t.Context())
	stuck := make(chan error, 2)
	go func() { stuck <- writeAt(ctx, v, make([]byte, 4096), 0) }()
	go func() { stuck <- writeAt(t.Context(), v, make([]byte, 4096), 4096) }()
	c.eventually("both have arrived", func() bool { return arrived == 2 })
	cancel()
	if err := <-stuck; !errors.Is(err, context.Canceled) {
		t.Error(err)
	}
	s.Close()
	if err := <-stuck; !errors.Is(err, ErrDetached) {
		t.Error(err)
	}
}

func TestCloseDoesNotReleaseWhatIsStuck(t *testing.T) {
	t.Parallel()
	c := newCluster(t, 64*mib, chunk.Layout{})
	v := c.attach()
	arrived := 0
	c.setFault(func(*chunk.Op) (fault, error) { arrived++; return delay, nil })
	ctx, cancel := context.WithCancel(t.Context())
	stuck := make(chan error)
	go func() { stuck <- writeAt(ctx, v, make([]byte, 4096), 0) }()
	c.eventually("it has arrived", func() bool { return arrived > 0 })
	cancel()
	<-stuck
	if err := v.Close(ctx); !errors.Is(err, context.Canceled) {
		t.Errorf("close: %v", err)
	}
	c.mu.Lock()
	released := !c.attached[1]
	c.mu.Unlock()
	if released {
		t.Error("released with a write in flight")
	}
	// The leader is notified and must fence the volume, because another client may
	// want it.
	c.eventually("the leader hears that it is not held", func() bool { return len(c.orphans) == 1 })
}

// Several writers, each the only one of its stretches of bytes, which share
// blocks; primaries move, connections break, replies are lost, snapshots are
// taken, leaders change. Each writer finds what it wrote last, at every step and at
// the end, and every snapshot what it had when it was taken.
func TestModel(t *testing.T) {
	t.Parallel()
	testseed.Check(t, func(t *rapid.T) {
		layout := rapid.SampledFrom([]chunk.Layout{{}, {Unit: 8192, Count: 3}, {Unit: 1 << 20, Count: 2}}).Draw(t, "layout")
		const from, length = chunk.Size - 200_000, 400_000
		const writers = 4
		var stretches [writers][][2]uint64
		for at := uint64(from); at < from+length; {
			n := rapid.SampledFrom([]uint64{100, 512, 1000, 4096, 5000, 70_000}).Draw(t, "stretch")
			w := rapid.IntRange(0, writers-1).Draw(t, "writer")
			stretches[w] = append(stretches[w], [2]uint64{at, at + n})
			at += n
		}
		runModel(t, layout, stretches[:])
	})
}

func runModel(t *rapid.T, layout chunk.Layout, stretches [][][2]uint64) {
	const size = 2 * chunk.Size
	nemesis := rapid.Uint64().Draw(t, "seed of the faults")
	c := newCluster(t, size, layout)
	v := c.attach()
	model := make([]byte, size)
	stop := make(chan struct{})
	var faults, writers sync.WaitGroup
	var mu sync.Mutex
	var failures []string // rapid would show the last one only
	fail := func(format string, args ...any) {
		mu.Lock()
		defer mu.Unlock()
		failures = append(failures, fmt.Sprintf(format, args...))
	}
	faults.Go(func() { c.torment(rand.New(rand.NewPCG(nemesis, 0)), stop) })
	for w, mine := range stretches {
		if len(mine) == 0 {
			continue
		}
		rng := rand.New(rand.NewPCG(nemesis, uint64(w+1)))
		writers.Go(func() {
			for range 6 {
				s := mine[rng.IntN(len(mine))]
				off := s[0] + rng.Uint64N(s[1]-s[0])
				n := 1 + rng.Uint64N(s[1]-off)
				want := model[off : off+n]
				var err error
				switch rng.IntN(4) {
				case 0:
					clear(want)
					err = v.Zero(context.Background(), off, n)
				case 1:
					lo, hi := inner(off, off+n)
					clear(model[lo:hi])
					err = v.Discard(context.Background(), off, n)
				default:
					copy(want, pattern(byte(rng.Uint32()), int(n)))
					err = writeAt(context.Background(), v, want, off)
				}
				var got []byte
				if err == nil {
					got, err = readAt(context.Background(), v, s[0], s[1]-s[0])
				}
				if err != nil {
					fail("writer %d: %v", w, err)
					return
				}
				if !bytes.Equal(got, model[s[0]:s[1]]) {
					fail("writer %d: stretch %v is not what was written", w, s)
					return
				}
			}
		})
	}
	writers.Wait()
	close(stop)
	faults.Wait()
	const from = size/2 - mib
	got, err := readAt(context.Background(), v, from, 2*mib)
	if err != nil {
		fail("read it all: %v", err)
	}
	if !bytes.Equal(got, model[from:from+2*mib]) {
		fail("the volume is not what was written")
	}
	if changed := c.changed(); changed != nil {
		fail("snapshots %v of %d changed after they were taken", changed, len(c.snapshots))
	}
	if len(failures) > 0 {
		t.Fatalf("%s\nthe faults were those of -seed %d", strings.Join(failures, "\n"), nemesis)
	}
}

// torment injects faults until stop is closed.
func (c *cluster) torment(rng *rand.Rand, stop <-chan struct{}) {
	harm := func() {
		switch rng.IntN(7) {
		case 0:
			c.move(rng.IntN(copysets), chunk.ChunkserverID(rng.IntN(3)+1))
		case 1:
			c.hosts[[]string{"c1", "c2", "c3"}[rng.IntN(3)]].cut()
		case 2:
			c.setFault(once(loseReply))
		case 3:
			c.setFault(once(loseRequest))
		case 4:
			c.lead([]string{"m1", "m2"}[rng.IntN(2)])
		case 5:
			h := c.hosts[[]string{"c1", "c2", "c3"}[rng.IntN(3)]]
			h.down()
			h.up()
		case 6:
			c.snapshotOrLose(rng.IntN(3) == 0)
		}
	}
	for {
		select {
		case <-stop:
			return
		case <-time.After(time.Duration(rng.IntN(3000)) * time.Microsecond):
			harm()
		}
	}
}

// snapshotOrLose takes a snapshot, or loses the leader between the cut and the
// commit.
func (c *cluster) snapshotOrLose(lose bool) {
	ctx, cancel := context.WithTimeout(context.Background(), time.Second)
	defer cancel()
	if !lose {
		c.snapshot(ctx)
		return
	}
	c.mu.Lock()
	next := c.seq + 1
	c.mu.Unlock()
	c.cut(ctx, next)
	c.lead([]string{"m1", "m2"}[next%2])
}

// After addresses have changed, a name may lead to another chunkserver of the cluster. The gateway must
// not keep that connection, because no request would ever reach the primary.
func TestStaleAddress(t *testing.T) {
	t.Parallel()
	c := newCluster(t, chunk.Size, chunk.Layout{})
	c.set[chunk.Locate(testVolume, 0, copysets)].Primary = 2
	c.hosts["c2"].stale.Store(c.hosts["c1"])
	ctx, cancel := context.WithTimeout(t.Context(), 20*time.Second)
	defer cancel()
	if err := c.attach().WriteAt(ctx, pattern(1, chunk.BlockSize), 0); err != nil {
		t.Fatal(err)
	}
}
