package cluster

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"

	"github.com/localsnap/localsnap/cluster/internal/raftguard"
	"github.com/localsnap/localsnap/fsm"
)

// machine adapts the state to raft.FSM. Raft calls its methods from one goroutine, but may use the
// captures that it returns from others.
type machine struct {
	state   *fsm.FSM
	disk    *guard   // failed when the state fails
	reached uint64   // index of the last entry seen
	capture *capture // the latest, or nil
	recent  recentCommands
	times   commandTimes

	lastAtStart uint64 // see files

	changed atomic.Pointer[time.Time] // when the state last changed; nil if it has not in this process

	bytesSinceSnapshot atomic.Uint64 // of the commands that this process has applied

	advanced atomic.Pointer[chan struct{}] // closed when the state has more entries; nil while no goroutine waits
}

// awaitEntry waits until the state includes the command at index, or until ctx ends.
func (m *machine) awaitEntry(ctx context.Context, index uint64) {
	for ctx.Err() == nil {
		m.advanced.CompareAndSwap(nil, new(make(chan struct{})))
		advanced := m.advanced.Load()
		if m.state.Applied() >= index {
			return
		}
		if advanced == nil { // the state has just advanced
			continue
		}

		select {
		case <-*advanced:
		case <-ctx.Done():
		}
	}
}

// wakeWaiters wakes the callers of awaitEntry.
func (m *machine) wakeWaiters() {
	if advanced := m.advanced.Swap(nil); advanced != nil {
		close(*advanced)
	}
}

// Apply implements raft.FSM.
func (m *machine) Apply(l *raft.Log) any { return m.ApplyBatch([]*raft.Log{l})[0] }

// ApplyBatch implements raft.BatchingFSM. The response to a command is an fsm.Result. Configuration
// changes are ignored.
//
// If the state machine fails, ApplyBatch fails the disk before it returns, and the responses are
// invalid.
func (m *machine) ApplyBatch(logs []*raft.Log) []any {
	responses := make([]any, len(logs))
	if m.disk.err() != nil {
		return responses
	}
	m.disk.commits(logs[len(logs)-1].Index)
	m.recent.add(logs)
	var entries []fsm.LogEntry
	for _, l := range logs {
		m.reached = l.Index
		if l.Type == raft.LogCommand {
			entries = append(entries, fsm.LogEntry{Index: l.Index, Data: l.Data, Term: l.Term})
			m.bytesSinceSnapshot.Add(uint64(len(l.Data)))
		}
	}
	if len(entries) == 0 {
		return responses
	}
	// A long command runs on every member, so it must not trip the disk timeout on all of them.
	if !slices.ContainsFunc(entries, fsm.LogEntry.Long) {
		defer m.watchApply()()
	}
	m.changed.Store(new(time.Now()))
	results := m.state.Apply(entries)
	m.wakeWaiters()
	if err := fatalResult(results); err != nil {
		m.fail(fmt.Errorf("apply commands: %w", err))
		return responses
	}
	for i, l := range logs {
		if l.Type == raft.LogCommand {
			responses[i], results = results[0], results[1:]
		}
	}
	return responses
}

// fail stops the member after the state machine has failed.
func (m *machine) fail(err error) {
	if failure, ofEntry := errors.AsType[*fsm.EntryError](err); ofEntry {
		m.stopAt(failure, err)
		return
	}
	m.disk.fail(m.disk.checkState(err))
}

// maxApplyLimits bounds the time for one batch of commands that makes progress, in multiples of the disk's limit.
const maxApplyLimits = 30

// watchApply fails the disk if the state is stuck, unless done is called first. A slow command is as slow on all members,
// and would stop them all. So the state has more time while it keeps reading records.
func (m *machine) watchApply() (done func()) {
	seen, _ := m.state.Accesses()
	ticks := 0
	advanced := func() bool {
		ticks++
		if ticks%watchTicks != 0 { // the state reports its accesses in batches, so judge only whole limits
			return false
		}

		before := seen
		seen, _ = m.state.Accesses()
		return seen != before && ticks < maxApplyLimits*watchTicks
	}
	return m.disk.watch(advanced, func() error {
		return fmt.Errorf("apply commands: the state takes longer than %v", time.Duration(ticks/watchTicks)*m.disk.limit)
	})
}

// Restore implements raft.FSM. The snapshot comes from the leader, and the log does not have its last
// entry. It must include every command that this member knows to be committed.
func (m *machine) Restore(r io.ReadCloser) error {
	// An open view blocks replacing the state, and Raft would not persist the pending capture until
	// the restore is done.
	if m.capture != nil {
		m.capture.Release()
	}
	last, err := m.lastCommitted()
	if err == nil {
		err = m.state.Restore(r, func(theirs *fsm.State) error {
			if !theirs.Includes(last) {
				return raftguard.Conflict{Entry: last.Index}
			}
			return nil
		})
	}
	if errors.As(err, new(raftguard.Conflict)) {
		return err // raftguard stops the member once it has removed the snapshot
	}
	if err != nil {
		m.disk.fail(m.disk.checkState(err))
		return err
	}
	m.changed.Store(new(time.Now()))
	m.wakeWaiters()
	m.recent.forget()
	m.reached = m.state.Applied()
	m.disk.commits(m.reached)
	return nil
}

// lastCommitted returns the last command known to be committed, without its data. It may not have
// been replayed yet after a restart.
func (m *machine) lastCommitted() (last fsm.LogEntry, err error) {
	if err := m.state.View(func(s *fsm.State) error { last = s.Last(); return nil }); err != nil {
		return last, err
	}
	for i := m.disk.committed.Load(); i > last.Index; i-- {
		var l raft.Log
		if err := m.disk.GetLog(i, &l); err == raft.ErrLogNotFound {
			break
		} else if err != nil {
			return last, err
		}
		if l.Type == raft.LogCommand {
			return fsm.LogEntry{Index: l.Index, Term: l.Term}, nil
		}
	}
	return last, nil
}

// Snapshot implements raft.FSM.
func (m *machine) Snapshot() (raft.FSMSnapshot, error) {
	if err := m.disk.err(); err != nil {
		return nil, err
	}
	// Until the replay after a restart reaches the state's index, Raft would label the snapshot
	// with too low an index.
	if applied := m.state.Applied(); m.reached < applied {
		return nil, fmt.Errorf("replaying: at entry %d, the state is at %d", m.reached, applied)
	}
	c, err := newCapture(m.state)
	if err == nil {
		m.capture = c
		m.bytesSinceSnapshot.Store(0)
	}
	return c, m.disk.checkState(err)
}

// capture is a consistent copy of the state that is streamed on demand.
type capture struct {
	pipe   *io.PipeReader
	copy   *bufio.Reader
	closed chan struct{} // closed when the view has ended
}

func newCapture(state *fsm.FSM) (*capture, error) {
	r, w := io.Pipe()
	c := &capture{pipe: r, copy: bufio.NewReader(r), closed: make(chan struct{})}
	go func() {
		defer close(c.closed)
		_, err := state.WriteTo(w)
		w.CloseWithError(err)
	}()
	// Once the first byte is available the view is open, and excludes later entries.
	if _, err := c.copy.Peek(1); err != nil {
		c.Release()
		return nil, err
	}
	return c, nil
}

// Persist implements raft.FSMSnapshot.
func (c *capture) Persist(sink raft.SnapshotSink) error {
	_, err := io.Copy(sink, c.copy)
	return err
}

// Release implements raft.FSMSnapshot.
func (c *capture) Release() {
	c.pipe.Close()
	<-c.closed
}
