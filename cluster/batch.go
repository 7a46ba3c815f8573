package cluster

import (
	"sync"
	"time"

	"github.com/hashicorp/raft"
)

// Raft writes a command as soon as its disk is free, so concurrent commands end up in many small batches. Each
// batch costs every member a flush. The leader therefore collects commands until the previous batch is
// applied, but only briefly, so that slow disks still work in parallel. A single caller never waits.

// batchesPerTimeout divides Config.Timeout into the longest time for which a batch collects commands.
const batchesPerTimeout = 100

// A batch is a list of commands that the first one's goroutine passes to Raft together. The request slots bound
// its length.
type batch struct {
	commands [][]byte           // guarded by batches.mu until the batch is sealed
	futures  []raft.ApplyFuture // valid once proposed is closed
	proposed chan struct{}
	decided  chan struct{} // closed when the first command's outcome is known
}

// batches holds a member's two latest batches. Either may be nil.
type batches struct {
	mu           sync.Mutex
	open, sealed *batch
}

// add appends a command to the open batch, and returns its position there.
func (bs *batches) add(command []byte) (current, previous *batch, position int) {
	bs.mu.Lock()
	defer bs.mu.Unlock()
	if bs.open == nil {
		bs.open = &batch{proposed: make(chan struct{}), decided: make(chan struct{})}
	}
	bs.open.commands = append(bs.open.commands, command)
	return bs.open, bs.sealed, len(bs.open.commands) - 1
}

func (bs *batches) seal() {
	bs.mu.Lock()
	defer bs.mu.Unlock()
	bs.open, bs.sealed = nil, bs.open
}

// propose passes an encoded command to Raft as part of a batch.
func (n *Node) propose(command []byte) raft.ApplyFuture {
	b, previous, position := n.batches.add(command)
	if position > 0 {
		<-b.proposed
		return b.futures[position]
	}

	if previous != nil {
		select {
		case <-previous.decided:
		case <-time.After(n.config.Timeout / batchesPerTimeout):
		}
		<-previous.proposed // keeps the commands in order
	}

	n.batches.seal()
	for _, command := range b.commands {
		b.futures = append(b.futures, n.raft.Apply(command, 0))
	}
	close(b.proposed)

	_ = n.guards.Wait(b.futures[0]) // the caller reads the result again
	close(b.decided)
	return b.futures[0]
}
