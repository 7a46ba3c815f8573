package raftguard

import (
	"context"
	"math"
	"slices"
	"sync"

	"github.com/hashicorp/raft"
)

// maxPending is the number of entries that may be pending. A larger batch of the library is pending alone.
const maxPending = 256

// pendingEntries holds the entries that a leader has appended to its log, and that are not yet durable.
// The package comment explains why that is safe. Only the library's main loop adds entries.
type pendingEntries struct {
	disk Disk

	mu      sync.Mutex
	entries []*raft.Log   // consecutive; one goroutine runs write while there are any
	written chan struct{} // closed, and replaced, at the end of each write
}

func newPendingEntries(d Disk) *pendingEntries {
	return &pendingEntries{disk: d, written: make(chan struct{})}
}

// add appends entries to the log, and returns before they are durable. It waits only for room.
func (p *pendingEntries) add(entries []*raft.Log) error {
	last := entries[len(entries)-1].Index
	if err := p.await(context.Background(), last-min(last, maxPending)); err != nil {
		return err
	}

	p.mu.Lock()
	defer p.mu.Unlock()
	if len(p.entries) == 0 {
		go p.write(entries) // drain waits for it
	}
	p.entries = append(p.entries, entries...)
	return nil
}

// write stores a batch, and then the entries that were added meanwhile, until none is left.
func (p *pendingEntries) write(batch []*raft.Log) {
	for len(batch) > 0 {
		if err := p.disk.StoreLogs(batch); err != nil {
			p.disk.Fail(err) // before the removal, so that await never mistakes the batch for durable
		}
		batch = p.remove(len(batch))
	}
}

// remove removes the first n entries, wakes the callers of await, and returns the other entries.
func (p *pendingEntries) remove(n int) []*raft.Log {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.entries = slices.Clone(p.entries[n:]) // the old array would keep the commands in memory

	close(p.written)
	p.written = make(chan struct{})
	return p.entries
}

// get reads an entry, and reports whether it is pending. An entry stays pending until the disk has it.
func (p *pendingEntries) get(index uint64, l *raft.Log) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	if len(p.entries) == 0 {
		return false
	}

	first, last := p.entries[0].Index, p.entries[len(p.entries)-1].Index
	if index < first || index > last {
		return false
	}
	*l = *p.entries[index-first]
	return true
}

// await waits until no entry up to index is pending. It returns nil only if those entries are durable.
//
// Unless ctx ends, it waits as long as a synchronous write would. The owner of the Disk limits that time.
func (p *pendingEntries) await(ctx context.Context, index uint64) error {
	for {
		p.mu.Lock()
		pending := len(p.entries) > 0 && p.entries[0].Index <= index
		written := p.written
		p.mu.Unlock()
		if !pending {
			return p.disk.Err()
		}

		select {
		case <-written:
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
}

// drain waits until no entry is pending. It returns no error, because after a failed write the caller's
// next operation on the disk fails too.
func (p *pendingEntries) drain() { _ = p.await(context.Background(), math.MaxUint64) }

// mayPend reports whether the member may write entries in the background. Only the library's main loop may
// call it, because that loop changes the role and the membership.
func (g *Guards) mayPend(entries []*raft.Log) bool {
	<-g.started
	isOtherVoter := func(s raft.Server) bool { return s.Suffrage == raft.Voter && s.ID != g.id }
	isMembership := func(l *raft.Log) bool { return l.Type == raft.LogConfiguration }

	switch {
	case g.Raft.State() != raft.Leader: // a follower acknowledges the entries next
		return false
	case slices.ContainsFunc(entries, isMembership): // the new membership may need no follower
		return false
	case len(g.transferring) > 0: // see Transfer
		return false
	}
	return slices.ContainsFunc(g.Raft.GetConfiguration().Configuration().Servers, isOtherVoter)
}

// AppendEntriesPipeline implements raft.Transport. The replies in a pipeline would bypass [transport.send].
func (transport) AppendEntriesPipeline(raft.ServerID, raft.ServerAddress) (raft.AppendPipeline, error) {
	return nil, raft.ErrPipelineReplicationNotSupported
}

// RequestPreVote implements raft.WithPreVote. A member whose disk has failed does not campaign. A failed
// write in the background does not end the library's main loop, as a failed synchronous one does.
func (t transport) RequestPreVote(id raft.ServerID, to raft.ServerAddress, req *raft.RequestPreVoteRequest, resp *raft.RequestPreVoteResponse) error {
	if err := t.guards.store.Err(); err != nil {
		return err
	}
	return t.guards.requestPreVote(id, to, req, resp)
}
