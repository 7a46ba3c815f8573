package raftguard

import (
	"errors"
	"fmt"
	"io"
	"sync/atomic"

	"github.com/hashicorp/raft"

	"github.com/localsnap/localsnap/cluster/internal/snapstore"
)

// Conflict is the error with which a state machine rejects a snapshot that lacks a committed entry.
type Conflict struct{ Entry uint64 }

func (c Conflict) Error() string {
	return fmt.Sprintf("the snapshot lacks the committed log entry %d", c.Entry)
}

var errSuperseded = errors.New("the member has a newer snapshot")

// machine is the state machine as the library sees it. The library calls its methods from one goroutine.
//
// The library takes its own snapshots in another goroutine than the one that installs the leader's. Both
// record their snapshot as the newest, so the older one wins if it ends later. machine orders the two.
type machine struct {
	raft.BatchingFSM
	store     *store
	snapshots *snapshots
	own       *ownSnapshot // the latest, or nil
}

// Snapshot implements raft.FSM.
func (m *machine) Snapshot() (raft.FSMSnapshot, error) {
	captured, err := m.BatchingFSM.Snapshot()
	if err != nil {
		return nil, err
	}
	m.own = &ownSnapshot{FSMSnapshot: captured, snapshots: m.snapshots, released: make(chan struct{})}
	return m.own, nil
}

// Restore implements raft.FSM. The snapshot comes from the leader, and is already durable. The main loop
// waits for Restore, so the log does not change meanwhile.
func (m *machine) Restore(r io.ReadCloser) error {
	if m.own != nil {
		m.own.finish()
		m.own = nil
	}
	received := r.(raft.ReadCloserWrapper).WrappedReadCloser().(source)
	if received.last.index <= m.snapshots.newest().index {
		return errors.Join(errSuperseded, m.snapshots.Remove(received.id))
	}
	err := m.BatchingFSM.Restore(r)
	if conflict, ok := errors.AsType[Conflict](err); ok {
		// Remove the snapshot first, or the next start would replace the state with it.
		return errors.Join(m.snapshots.Remove(received.id), m.store.Conflict(conflict.Entry))
	}
	if err != nil {
		return err
	}
	m.snapshots.accept(received.last)
	return m.store.replaceLog(received.last)
}

// ownSnapshot is a snapshot that the member takes itself.
type ownSnapshot struct {
	raft.FSMSnapshot
	snapshots *snapshots
	claimed   atomic.Bool   // Persist has begun, or finish has canceled it
	released  chan struct{} // closed when the library has recorded the snapshot and compacted the log
}

// finish cancels the snapshot, or waits for it if it is already being written. It cannot wait in both cases,
// because the library needs its main loop before it begins to write.
func (s *ownSnapshot) finish() {
	if s.claimed.Swap(true) {
		<-s.released
	}
}

// Persist implements raft.FSMSnapshot.
func (s *ownSnapshot) Persist(to raft.SnapshotSink) error {
	if s.claimed.Swap(true) {
		return errSuperseded
	}
	if err := s.FSMSnapshot.Persist(to); err != nil {
		return err
	}

	err := to.Close()
	if errors.Is(err, snapstore.ErrInvalid) {
		s.snapshots.disk.CorruptState(err)
	}
	if err != nil {
		return err
	}
	s.snapshots.accept(to.(sink).last)
	return nil
}

// Release implements raft.FSMSnapshot.
func (s *ownSnapshot) Release() {
	s.FSMSnapshot.Release()
	close(s.released)
}
