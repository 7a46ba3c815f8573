package chunkserver

import (
	"context"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/wire"
	"github.com/localsnap/localsnap/integration/testkit/tier"
	"github.com/localsnap/localsnap/internal/sleep"
)

// pullRate returns the bytes per second that concurrent pulls reach, in virtual time, on a disk
// that copies diskRate.
func pullRate(p *pace, u urgency, diskRate, sourceLoad float64) float64 {
	return distantPullRate(p, u, diskRate, sourceLoad, 0)
}

// distantPullRate is like pullRate, but adds a latency to each pull, during which the disk is free.
func distantPullRate(p *pace, u urgency, diskRate, sourceLoad float64, latency time.Duration) float64 {
	const size, period = 2 << 20, time.Minute
	ctx, cancel := context.WithTimeout(context.Background(), period)
	defer cancel()
	var mu sync.Mutex
	var disk queue
	var pulls sync.WaitGroup
	total := 0
	for range 16 {
		pulls.Go(func() {
			for {
				done := p.pulling()
				mu.Lock()
				disk.add(size, diskRate)
				took := time.Until(disk.free) + latency
				mu.Unlock()
				sleep.For(context.Background(), took)
				done(size)
				if p.pulled(ctx, u, size, sourceLoad) != nil {
					return
				}
				mu.Lock()
				total += size
				mu.Unlock()
			}
		})
	}
	pulls.Wait()
	return float64(total) / period.Seconds()
}

// A resync's share of the disks' rate depends on its urgency and the client load, not on the speed
// of the disks.
func TestResyncShares(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	for _, test := range []struct {
		name        string
		urgency     urgency
		load        float64
		least, most float64
	}{
		{"rebalancing, idle", rebalancing, 0, 0.95, 1},
		{"degraded, idle", degraded, 0, 0.95, 1},
		{"degraded, light load", degraded, 0.1, 0.95, 1},
		{"critical, full load", critical, 1, 0.95, 1},
		{"degraded, full load", degraded, 1, 0.45, 0.55},
		{"rebalancing, full load", rebalancing, 1, 0.05, 0.15},
	} {
		for _, diskRate := range []float64{80 << 20, 400 << 20} {
			synctest.Test(t, func(t *testing.T) {
				if share := pullRate(new(pace), test.urgency, diskRate, test.load) / diskRate; share < test.least || share > test.most {
					t.Errorf("%s, at %.0f B/s: share %.2f, want %.2f to %.2f", test.name, diskRate, share, test.least, test.most)
				}
			})
		}
	}
}

func TestOperatorLimits(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		p := new(pace)
		p.setLimits(wire.RebuildLimits{Rebuild: 40 << 20, Rebalance: 20 << 20})
		for u, want := range map[urgency]float64{critical: 40 << 20, degraded: 40 << 20, rebalancing: 20 << 20} {
			if got := pullRate(p, u, 100<<20, 0); got < 0.9*want || got > 1.05*want {
				t.Errorf("urgency %d: %.0f B/s, want %.0f", u, got, want)
			}
		}
	})
}

// One client at depth 1 counts as full load, although its writes are spread over three primaries.
func TestClientLoad(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		p := new(pace)
		after := func(writing time.Duration) float64 {
			time.Sleep(time.Second)
			p.sample(writing, 0)
			return p.clientLoad()
		}
		if idle, busy := after(0), after(time.Second/3); idle != 0 || busy != 1 {
			t.Errorf("load = %v, then %v; want 0, then 1", idle, busy)
		}
		for range 10 {
			after(time.Second / 3)
		}
		if load := p.clientLoad(); load > 0.01 {
			t.Errorf("load = %v after the client has stopped", load)
		}
	})
}

func TestUrgency(t *testing.T) {
	t.Parallel()
	for _, test := range []struct {
		replicas, inSync int
		want             urgency
	}{{3, 3, rebalancing}, {3, 2, degraded}, {3, 1, critical}, {2, 2, rebalancing}, {2, 1, critical}, {1, 1, rebalancing}} {
		config := chunk.Copyset{Members: []chunk.Member{{State: chunk.Syncing}}}
		config.SetReplicaCount(test.replicas)
		for range test.inSync {
			config.Members = append(config.Members, chunk.Member{State: chunk.InSync})
		}
		if got := urgencyOf(&config); got != test.want {
			t.Errorf("%d of %d replicas: urgency %d, want %d", test.inSync, test.replicas, got, test.want)
		}
	}
}

// A stall during the first measurement does not slow the rest of the resync to a crawl.
func TestResyncAfterStall(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var p pace
		done := p.pulling()
		time.Sleep(5 * time.Second)
		done(4096)
		time.Sleep(probeTime)
		for _, u := range []urgency{degraded, rebalancing} {
			p.yield(u, 1<<20, 1)
			if delay := p.yield(u, 1<<20, 1); delay > time.Second {
				t.Errorf("urgency %d: the next pull waits %v after 1 MiB", u, delay)
			}
		}
	})
}

// A rebuild that begins with a poor rate, as on cold caches, still reaches its share of the disks.
func TestRebuildAfterSlowStart(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		const diskRate, latency = 400 << 20, 10 * time.Millisecond
		p := new(pace)
		distantPullRate(p, degraded, diskRate/20, 1, latency)
		distantPullRate(p, degraded, diskRate, 1, latency)
		if share := distantPullRate(p, degraded, diskRate, 1, latency) / diskRate; share < 0.45 || share > 0.55 {
			t.Errorf("share %.2f, want 0.45 to 0.55", share)
		}
	})
}
