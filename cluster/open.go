package cluster

import (
	"context"
	"errors"
	"fmt"
	"net"
	"sync"
	"time"

	"github.com/hashicorp/raft"

	"github.com/localsnap/localsnap/chunkserver/sleep"
)

// Open starts the member that config describes. On an empty directory it is a
// member of a new cluster, unless it is to join one; all members of a new cluster
// may begin so, in any order.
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
			err = errors.Join(errors.New(string(cause)), files.Close())
		}
	}
	if err != nil {
		return nil, fmt.Errorf("open cluster member %s in %s: %w", config.ID, config.Dir, err)
	}
	n = &Node{
		config:  config,
		self:    self,
		began:   time.Now(),
		files:   files,
		stream:  newStream(config.Listener, self.Raft, config.Dial),
		slots:   make(chan struct{}, maxInFlight),
		closing: make(chan struct{}),
		failed:  make(chan error, 1),
		notify:  make(chan bool),
		leaders: make(chan raft.Observation, 16),
		stopped: make(chan struct{}),
		started: make(chan struct{}),
		changed: make(chan struct{}),

		whereabouts: whereabouts{words: make(map[string]word), rumours: make(map[string]string)},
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
		Stream:                door{n.stream, n},
		ServerAddressProvider: byID{},
		Logger:                conf.Logger,
		MaxPool:               3,
		// One request at a time to each member: with more in flight, which
		// gains little, members were seen to stall.
		MaxRPCsInFlight: 1,
		// Of a request that a partition swallows; a larger snapshot gets more.
		Timeout: 5 * n.config.Timeout,
	})
	disk := raftDisk{n.disk, n.snapshots}
	begun := make(chan struct{})
	go func() { // which ends if the disk breaks
		defer close(begun)
		n.raft, err = raft.NewRaft(conf, &machine{state: n.state, disk: n.disk}, disk, disk, n.snapshots, transport)
	}()
	<-begun
	if n.raft == nil && err == nil {
		err = n.disk.err()
	}
	if err != nil {
		transport.Close()
		n.files.Close()
		return err
	}
	n.shutdown = sync.OnceValue(n.raft.Shutdown)
	n.yield = sync.OnceFunc(n.yieldOnce)
	n.close = sync.OnceValue(n.closeOnce)
	n.raft.RegisterObserver(raft.NewObserver(n.leaders, false, func(o *raft.Observation) bool {
		_, ok := o.Data.(raft.LeaderObservation)
		return ok
	}))
	close(n.started)
	n.running.Go(n.watch)
	n.running.Go(n.doubt)
	n.running.Go(n.compare)
	n.running.Go(func() { n.Lead(context.Background(), n.tend) })
	return nil
}

// drain lets requests in flight finish, when no more are taken on. A sound leader gives them as
// long as a disk may take. Any other member gives up soon, as Raft answers some only when it
// stops. Raft never answers those that are committed by then but not yet applied.
func (n *Node) drain() {
	drained := func() bool { return len(n.slots) == 0 }
	n.await(n.config.DiskTimeout, func() bool { return drained() || n.raft.State() != raft.Leader || n.disk.err() != nil })
	n.await(n.config.Timeout, drained)
}

// await waits until something is done, or a time has passed.
func (n *Node) await(limit time.Duration, done func() bool) {
	for began := time.Now(); !done() && time.Since(began) < limit; {
		sleep.For(context.Background(), n.config.Timeout/100)
	}
}

// leave stops taking part in the cluster, without waiting.
func (n *Node) leave() {
	// First the network: Raft waits for the requests that it has sent.
	n.stream.Close()
	n.shutdown()
}

// yieldOnce is Yield.
func (n *Node) yieldOnce() {
	close(n.closing)
	n.drain()
	n.endTerm(errClosed)
	if n.raft.State() == raft.Leader && len(n.raft.GetConfiguration().Configuration().Servers) > 1 {
		// If it fails, the others hold an election. Raft never answers if somebody else
		// leads before it has begun.
		n.raft.LeadershipTransfer()
		n.await(n.config.Timeout, func() bool { return n.raft.State() != raft.Leader })
	}
}

// closeOnce is Close.
func (n *Node) closeOnce() error {
	n.Yield()
	n.leave()
	if !within(n.config.DiskTimeout, func() { _ = n.shutdown().Error() }) {
		return fmt.Errorf("close cluster member %s: a write to disk does not return", n.config.ID)
	}
	close(n.stopped)
	n.running.Wait()
	return n.files.Close()
}

// within reports whether fn returned in time. If not, it is left behind.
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
