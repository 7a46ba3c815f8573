package volume

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/localsnap/localsnap/chunkserver/chunk"
)

func (c *cluster) locked(do func()) {
	c.mu.Lock()
	defer c.mu.Unlock()
	do()
}

// setMembers gives every copyset the same members, without a new epoch.
func (c *cluster) setMembers(members ...chunk.Member) {
	c.locked(func() {
		for i := range c.set {
			c.set[i].Members = members
		}
	})
}

// thenRefuse lets one operation meet a fault or an error, and refuses all later ones.
func thenRefuse(first fault, firstErr, refusal error) func(*chunk.Op) (fault, error) {
	return func(*chunk.Op) (f fault, err error) {
		f, err = first, firstErr
		first, firstErr = carryOut, refusal
		return f, err
	}
}

func startSnapshot(t *testing.T, c *cluster) <-chan error {
	result := make(chan error, 1)
	go func() { result <- c.snapshot(t.Context()) }()
	return result
}

// expectSoon fails the test unless a result arrives within a few seconds.
func expectSoon(t *testing.T, results <-chan error, want error) {
	t.Helper()
	select {
	case err := <-results:
		if !errors.Is(err, want) {
			t.Fatalf("the result is %v, want %v", err, want)
		}
	case <-time.After(10 * time.Second):
		t.Fatalf("no result, want %v", want)
	}
}

// expectNoLateWrite frees space, and fails the test if an operation is applied afterward.
func expectNoLateWrite(t *testing.T, c *cluster) {
	t.Helper()
	before := len(c.history())
	c.setFault(nil)
	time.Sleep(time.Minute)
	if late := len(c.history()) - before; late > 0 {
		t.Errorf("%d writes have been applied after they failed", late)
	}
	if changed := c.changed(); len(changed) > 0 {
		t.Errorf("snapshots %v have changed", changed)
	}
}

func TestLostAttemptInFullPoolBlocksNothing(t *testing.T) {
	for name, first := range map[string]fault{"request": loseRequest, "reply": loseReply, "timeout": hang} {
		t.Run(name, func(t *testing.T) {
			inFullPool(t, func(t *testing.T, c *cluster, v *Volume, _ *int) {
				c.setFault(thenRefuse(first, nil, chunk.ErrNoSpace))
				results := startWrites(t, v, 1)
				expectSoon(t, startSnapshot(t, c), nil)
				expectWaiting(t, results, 9*time.Minute+55*time.Second)
				expectSoon(t, results, chunk.ErrNoSpace)
				expectNoLateWrite(t, c)
			})
		})
	}
}

// A write neither fails nor admits a snapshot while an earlier attempt is pending, even after its timeout.
func TestPendingAttemptOutlastsTheTimeout(t *testing.T) {
	for name, test := range map[string]struct {
		first  fault
		member chunk.Member
	}{
		"uncommitted":       {delay, chunk.Member{State: chunk.InSync}},
		"deferred":          {postpone, chunk.Member{State: chunk.Syncing}},
		"on another member": {postpone, chunk.Member{State: chunk.Out, Current: true}},
	} {
		t.Run(name, func(t *testing.T) {
			inFullPool(t, func(t *testing.T, c *cluster, v *Volume, _ *int) {
				c.setMembers(test.member)
				c.setFault(thenRefuse(test.first, nil, chunk.ErrNoSpace))
				results := startWrites(t, v, 1)
				snapshot := startSnapshot(t, c)
				expectWaiting(t, results, 11*time.Minute)
				expectWaiting(t, snapshot, time.Second)
				c.commit()
				c.setMembers()
				expectSoon(t, snapshot, nil)
				expectSoon(t, results, chunk.ErrNoSpace)
				expectNoLateWrite(t, c)
			})
		})
	}
}

// A primary that resigns may have sent the write to a member that returns later.
func TestResignationLeavesDoubt(t *testing.T) {
	inFullPool(t, func(t *testing.T, c *cluster, v *Volume, _ *int) {
		c.setMembers(chunk.Member{State: chunk.Out, Current: true})
		c.locked(func() { c.pending = []pendingOp{{fault: postpone}} })
		c.setFault(thenRefuse(carryOut, chunk.ErrStaleEpoch, chunk.ErrNoSpace))
		results := startWrites(t, v, 1)
		expectWaiting(t, results, 11*time.Minute)
		c.locked(func() { c.pending = nil })
		c.setMembers()
		expectSoon(t, results, chunk.ErrNoSpace)
	})
}

// A canceled write keeps its blocks locked, and a cut waiting, while it is in doubt. It is not sent again.
func TestCanceledWriteIsResolvedInTheBackground(t *testing.T) {
	inFullPool(t, func(t *testing.T, c *cluster, v *Volume, _ *int) {
		c.setFault(thenRefuse(delay, nil, chunk.ErrNotReady))
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		if err := writeAt(ctx, v, pattern(9, chunk.BlockSize), chunk.BlockSize); !errors.Is(err, context.DeadlineExceeded) {
			t.Fatalf("canceled write: %v", err)
		}
		c.setFault(nil)
		snapshot := startSnapshot(t, c)
		synctest.Wait()
		overlapping := startWrites(t, v, 1)
		expectWaiting(t, overlapping, time.Minute)
		expectWaiting(t, snapshot, time.Second)
		c.commit()
		expectSoon(t, snapshot, nil)
		expectSoon(t, overlapping, nil)
		expectNoLateWrite(t, c)
		if n := len(c.history()); n != 2 {
			t.Errorf("%d writes were applied, want 2", n)
		}
		if got, want := read(t, v, chunk.BlockSize, 1), pattern(0, 1); got[0] != want[0] {
			t.Errorf("the block holds %d, want %d", got[0], want[0])
		}
	})
}
