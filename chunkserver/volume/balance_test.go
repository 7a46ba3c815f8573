package volume

import (
	"bytes"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/turn"
	"github.com/localsnap/localsnap/chunkserver/wire"
	"github.com/localsnap/localsnap/integration/testkit/testseed"
)

// Three drives each serve one read at a time, and are the primaries of a third of the reads.
func TestBalancer(t *testing.T) {
	t.Parallel()
	const ms = time.Millisecond
	for name, test := range map[string]struct {
		local, remote time.Duration // per read
		size, depth   int
		least, most   float64 // share of the reads that other drives serve
	}{
		"hard disks":           {8 * ms, 8 * ms, 4 << 10, 32, 0.6, 0.7},
		"hard disks, no queue": {8 * ms, ms, 4 << 10, 1, 0, 0},
		"hard disks, stream":   {6 * ms, 6 * ms, 1 << 20, 8, 0, 0},
		"slow primaries":       {8 * ms, 400 * ms, 4 << 10, 8, 0, 0.05},
		"SSDs":                 {ms / 10, ms / 10, 4 << 10, 64, 0, 0},
		"SSDs, large reads":    {2 * ms, 2 * ms, 1 << 20, 32, 0, 0},
	} {
		synctest.Test(t, func(t *testing.T) {
			const total = 3200
			var b balancer
			var diverted atomic.Int64
			var clients sync.WaitGroup
			addresses := []string{"local", "b", "c"}
			heads := []chan struct{}{make(chan struct{}, 1), make(chan struct{}, 1), make(chan struct{}, 1)}
			for client := range test.depth {
				clients.Go(func() {
					random := testseed.Rand(t, uint64(client))
					for range total / test.depth {
						drive, cost := 0, test.local
						if primary := random.IntN(3); primary != 0 && b.prefersPrimary("local", addresses[primary]) {
							drive, cost = primary, test.remote
							diverted.Add(1)
						}
						b.begin(addresses[drive])
						heads[drive] <- struct{}{}
						time.Sleep(cost)
						<-heads[drive]
						b.end(addresses[drive], test.size)
					}
				})
			}
			clients.Wait()
			if share := float64(diverted.Load()) / total; share < test.least || share > test.most {
				t.Errorf("%s: %.2f of the reads are diverted, want %v to %v", name, share, test.least, test.most)
			}
		})
	}
}

// A read that the primary fails or ignores returns to the local secondary.
func TestDivertedReads(t *testing.T) {
	t.Parallel()
	for _, async := range []bool{false, true} {
		c := newCluster(t, chunk.Size, chunk.Layout{})
		c.set[chunk.Locate(testVolume, 0, copysets)].Primary = 1
		s := c.session()
		s.secondary = func(chunk.CopysetID, chunk.Epoch) string { return "c3" }
		s.localLease, s.localTimeout = time.Hour, time.Hour
		v, err := s.Attach(t.Context(), wire.Open{Path: "/v"})
		if err != nil {
			t.Fatal(err)
		}
		data := pattern(1, 2*chunk.BlockSize)
		write(t, v, data, 0)
		read(t, v, chunk.BlockSize, chunk.BlockSize) // gets the permit
		s.balancer.sources["c3"] = &source{inFlight: minQueue, cost: time.Hour}

		expect := func(when string, off uint64, refusal error, wantLocal uint64) {
			t.Helper()
			c.mu.Lock()
			c.onRead = func(r *wire.Read) error {
				if r.Local {
					return nil
				}
				return refusal
			}
			c.mu.Unlock()
			before, done := s.Stats().LocalReads, make(chan []byte, 1)
			if async && v.StartRead(t.Context(), off, chunk.BlockSize, func(p []byte, _ error) { done <- p }) {
				turn.End()
			} else {
				done <- read(t, v, off, chunk.BlockSize)
			}
			if !bytes.Equal(<-done, data[off:][:chunk.BlockSize]) {
				t.Errorf("async %t, %s: wrong data", async, when)
			}
			if local := s.Stats().LocalReads - before; local != wantLocal {
				t.Errorf("async %t, %s: %d local reads, want %d", async, when, local, wantLocal)
			}
		}
		expect("behind a queue", chunk.BlockSize, nil, 0)
		expect("backward", 0, nil, 0)
		expect("in sequence", chunk.BlockSize, nil, 1)
		expect("when the primary fails", 0, chunk.ErrDamaged, 1)
		s.divertTimeout = time.Millisecond
		expect("when the primary is silent", 0, errSilent, 1)
		s.balancer.forgetIdle()
		if left := s.balancer.sources; len(left) != 1 || left["c3"].inFlight != minQueue {
			t.Errorf("async %t: completed reads still count as in flight", async)
		}
	}
}
