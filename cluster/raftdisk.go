package cluster

import (
	"errors"
	"fmt"
)

// raftDisk is the guard as a raftguard.Disk.
type raftDisk struct{ *guard }

func (d raftDisk) Committed() uint64 { return d.committed.Load() }
func (d raftDisk) Err() error        { return d.err() }
func (d raftDisk) Fail(cause error)  { d.fail(cause) }

func (d raftDisk) Conflict(entry uint64) error { return d.end(forgotten(entry)) }

func (d raftDisk) Compact(first, last uint64) error {
	return d.write("compact the log", func() error { return d.disk.DeleteRange(first, last) })
}

func (d raftDisk) CorruptState(cause error) { d.fail(corruptState{cause}) }

// SnapshotFailed stops the member if its disk has failed. After other errors, such as a full disk, the
// member keeps its log and tries again.
func (d raftDisk) SnapshotFailed(cause error) {
	err := fileError(d.path, cause)
	if errors.As(err, new(*DamageError)) {
		d.fail(fmt.Errorf("write a Raft snapshot: %w", err))
	}
}
