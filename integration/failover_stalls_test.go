package integration

import (
	"context"
	"math/rand/v2"
	"slices"
	"sync"
	"syscall"
	"time"

	"github.com/localsnap/localsnap/integration/internal/balancer"
	"github.com/localsnap/localsnap/integration/testkit/testseed"
	"github.com/localsnap/localsnap/internal/sleep"
)

// On a busy hypervisor, all machines are alive, but their processes run only now and then. These faults imitate that.

// stallTime is how long each of these faults lasts. The test's clients wait for each reply, so they would need minutes
// for their progress if the stalls continued until then.
const stallTime = 10 * time.Second

// A timeRange has the bounds of a random time.
type timeRange struct{ least, most time.Duration }

func milliseconds(least, most time.Duration) timeRange {
	return timeRange{least * time.Millisecond, most * time.Millisecond}
}

func (r timeRange) draw(random *rand.Rand) time.Duration {
	return r.least + time.Duration(random.Int64N(int64(r.most-r.least)))
}

func (c *securedCluster) stallNodes(*lanMachine) (end func()) {
	return c.stall(milliseconds(300, 800), milliseconds(100, 300), signalsOf(c.nodes)...)
}

func (c *securedCluster) losePowerBesideStalls(m *lanMachine) (end func()) {
	others := slices.DeleteFunc(slices.Clone(c.nodes), func(other *lanMachine) bool { return other == m })
	endStalls := c.stall(milliseconds(200, 500), milliseconds(100, 300), signalsOf(others)...)
	restorePower := c.losePower(m)
	return func() {
		endStalls()
		restorePower()
	}
}

// stallBalancer makes HAProxy's health checks time out. The files of the other balancers do not fail open.
func (c *securedCluster) stallBalancer(*lanMachine) (end func()) {
	if c.kind != balancer.HAProxy {
		return func() {}
	}
	return c.stall(milliseconds(1200, 1500), milliseconds(2, 10), c.balancer.Signal)
}

func signalsOf(machines []*lanMachine) (signals []func(syscall.Signal)) {
	for _, m := range machines {
		signals = append(signals, func(s syscall.Signal) { _ = m.process.Signal(s) }) // the clients notice an exit
	}
	return signals
}

// stall stops and continues some processes for stallTime, each independently of the others. end waits for that time.
func (c *securedCluster) stall(stopped, running timeRange, signals ...func(syscall.Signal)) (end func()) {
	ctx, cancel := context.WithTimeout(c.t.Context(), stallTime)
	var cycles sync.WaitGroup
	for i, signal := range signals {
		random := testseed.Rand(c.t, uint64(plainClients+i))
		cycles.Go(func() {
			for sleep.For(ctx, running.draw(random)) == nil {
				signal(syscall.SIGSTOP)
				time.Sleep(stopped.draw(random))
				signal(syscall.SIGCONT)
			}
		})
	}

	c.t.Cleanup(cycles.Wait)
	return func() {
		cycles.Wait()
		cancel()
	}
}
