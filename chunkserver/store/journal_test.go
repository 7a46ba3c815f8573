package store

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/store/files"
	"github.com/localsnap/localsnap/chunkserver/store/journal"
	"github.com/localsnap/localsnap/chunkserver/store/vfs/vfstest"
	"github.com/localsnap/localsnap/integration/testkit/polltest"
)

// A byte of each record is inverted in turn. The last record counts as torn and is dropped. The corrupt header
// of any other is a hole.
func TestDamageAndTornTail(t *testing.T) {
	const n = 6
	for i := 1; i <= n; i++ {
		for what, at := range map[string]int64{"header": 20, "payload": 164, "checksum": 61} {
			t.Run(fmt.Sprintf("%s of record %d", what, i), func(t *testing.T) {
				t.Parallel()
				d := vfstest.NewDisk()
				s := mustOpen(t, "", onDisk(d))
				c := &client{Store: s}
				for j := range n {
					c.must(t, writeOp(ref10, 1, j, filled(1, byte(j+1))))
				}
				places := tailOf(s, 0)
				d.Kill(s)
				damaged := places[i-1].At
				d.Corrupt(journal.SegmentName(damaged.Segment), damaged.Off+at)

				last, gap := i-1, i < n
				if what == "payload" && i < n { // see TestCostOfCorruptJournal
					last, gap = n, false
				}
				s = mustOpen(t, "", onDisk(d))
				if got := lastOf(s, 0); int(got.Last) != last || s.LossIncomplete() != gap {
					t.Errorf("history ends at %d with tokens %v, want %d and a gap: %t", got.Last, got.Tokens, last, gap)
				}
			})
		}
	}
}

// gate counts syncs of journal segments in use, and holds them back.
type gate struct {
	mu      sync.Mutex
	syncs   int
	held    chan struct{} // nil: open
	waiting chan struct{} // a token for each sync that waits
}

func (g *gate) before(op, name string) {
	if op != "sync" || !strings.HasSuffix(name, ".seg") {
		return
	}
	g.mu.Lock()
	g.syncs++
	held := g.held
	g.mu.Unlock()
	if held != nil {
		g.waiting <- struct{}{}
		<-held
	}
}

func (g *gate) hold() {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.held, g.waiting, g.syncs = make(chan struct{}), make(chan struct{}, 100), 0
}

func (g *gate) open() {
	g.mu.Lock()
	defer g.mu.Unlock()
	close(g.held)
	g.held = nil
}

// Records that arrive during a sync form one batch, and their callbacks run in order.
func TestGroupCommit(t *testing.T) {
	d, g := vfstest.NewDisk(), &gate{}
	d.Interrupt(g.before)
	s := mustOpen(t, "", onDisk(d))
	g.hold()
	const n = 20
	order := make(chan chunk.LSN, n)
	for lsn := chunk.LSN(1); lsn <= n; lsn++ {
		e := chunk.Entry{LSN: lsn, Op: writeOp(ref10, 1, int(lsn), filled(1, byte(lsn)))}
		if err := s.Append(context.Background(), []chunk.Entry{e}, func(err error) {
			if err != nil {
				t.Error(err)
			}
			order <- lsn
		}); err != nil {
			t.Fatal(err)
		}
		if lsn == 1 {
			<-g.waiting // the first batch is on its way
		}
	}
	g.open()
	for want := chunk.LSN(1); want <= n; want++ {
		if got := <-order; got != want {
			t.Fatalf("entry %d done when %d was due", got, want)
		}
	}
	if g.syncs != 2 {
		t.Errorf("%d syncs for %d entries, want 2", g.syncs, n)
	}
}

// Durable entries are acknowledged while the next entry waits for a new segment.
func TestAcksDoNotWaitForASegment(t *testing.T) {
	d, g := vfstest.NewDisk(), &gate{}
	allowed := make(chan struct{}, 2)
	allowed <- struct{}{} // the first segment
	allowed <- struct{}{} // the second, made ahead
	d.Interrupt(func(op, name string) {
		g.before(op, name)
		if op == "sync" && strings.HasSuffix(name, ".free") {
			<-allowed
		}
	})
	opts := onDisk(d)
	opts.SegmentBytes, opts.CheckpointBytes = 64<<10, -1
	c := &client{Store: mustOpen(t, "", opts)}
	write := writeOp(ref10, 1, 0, filled(1, 1))
	const each = 2 * chunk.BlockSize // that an entry takes
	for at := (journal.Position{}); at.Segment < 2 || at.Off+3*each <= opts.SegmentBytes; {
		c.must(t, write) // until the second segment has room for one more
		tail := tailOf(c.Store, 0)
		at = tail[len(tail)-1].At
	}
	g.hold()
	done := make(chan error, 2)
	begin := func() {
		c.lsn++
		must(t, c.Append(t.Context(), []chunk.Entry{{Epoch: 1, LSN: c.lsn, Op: write}}, func(err error) { done <- err }))
	}
	begin()
	<-g.waiting
	begin()
	g.open()
	must(t, <-done)
	if len(done) > 0 {
		t.Error("the second entry was accepted by a full queue")
	}
	close(allowed)
	must(t, <-done)
}

func TestAppendBlocksWhileTheQueueIsFull(t *testing.T) {
	d, g := vfstest.NewDisk(), &gate{}
	d.Interrupt(g.before)
	opts := onDisk(d)
	opts.QueueBytes = 64 << 10
	s := mustOpen(t, "", opts)
	g.hold()
	ctx, cancel := context.WithCancel(context.Background())
	entry := func(lsn chunk.LSN) []chunk.Entry {
		return []chunk.Entry{{LSN: lsn, Op: writeOp(ref10, 1, 0, filled(4, byte(lsn)))}}
	}
	done := make(chan error, 10)
	accepted := chunk.LSN(0)
	for s.journal.Load().Bytes+(17<<10) < uint64(opts.QueueBytes) {
		accepted++
		if err := s.Append(ctx, entry(accepted), func(err error) { done <- err }); err != nil {
			t.Fatal(err)
		}
	}
	blocked := make(chan error)
	go func() { blocked <- s.Append(ctx, entry(accepted+1), func(err error) { done <- err }) }()
	cancel()
	if err := <-blocked; !errors.Is(err, context.Canceled) {
		t.Fatalf("error %v, want that of the context", err)
	}
	go func() { blocked <- s.Append(context.Background(), entry(accepted+1), func(err error) { done <- err }) }()
	g.open()
	if err := <-blocked; err != nil {
		t.Fatalf("the entry was not accepted after the queue drained: %v", err)
	}
	for range accepted + 1 {
		if err := <-done; err != nil {
			t.Error(err)
		}
	}
}

// If preallocation fails, as on a briefly full disk, the segment is created when it is needed.
func TestSegmentCreationIsRetried(t *testing.T) {
	d := vfstest.NewDisk()
	c := &client{Store: mustOpen(t, "", onDisk(d))}
	await := func(n int) {
		t.Helper()
		polltest.Await(t, "attempts to create a segment", func() bool { return d.Count("create journal") >= n })
	}
	fill := func() {
		t.Helper()
		for first := c.journal.Last(); c.journal.Last() == first; {
			c.must(t, writeOp(ref10, 1, 0, filled(1, 1)))
		}
	}
	await(2) // the first one and the next
	fill()
	await(3)
	d.Fail("create journal")
	fill()
	await(4)
	d.Heal()
	fill()
}

// stallCheckpoints opens a store that checkpoints at the given interval in bytes. Each
// checkpoint signals syncing when it syncs data, then blocks until release is called or the
// test ends.
func stallCheckpoints(t *testing.T, d *vfstest.Disk, every int64) (c *client, syncing <-chan struct{}, release func()) {
	t.Helper()
	begun, proceed := make(chan struct{}, 100), make(chan struct{})
	d.Interrupt(func(op, name string) {
		if name == files.SlotFile {
			begun <- struct{}{}
			<-proceed
		}
	})
	opts := onDisk(d)
	opts.SegmentBytes, opts.CheckpointBytes = 64<<10, every
	c = &client{Store: mustOpen(t, "", opts)}
	release = sync.OnceFunc(func() { close(proceed) })
	t.Cleanup(release) // before the store is closed
	return c, begun, release
}

// Writes during a checkpoint do not trigger a second one immediately after it.
func TestOneCheckpointAtATime(t *testing.T) {
	c, syncing, _ := stallCheckpoints(t, vfstest.NewDisk(), 64<<10)
	for c.journal.Backlog() <= c.opts.CheckpointBytes {
		c.must(t, writeOp(ref10, 1, 0, filled(1, 1)))
	}
	select {
	case <-syncing:
	case <-time.After(time.Minute):
		t.Fatal("no checkpoint has begun")
	}
	for range 3 {
		c.must(t, writeOp(ref10, 1, 0, filled(1, 2)))
	}
	if len(c.due) > 0 {
		t.Errorf("a checkpoint is due during one, %d bytes after its beginning", 3*2*chunk.BlockSize)
	}
}

// While checkpoints are stalled, the journal grows to a limit and further appends block.
func TestJournalIsBounded(t *testing.T) {
	t.Parallel()
	d := vfstest.NewDisk()
	c, syncing, release := stallCheckpoints(t, d, 256<<10)
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	done := make(chan error, 1)
	write := func() error {
		e := chunk.Entry{LSN: c.lsn + 1, Commit: c.lsn, Op: writeOp(ref10, 1, int(c.lsn%64), filled(1, byte(c.lsn)))}
		if err := c.Append(ctx, []chunk.Entry{e}, func(err error) { done <- err }); err != nil {
			return err
		}
		c.lsn++
		return <-done
	}
	const most = 10000 // more than 40 MiB
	go func() {
		<-syncing
		for c.journal.Backlog() <= c.maxBacklog() && ctx.Err() == nil {
			time.Sleep(time.Millisecond)
		}
		cancel() // what waits gives up
	}()
	var err error
	for err == nil && c.lsn < most {
		err = write()
	}
	cancel()
	if !errors.Is(err, context.Canceled) {
		t.Fatalf("after %d writes: %v", c.lsn, err)
	}
	names, err := d.List(journal.Dir)
	must(t, err)
	if size := int64(len(names)) * c.opts.SegmentBytes; size > 2*c.maxBacklog() {
		t.Errorf("the journal has grown to %d bytes, a checkpoint is due every %d", size, c.opts.CheckpointBytes)
	}
	release()
	ctx = t.Context()
	for range 1000 {
		must(t, write())
	}
	names, err = d.List(journal.Dir)
	must(t, err)
	if size := int64(len(names)) * c.opts.SegmentBytes; size > 2*c.maxBacklog() {
		t.Errorf("the journal has %d bytes after checkpoints resumed", size)
	}
}

// An uncommitted entry does not pin old segments, and can still be resent.
func TestUncommittedEntryIsKept(t *testing.T) {
	d := vfstest.NewDisk()
	s := mustOpen(t, "", onDisk(d))
	stuck := &client{Store: s, copyset: 0}
	busy := &client{Store: s, copyset: 1}
	want := writeOp(chunk.Ref{Volume: 9, Index: 3}, 2, 7, filled(2, 77))
	stuck.must(t, want)
	for round := range 3 {
		for range 40 {
			busy.must(t, writeOp(ref10, 1, 0, filled(16, byte(round))))
			s.Committed(1, busy.lsn)
		}
		if err := s.Checkpoint(context.Background()); err != nil {
			t.Fatal(err)
		}
		if err := s.Checkpoint(context.Background()); err != nil {
			t.Fatal(err)
		}
		names, _ := d.List(journal.Dir)
		if len(names) > maxKept+2+3 {
			t.Fatalf("%d files in the journal after a checkpoint", len(names))
		}
	}
	d.Kill(s)
	s = mustOpen(t, "", onDisk(d))
	state := lastOf(s, 0)
	if len(state.Tail) != 1 || state.Last != 1 || state.Commit != 0 {
		t.Fatalf("found %+v", state)
	}
	if got := state.Tail[0]; got.LSN != 1 || !bytes.Equal(got.Op.Data, want.Data) || got.Op.Ref != want.Ref {
		t.Errorf("the entry in the tail differs: %v of %v", got.LSN, got.Op.Ref)
	}
}

func TestReset(t *testing.T) {
	d := vfstest.NewDisk()
	s := mustOpen(t, "", onDisk(d))
	tokens := map[chunk.VolumeID]chunk.Token{7: {Attachment: 8, Seq: 9}}
	reset := func(epoch chunk.Epoch, lsn chunk.LSN) {
		t.Helper()
		done := make(chan error, 1)
		if err := s.Reset(context.Background(), 0, epoch, lsn, tokens, func(err error) { done <- err }); err != nil {
			t.Fatal(err)
		}
		if err := <-done; err != nil {
			t.Fatal(err)
		}
	}
	c := &client{Store: s}
	for i := range 5 {
		c.must(t, writeOp(ref10, 1, i, filled(1, byte(i+1))))
	}
	reset(9, 3)
	c.lsn = 3
	c.must(t, writeOp(ref10, 1, 9, filled(1, 99)))
	for _, checkpoint := range []bool{false, true} {
		if checkpoint {
			if err := s.Checkpoint(context.Background()); err != nil {
				t.Fatal(err)
			}
		}
		d.Kill(s)
		s = mustOpen(t, "", onDisk(d))
		state := lastOf(s, 0)
		if state.Last != 4 || state.Commit != 3 || len(state.Tail) != 1 || state.Tail[0].Op.Off != 9*chunk.BlockSize {
			t.Fatalf("checkpoint %v: found %+v", checkpoint, state)
		}
		c.Store = s
		if got := c.mustRead(t, head(1), 0, 0, 1); got[0] != 1 {
			t.Error("a layer was changed by the reset")
		}
	}
	reset(12, 100)
	c.lsn = 100
	c.must(t, writeOp(ref10, 1, 9, filled(1, 98)))
	d.Kill(s)
	s = mustOpen(t, "", onDisk(d))
	state := lastOf(s, 0)
	if state.Last != 101 || state.Commit != 100 || len(state.Tail) != 1 {
		t.Fatalf("found %+v", state)
	}
	tokens[1] = chunk.Token{Attachment: 1, Seq: 1}
	if diff := cmp.Diff(tokens, state.Tokens); diff != "" {
		t.Errorf("tokens (-want +got):\n%s", diff)
	}
}

// The last in-sync epoch survives a restart, and is cleared when the member abandons its history.
func TestWhole(t *testing.T) {
	d, ctx := vfstest.NewDisk(), context.Background()
	s := mustOpen(t, "", onDisk(d))
	for _, step := range []struct {
		do   func(done func(error)) error
		want chunk.Epoch
	}{
		{func(done func(error)) error { return s.Trust(ctx, 0, 7, done) }, 7},
		{func(done func(error)) error { return s.Promise(ctx, 0, 9, done) }, 7},
		{func(done func(error)) error { return s.Trust(ctx, 0, 9, done) }, 9},
		{func(done func(error)) error { return s.Reset(ctx, 0, 9, 3, nil, done) }, 0},
		{func(done func(error)) error { return s.Trust(ctx, 0, 0, done) }, 1}, // as earlier versions do
	} {
		must(t, await(step.do))
		for _, checkpoint := range []bool{false, true} {
			if checkpoint {
				must(t, s.Checkpoint(ctx))
			}
			d.Kill(s)
			if s = mustOpen(t, "", onDisk(d)); s.Whole(0) != step.want {
				t.Errorf("in sync in epoch %d, want %d; with a checkpoint: %v", s.Whole(0), step.want, checkpoint)
			}
		}
	}
}

// After a clean shutdown, Open reads only the tail entries, so corruption elsewhere in the journal
// is harmless.
func TestCleanStopLeavesNothingToReplay(t *testing.T) {
	d := vfstest.NewDisk()
	s := mustOpen(t, "", onDisk(d))
	c := &client{Store: s}
	for i := range 10 {
		c.must(t, writeOp(ref10, 1, i, filled(1, byte(i+1))))
	}
	s.Committed(0, 8)
	needed := tailOf(s, 0)[0].At
	must(t, s.Close())
	for block := int64(1); block < needed.Off/chunk.BlockSize; block++ {
		d.Corrupt(journal.SegmentName(needed.Segment), block*chunk.BlockSize)
	}
	before := d.Count("write layers")
	s = mustOpen(t, "", onDisk(d))
	if writes := d.Count("write layers") - before; writes != 0 {
		t.Errorf("%d writes replayed after a clean stop", writes)
	}
	if state := lastOf(s, 0); state.Last != 10 || len(state.Tail) != 2 {
		t.Errorf("found %+v", state)
	}
	c.Store = s
	c.must(t, writeOp(ref10, 1, 0, filled(1, 9)))
	d.Kill(s)
	if s.Scrub().Suspect {
		t.Error("Open has read the committed entries after a clean stop")
	}
	s = mustOpen(t, "", onDisk(d))
	if state := lastOf(s, 0); state.Last != 11 || state.Corrupt != 0 || !s.Scrub().Suspect {
		t.Errorf("after a crash: found %+v, scrub %+v", state, s.Scrub())
	}
}

func TestEntriesOfAnyShapeAreChecked(t *testing.T) {
	s := mustOpen(t, "", onDisk(vfstest.NewDisk()))
	tooLong := writeOp(ref10, 1, 0, filled(80, 1)) // longer than a segment of these tests
	badSums := writeOp(ref10, 1, 0, filled(2, 1))
	badSums.Sums = badSums.Sums[:1]
	badKind := writeOp(ref10, 1, 0, filled(1, 1))
	badKind.Kind = 99
	for name, op := range map[string]chunk.Op{"too long": tooLong, "sums": badSums, "kind": badKind} {
		err := s.Append(context.Background(), []chunk.Entry{{LSN: 1, Op: op}}, func(error) {})
		if !errors.Is(err, chunk.ErrInvalid) {
			t.Errorf("%s: error %v", name, err)
		}
	}
	if err := s.Append(context.Background(), nil, func(error) {}); !errors.Is(err, chunk.ErrInvalid) {
		t.Errorf("no entries: error %v", err)
	}
}
