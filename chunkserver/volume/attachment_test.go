package volume

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/wire"
)

// counters are blocks in as many chunks, hence in several copysets, that a
// writer counts up one after the other, each when the one before has been
// acknowledged. At any point in time they are n, ..., n, n-1, ..., n-1.
const counters = 6

func (c *cluster) checkCounters(t *testing.T, s frozen) {
	t.Helper()
	c.mu.Lock()
	defer c.mu.Unlock()
	var values []uint64
	for i := range uint32(counters) {
		value := uint64(0)
		if block := c.block(s.view, i, 0); block != nil {
			value = binary.LittleEndian.Uint64(block)
		}
		values = append(values, value)
	}
	for i := 1; i < counters; i++ {
		if values[i] > values[i-1] || values[0] > values[i]+1 {
			t.Errorf("a snapshot has the counters %v", values)
			return
		}
	}
}

// Snapshots taken under load are points in time, and none changes later.
func TestSnapshotsUnderLoad(t *testing.T) {
	t.Parallel()
	c := newCluster(t, counters*chunk.Size, chunk.Layout{})
	v := c.attach()
	stop := make(chan struct{})
	var load sync.WaitGroup
	stopped := func() bool {
		select {
		case <-stop:
			return true
		default:
			return false
		}
	}
	load.Go(func() {
		block := make([]byte, chunk.BlockSize)
		for n := uint64(1); ; n++ {
			for i := range uint64(counters) {
				if stopped() {
					return
				}
				binary.LittleEndian.PutUint64(block, n)
				if err := writeAt(context.Background(), v, block, i*chunk.Size); err != nil {
					t.Error(err)
					return
				}
			}
		}
	})
	for i := range uint64(8) {
		load.Go(func() {
			for n := byte(0); !stopped(); n++ {
				if err := writeAt(context.Background(), v, pattern(n, 10_000), i*chunk.Size/2+chunk.BlockSize+7); err != nil {
					t.Error(err)
					return
				}
			}
		})
	}
	for range 30 {
		c.mu.Lock()
		before := len(c.applied)
		c.mu.Unlock()
		c.eventually("writers are at work", func() bool { return len(c.applied) > before+20 })
		if err := c.snapshot(t.Context()); err != nil {
			t.Fatal(err)
		}
	}
	close(stop)
	load.Wait()
	for _, s := range c.snapshots {
		c.checkCounters(t, s)
	}
	if changed := c.changed(); changed != nil {
		t.Errorf("snapshots %v changed after they were taken", changed)
	}
	if c.seq != 31 {
		t.Errorf("after 30 snapshots the volume is at %d", c.seq)
	}
}

// Only the cut waits for a stuck write. If newer writes overtake that write, it lands after the
// cut.
func TestOnlyTheCutWaits(t *testing.T) {
	t.Parallel()
	c := newCluster(t, 64*mib, chunk.Layout{})
	v := c.attach()
	stuck, arrived := true, 0
	c.setFault(func(op *chunk.Op) (fault, error) {
		if op.Off == 0 && stuck {
			arrived++
			return carryOut, chunk.ErrNotReady
		}
		return carryOut, nil
	})
	written, cut := make(chan error), make(chan error)
	go func() { written <- writeAt(t.Context(), v, pattern(1, 4096), 0) }()
	c.eventually("a write is stuck", func() bool { return arrived > 0 })
	go func() { cut <- c.snapshot(t.Context()) }()
	for v.attachment.now().Token.Seq != 2 {
		time.Sleep(100 * time.Microsecond)
	}
	for i := range uint64(20) {
		write(t, v, pattern(2, 4096), 4096+i%5*4096)
	}
	select {
	case err := <-cut:
		t.Fatalf("cut with an older write in flight: %v", err)
	case err := <-written:
		t.Fatalf("finish the stuck write: %v", err)
	default:
	}
	c.mu.Lock()
	stuck = false
	c.mu.Unlock()
	if err := <-written; err != nil {
		t.Error(err)
	}
	if err := <-cut; err != nil {
		t.Error(err)
	}
	if got := read(t, v, 0, 4096); !bytes.Equal(got, pattern(1, 4096)) {
		t.Error("the stuck write stored wrong data")
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if n := len(c.snapshots[0].content); n != 0 {
		t.Errorf("the snapshot has %d blocks", n)
	}
}

// The leader fails between the cut and the commit. The writer continues, and the next leader
// learns its sequence number.
func TestLeaderIsLostAfterTheCut(t *testing.T) {
	t.Parallel()
	c := newCluster(t, 64*mib, chunk.Layout{})
	v := c.attach()
	if before, err := c.cut(t.Context(), 2); err != nil || before != 1 {
		t.Fatalf("the first cut: from %d, %v", before, err)
	}
	c.hosts["m1"].down()
	c.hosts["m2"].down()
	write(t, v, pattern(1, 4096), 0)
	c.hosts["m2"].up()
	c.lead("m2")
	c.eventually("the volume has caught up", func() bool { return c.seq == 2 })
	if before, err := c.cut(t.Context(), 2); err != nil || before != 2 {
		t.Errorf("a cut where the writer is already: from %d, %v", before, err)
	}
	if err := c.snapshot(t.Context()); err != nil {
		t.Fatal(err)
	}
	write(t, v, pattern(2, 4096), 0)
	if history := c.history(); !slices.Equal(history, []chunk.Token{{Attachment: 1, Seq: 2}, {Attachment: 1, Seq: 3}}) {
		t.Errorf("the writes were stamped %v", history)
	}
	if n := len(c.snapshots[0].content); n != 1 {
		t.Errorf("the snapshot has %d blocks, want what was written without a leader", n)
	}
}

// Changes in flight when an attachment ends may still be applied, so a cut must not count them
// as complete.
func TestCutOfEndedAttachment(t *testing.T) {
	t.Parallel()
	a := newAttachment(wire.Opened{Attachment: 1, Stamp: wire.Stamp{Token: chunk.Token{Attachment: 1, Seq: 1}}})
	began := a.begin()
	a.advance(wire.Stamp{Token: chunk.Token{Attachment: 1, Seq: 2}})
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	if err := a.drain(ctx, 2); !errors.Is(err, context.Canceled) {
		t.Errorf("cut with a change in flight: %v", err)
	}
	if err := a.drain(t.Context(), 1); err != nil {
		t.Errorf("an older cut: %v", err)
	}
	cut := make(chan error)
	go func() { cut <- a.drain(t.Context(), 2) }()
	a.end(errors.New("why"))
	a.complete(began)
	if err := <-cut; !errors.Is(err, ErrDetached) {
		t.Errorf("a cut when the attachment has ended: %v", err)
	}
}

func TestLeaderForgetsTheAttachment(t *testing.T) {
	t.Parallel()
	for _, refusal := range []error{wire.ErrNotExist, chunk.ErrFenced, wire.ErrOccupied} {
		c := newCluster(t, 64*mib, chunk.Layout{})
		v := c.attach()
		c.mu.Lock()
		c.resume = func() error { return refusal }
		c.mu.Unlock()
		c.lead("m2")
		<-v.attachment.life.Done()
		if err := writeAt(t.Context(), v, make([]byte, 4096), 0); !errors.Is(err, ErrDetached) || !errors.Is(err, refusal) {
			t.Errorf("write after %v: %v", refusal, err)
		}
		if _, err := readAt(t.Context(), v, 0, 1); !errors.Is(err, ErrDetached) {
			t.Errorf("read after %v: %v", refusal, err)
		}
	}
}

// Revocation is immediate, even for reads whose reply has already arrived, because the leader
// may then purge the snapshot.
func TestRevoke(t *testing.T) {
	t.Parallel()
	c := newCluster(t, 64*mib, chunk.Layout{})
	v := c.attach()
	c.mu.Lock()
	leader := c.gateway
	c.onRead = func(*wire.Read) error {
		if err := wire.Ask(t.Context(), leader, wire.KindRevoke, wire.Revoke{Attachment: 1}, nil); err != nil {
			t.Errorf("revoke: %v", err)
		}
		return nil
	}
	c.mu.Unlock()
	if _, err := readAt(t.Context(), v, 0, 1); !errors.Is(err, ErrDetached) {
		t.Errorf("read: %v", err)
	}
	if err := writeAt(t.Context(), v, make([]byte, 1), 0); !errors.Is(err, ErrDetached) {
		t.Errorf("write: %v", err)
	}
	if err := v.Sync(t.Context()); !errors.Is(err, ErrDetached) {
		t.Errorf("sync: %v", err)
	}
	if _, err := c.cut(t.Context(), 2); !errors.Is(err, wire.ErrNotExist) {
		t.Errorf("cut of a revoked attachment: %v", err)
	}
}

// A request from the leader may overtake its reply to an Open. The leader must not conclude that
// the attachment was released.
func TestRevokeBeforeOpened(t *testing.T) {
	t.Parallel()
	c := newCluster(t, 64*mib, chunk.Layout{})
	revoke := func(attachment uint64) error {
		return c.call(t.Context(), wire.KindRevoke, wire.Revoke{Attachment: attachment})
	}
	c.onOpen = func() {
		if err := revoke(1); !errors.Is(err, wire.ErrUnavailable) {
			t.Errorf("revoke before the reply to Open: %v", err)
		}
	}
	v := c.attach()
	if err := revoke(2); !errors.Is(err, wire.ErrNotExist) {
		t.Errorf("revoke of another one: %v", err)
	}
	if err := revoke(1); err != nil {
		t.Error(err)
	}
	if _, err := readAt(t.Context(), v, 0, 1); !errors.Is(err, ErrDetached) {
		t.Errorf("read: %v", err)
	}
}

// A reader is detached when a heartbeat reply reports that its attachment has ended.
func TestReaderHasEnded(t *testing.T) {
	t.Parallel()
	c := newCluster(t, 64*mib, chunk.Layout{})
	v, err := c.session().Attach(t.Context(), wire.Open{Path: "/v", ReadOnly: true})
	if err != nil {
		t.Fatal(err)
	}
	c.mu.Lock()
	delete(c.attached, v.attachment.id)
	c.mu.Unlock()
	<-v.attachment.life.Done()
	if _, err := readAt(t.Context(), v, 0, 1); !errors.Is(err, ErrDetached) {
		t.Errorf("read: %v", err)
	}
}

func TestSessionRenews(t *testing.T) {
	t.Parallel()
	c := newCluster(t, 64*mib, chunk.Layout{})
	renewals := 0
	c.renewed = func() { renewals++ }
	c.session()
	c.eventually("the session renews", func() bool { return renewals > 1 })
}

func TestLeaderMayNotAskOtherThings(t *testing.T) {
	t.Parallel()
	c := newCluster(t, 64*mib, chunk.Layout{})
	c.attach()
	if err := c.call(t.Context(), wire.KindMap, struct{}{}); !errors.Is(err, chunk.ErrInvalid) {
		t.Errorf("the map from a gateway: %v", err)
	}
	if err := c.call(t.Context(), wire.KindCut, []int{1}); !errors.Is(err, chunk.ErrInvalid) {
		t.Errorf("a malformed cut: %v", err)
	}
}

func TestConfigIsChecked(t *testing.T) {
	t.Parallel()
	if _, err := Connect(Config{}); err == nil {
		t.Error("Connect accepted an empty config")
	}
}
