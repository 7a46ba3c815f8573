package cluster

import (
	"runtime"
	"strings"

	"github.com/hashicorp/raft"
)

// raftDisk is the guard as Raft sees it. After the guard has failed, calls exit their goroutine
// instead of returning, because Raft would either panic or continue as if the write had succeeded.
// The goroutine's deferred cleanup is the same as for a loss of leadership.
type raftDisk struct {
	*guard
	snapshots raft.SnapshotStore
}

// returns returns err, or exits the goroutine if the guard has failed.
func (d raftDisk) returns(err error) error {
	if d.err() != nil {
		runtime.Goexit()
	}
	return err
}

func (d raftDisk) StoreLog(l *raft.Log) error    { return d.returns(d.guard.StoreLog(l)) }
func (d raftDisk) StoreLogs(l []*raft.Log) error { return d.returns(d.guard.StoreLogs(l)) }

// GetLog also supplies the term of a snapshot's last entry to a follower that is matching its log
// against the leader's. Raft looks for that entry only in the log, where it is missing after the
// leader has installed a snapshot. If the following entries came from a failed leader, they could
// not be replaced, and the follower would be stuck until the next snapshot. A leader must not see
// this synthetic entry, because it would replicate it.
func (d raftDisk) GetLog(index uint64, l *raft.Log) error {
	err := d.guard.GetLog(index, l)
	if err == raft.ErrLogNotFound && calledBy("raft.(*Raft).appendEntries") {
		snapshots, _ := d.snapshots.List()
		for _, s := range snapshots {
			if s.Index == index {
				*l = raft.Log{Index: index, Term: s.Term}
				return nil
			}
		}
	}
	return d.returns(err)
}

// calledBy reports whether the name of its caller's caller ends in function.
func calledBy(function string) bool {
	pc := make([]uintptr, 1)
	frame, _ := runtime.CallersFrames(pc[:runtime.Callers(3, pc)]).Next()
	return strings.HasSuffix(frame.Function, function)
}

func (d raftDisk) DeleteRange(first, last uint64) error {
	return d.returns(d.guard.DeleteRange(first, last))
}

func (d raftDisk) Set(key, value []byte) error { return d.returns(d.guard.Set(key, value)) }

func (d raftDisk) SetUint64(key []byte, value uint64) error {
	return d.returns(d.guard.SetUint64(key, value))
}

func (d raftDisk) Get(key []byte) ([]byte, error) {
	value, err := d.guard.Get(key)
	return value, d.returns(err)
}

func (d raftDisk) GetUint64(key []byte) (uint64, error) {
	value, err := d.guard.GetUint64(key)
	return value, d.returns(err)
}

func (d raftDisk) FirstIndex() (uint64, error) {
	index, err := d.guard.FirstIndex()
	return index, d.returns(err)
}

func (d raftDisk) LastIndex() (uint64, error) {
	index, err := d.guard.LastIndex()
	return index, d.returns(err)
}
