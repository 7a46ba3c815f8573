package cluster

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"net"
	"sync"
	"time"

	"github.com/hashicorp/raft"

	"github.com/localsnap/localsnap/cluster/internal/raftguard"
	"github.com/localsnap/localsnap/internal/sleep"
)

// Open starts the member that config describes. With an empty directory it becomes a member of a
// new cluster, unless config.Join is set. The members of a new cluster may start in any order.
func Open(config Config) (n *Node, err error) {
	defer func() {
		if err != nil && config.Listener != nil {
			config.Listener.Close()
		}
	}()
	if err := config.Validate(); err != nil {
		return nil, err
	}
	config = config.withDefaults()
	self, _ := find(config.Servers, config.ID)
	if config.Listener == nil {
		if config.Listener, err = net.Listen("tcp", self.Raft); err != nil {
			return nil, err
		}
	}
	files, err := openFiles(config)
	if err == nil {
		if cause, none := files.disk.Get(keyEnded); none == nil {
			err = errors.Join(storedError(string(cause)), files.Close())
		}
	}
	if err != nil {
		return nil, fmt.Errorf("open cluster member %s in %s: %w", config.ID, config.Dir, err)
	}
	n = &Node{
		config:   config,
		self:     self,
		began:    time.Now(),
		secret:   rand.Text(),
		files:    files,
		stream:   newStream(config.Listener, self.Raft, config.Dial),
		slots:    make(chan struct{}, maxInFlight),
		closing:  make(chan struct{}),
		changing: make(chan struct{}, 1),
		admitted: make(chan struct{}, 1),
		failed:   make(chan error, 1),
		notify:   make(chan bool),
		leaders:  make(chan raft.Observation, 16),
		stopped:  make(chan struct{}),
		started:  make(chan struct{}),
		changed:  make(chan struct{}),

		addressBook: addressBook{announced: make(map[string]announcement), reported: make(map[string]string)},
	}
	if err := n.start(); err != nil {
		return nil, fmt.Errorf("start cluster member %s in %s: %w", config.ID, config.Dir, err)
	}
	return n, nil
}

// start starts Raft.
func (n *Node) start() (err error) {
	conf := n.config.raft(n.notify)
	transport := raft.NewNetworkTransportWithConfig(&raft.NetworkTransportConfig{
		Stream:                handshakeLayer{n.stream, n},
		ServerAddressProvider: byID{},
		Logger:                conf.Logger,
		MaxPool:               3,
		// Bounds a request that is lost in a partition. Raft scales it for large snapshots.
		Timeout: 5 * n.config.Timeout,
	})
	n.machine = &machine{state: n.state, disk: n.disk, times: commandTimes{log: n.config.Log}, lastAtStart: n.lastAtStart}
	n.state.TimeCommands(n.machine.times.observe)
	n.guards, err = raftguard.Start(raftguard.Config{
		Raft: conf, Machine: n.config.machine(n.machine), Disk: raftDisk{n.disk}, Network: transport, Log: n.config.Log,
		Snapshots: n.snapshots, Timeout: n.config.Timeout, ApplyPeriod: n.config.Timeout / 16,
	})
	if err != nil {
		transport.Close()
		n.files.Close()
		return err
	}
	n.raft = n.guards.Raft
	n.yield = sync.OnceFunc(n.yieldOnce)
	n.close = sync.OnceValue(n.closeOnce)
	n.raft.RegisterObserver(raft.NewObserver(n.leaders, false, func(o *raft.Observation) bool {
		_, ok := o.Data.(raft.LeaderObservation)
		return ok
	}))
	close(n.started)
	n.running.Go(n.watch)
	n.running.Go(n.watchStalls)
	n.running.Go(n.watchRemoval)
	n.running.Go(n.compare)
	n.running.Go(n.paceSnapshots)
	n.running.Go(n.startJournal)
	n.running.Go(func() { n.Lead(context.Background(), n.maintain) })
	return nil
}

// drain waits for the requests in flight after new ones have been stopped. A healthy leader waits
// for up to DiskTimeout. Any other member waits only briefly, because Raft completes some requests
// only at shutdown.
func (n *Node) drain() {
	drained := func() bool { return len(n.slots) == 0 }
	unhealthy := func() bool { return !n.guards.Leads() }
	n.await(context.Background(), n.config.DiskTimeout, func() bool { return drained() || unhealthy() })
	n.await(context.Background(), n.config.Timeout, drained)
}

// await polls done until it returns true, limit has passed or ctx has ended.
func (n *Node) await(ctx context.Context, limit time.Duration, done func() bool) {
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	_ = sleep.Until(ctx, n.config.Timeout/100, func() (bool, error) { return done(), nil })
}

// leave starts shutting down Raft, without waiting.
func (n *Node) leave() {
	// Close the network first, because Raft waits for its outstanding RPCs.
	n.stream.Close()
	n.guards.Shutdown()
}

// yieldOnce implements Yield.
func (n *Node) yieldOnce() {
	close(n.closing)
	n.drain()
	n.endTerm(errClosed)
	others := n.successors("")
	if !n.guards.Leads() || len(others) == 0 {
		return
	}
	// If the transfer fails, the others hold an election.
	ctx, cancel := context.WithTimeout(context.Background(), n.config.Timeout)
	defer cancel()
	within(2*n.config.Timeout, func() { _ = n.guards.Transfer(ctx, others) })
}

// closeOnce implements Close.
func (n *Node) closeOnce() error {
	n.Yield()
	n.leave()

	// If the disk hangs, this goroutine stays behind. It releases the files once the disk responds, so that
	// the member can start again in this process.
	closed := make(chan error, 1)
	go func() {
		_ = n.guards.Shutdown().Error()
		close(n.stopped)
		n.awaitGoroutines()
		closed <- n.files.Close()
	}()

	select {
	case err := <-closed:
		return err
	case <-time.After(n.closeTimeout()):
		return fmt.Errorf("close cluster member %s: a disk write is hanging", n.config.ID)
	}
}

// closeTimeout returns how long Close waits for the files. Saving a large state takes a while on a sound disk too.
func (n *Node) closeTimeout() time.Duration {
	if n.disk.err() != nil {
		return n.config.DiskTimeout
	}

	const bytesPerTimeout = 128 << 20
	return n.config.DiskTimeout * time.Duration(1+n.state.Size().Memory()/bytesPerTimeout)
}

// awaitGoroutines waits for all goroutines that use the member's files. Raft and the stream must have stopped.
func (n *Node) awaitGoroutines() {
	n.running.Wait()
	n.stream.handlers.Wait()

	// The goroutine of each request holds a slot, so all have ended once this one holds every slot.
	for range maxInFlight {
		n.slots <- struct{}{}
	}
	for range maxInFlight {
		<-n.slots
	}
}

// within runs fn and reports whether it returned within limit. If not, fn is abandoned.
func within(limit time.Duration, fn func()) bool {
	done := make(chan struct{})
	go func() {
		defer close(done)
		fn()
	}()
	timer := time.NewTimer(limit)
	defer timer.Stop()
	select {
	case <-done:
		return true
	case <-timer.C:
		return false
	}
}
