package volume

import (
	"bytes"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/turn"
	"github.com/localsnap/localsnap/chunkserver/wire"
)

// inFullPool runs a test in virtual time. The cluster refuses all writes but those to the first block of a chunk,
// and the volume waits for ten minutes. refused counts the refusals, and is guarded by the cluster's lock.
func inFullPool(t *testing.T, test func(t *testing.T, c *cluster, v *Volume, refused *int)) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		t.Cleanup(turn.Isolate())
		c := newClusterOn(inMemory, t, 64*mib, chunk.Layout{})
		v := c.attach()
		v.SetSpaceTimeout(10 * time.Minute)
		refused := new(int)
		c.setFault(func(op *chunk.Op) (fault, error) {
			if op.Kind != chunk.OpWrite || op.Off == 0 && op.Len == chunk.BlockSize {
				return carryOut, nil
			}
			*refused++
			return carryOut, chunk.ErrNoSpace
		})
		test(t, c, v, refused)
	})
}

// startWrites starts a write to each of the n blocks that follow the first, and returns their results.
func startWrites(t *testing.T, v *Volume, n int) <-chan error {
	results := make(chan error, n)
	for i := range n {
		go func() {
			results <- writeAt(t.Context(), v, pattern(byte(i), chunk.BlockSize), uint64(1+i)*chunk.BlockSize)
		}()
	}
	synctest.Wait()
	return results
}

// expectWaiting fails the test if a write ends within some time.
func expectWaiting(t *testing.T, results <-chan error, d time.Duration) {
	t.Helper()
	select {
	case err := <-results:
		t.Fatalf("a write has ended with %v", err)
	case <-time.After(d):
	}
}

func TestWaitingWritesBlockNothing(t *testing.T) {
	inFullPool(t, func(t *testing.T, c *cluster, v *Volume, refused *int) {
		const writes = 100
		results := startWrites(t, v, writes)
		expectWaiting(t, results, 5*time.Minute)
		began := time.Now()
		if err := errors.Join(c.snapshot(t.Context()), v.Discard(t.Context(), 0, mib)); err != nil || time.Since(began) > 0 {
			t.Errorf("a snapshot and a trim of the same blocks take %v: %v", time.Since(began), err)
		}
		c.eventually("the count", func() bool {
			if *refused > 2*writes+5*60 {
				t.Errorf("%d attempts in five minutes", *refused)
			}
			return true
		})
		if !v.ShortOfSpace() {
			t.Error("the volume is not short of space")
		}

		c.setFault(nil)
		for range writes {
			if err := <-results; err != nil {
				t.Fatal(err)
			}
		}
		if took := time.Since(began); took > maxSpacePause {
			t.Errorf("the writes end %v after space has returned", took)
		}
		if changed := c.changed(); len(changed) > 0 {
			t.Errorf("snapshots %v have changed", changed)
		}
		if got := read(t, v, writes*chunk.BlockSize, chunk.BlockSize); !bytes.Equal(got, pattern(writes-1, chunk.BlockSize)) {
			t.Error("the last write is lost")
		}
	})
}

func TestTimeoutRunsFromTheFirstRefusal(t *testing.T) {
	inFullPool(t, func(t *testing.T, _ *cluster, v *Volume, _ *int) {
		began := time.Now()
		first := startWrites(t, v, 1)
		expectWaiting(t, first, 9*time.Minute)
		write(t, v, pattern(1, chunk.BlockSize), 0) // an overwrite does not restart the timeout
		second := startWrites(t, v, 1)
		for _, err := range []error{<-first, <-second, <-startWrites(t, v, 1)} {
			if !errors.Is(err, chunk.ErrNoSpace) || time.Since(began) != 10*time.Minute {
				t.Errorf("after %v: %v", time.Since(began), err)
			}
		}
		expectWaiting(t, nil, 2*shortageMemory)
		later := startWrites(t, v, 1)
		expectWaiting(t, later, 9*time.Minute)
		<-later
	})
}

// The pieces that have succeeded are not written again, because a later write may have replaced them.
func TestOnlyRefusedPiecesAreRepeated(t *testing.T) {
	inFullPool(t, func(t *testing.T, c *cluster, v *Volume, _ *int) {
		const n = chunk.BlockSize
		c.setFault(func(op *chunk.Op) (fault, error) {
			if op.Ref.Index == 0 { // the piece in the next chunk is sent first
				return carryOut, chunk.ErrNoSpace
			}
			return carryOut, nil
		})
		result := make(chan error, 1)
		go func() { result <- v.WriteAt(t.Context(), pattern(1, 2*n), chunk.Size-n) }()
		expectWaiting(t, result, time.Minute)
		applied := len(c.history())
		c.setFault(nil)
		if err := <-result; err != nil {
			t.Fatal(err)
		}
		if all := len(c.history()); all != 2 || !bytes.Equal(read(t, v, chunk.Size-n, 2*n), pattern(1, 2*n)) {
			t.Errorf("%d pieces were applied, %d of them before space returned", all, applied)
		}
	})
}

func TestWaitingWritesAreAborted(t *testing.T) {
	for name, test := range map[string]struct {
		kind wire.Kind
		move bool
		want error
	}{
		"handover": {wire.KindYield, false, errHandedOver},
		"move":     {wire.KindYield, true, ErrYielding},
		"detach":   {wire.KindRevoke, false, ErrDetached},
	} {
		t.Run(name, func(t *testing.T) {
			inFullPool(t, func(t *testing.T, c *cluster, v *Volume, _ *int) {
				results := startWrites(t, v, 3)
				expectWaiting(t, results, time.Minute)
				began := time.Now()
				if err := c.call(t.Context(), test.kind, wire.Yield{Attachment: v.attachment.id, Move: test.move}); err != nil {
					t.Fatal(err)
				}
				for range 3 {
					if err := <-results; !errors.Is(err, test.want) || time.Since(began) > 0 {
						t.Errorf("after %v: %v, want %v at once", time.Since(began), err, test.want)
					}
				}
			})
		})
	}
}

// A write that was in flight at a failover stops delaying snapshots once the new primary has refused it.
func TestNewPrimaryEndsTheDoubt(t *testing.T) {
	inFullPool(t, func(t *testing.T, c *cluster, v *Volume, _ *int) {
		c.setFault(func(*chunk.Op) (fault, error) { return hang, nil })
		results := startWrites(t, v, 1)
		c.setFault(func(*chunk.Op) (fault, error) { return carryOut, chunk.ErrNoSpace })
		c.depose(c.set[chunk.Locate(testVolume, 0, copysets)].Primary)
		began := time.Now()
		if err := c.snapshot(t.Context()); err != nil || time.Since(began) > 10*time.Second {
			t.Errorf("the snapshot takes %v: %v", time.Since(began), err)
		}
		<-results
	})
}
