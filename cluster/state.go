package cluster

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"github.com/hashicorp/raft"

	"github.com/localsnap/localsnap/fsm"
)

// replayBatch is the number of entries that a replay applies in one transaction.
const replayBatch = 64

func statePath(c Config) string { return filepath.Join(c.Dir, "fsm.db") }

// needsRebuild reports whether fsm.Open has failed because the file is corrupt or unreadable. Other
// errors, such as a newer format, a wrong permission or a lack of memory, must leave the file alone.
func needsRebuild(err error) bool { return errors.Is(err, fsm.ErrUnsealed) || isDiskFault(err) }

// openState opens the state, or rebuilds it from the newest snapshot and the log.
func (f *files) openState(c Config, snapshot raft.SnapshotMeta) error {
	state, err := fsm.Open(statePath(c))
	if err == nil {
		f.state = state
		if err := f.reachSnapshot(state, snapshot); err != nil {
			return err
		}
		err = f.replayCommitted(state, snapshot)
	}

	_, statErr := os.Stat(statePath(c))
	exists := statErr == nil // otherwise its creation has failed, and a lost log would go unnoticed
	if !exists || !needsRebuild(err) {
		return err
	}

	c.Log.Warn("rebuilding the state from snapshot and log", "err", err)
	f.closeState()
	f.state, err = fsm.Rebuild(statePath(c), func(state *fsm.FSM) error {
		if err := f.reachSnapshot(state, snapshot); err != nil {
			return err
		}
		return f.replayCommitted(state, snapshot)
	})
	return f.asBug(c, err)
}

// closeState closes the state, if it is open.
func (f *files) closeState() {
	if f.state == nil {
		return
	}
	if err := f.state.Close(); err != nil {
		f.logger.Warn("cluster: cannot save the state; the next start replays the log instead", "err", err)
	}
}

// replayCommitted applies the entries that the log knows to be committed. Raft would wait for a leader first.
// But an outdated state rejects a leader that has rejoined with a new directory since.
func (f *files) replayCommitted(state *fsm.FSM, snapshot raft.SnapshotMeta) error {
	return f.replay(state, max(state.Applied(), snapshot.Index)+1, f.disk.committed.Load())
}

// reachSnapshot replaces a state that is older than the newest snapshot, because Raft resumes after
// that snapshot.
func (f *files) reachSnapshot(state *fsm.FSM, snapshot raft.SnapshotMeta) error {
	if state.Applied() >= snapshot.Index {
		return nil
	}

	_, r, err := f.snapshots.Open(snapshot.ID)
	if err == nil {
		err = errors.Join(state.Restore(r, nil), r.Close())
	}
	if err != nil {
		return fmt.Errorf("restore the newest snapshot: %w", err)
	}
	return nil
}

// replay is apply, but ends early for a restore that must end before an entry.
func (f *files) replay(state *fsm.FSM, first, last uint64) error {
	if f.beforeEntry != 0 {
		last = min(last, f.beforeEntry-1)
	}
	return f.apply(state, first, last)
}

// apply applies the commands among the log entries first to last.
func (f *files) apply(state *fsm.FSM, first, last uint64) error {
	for next := first; next <= last; {
		var batch []fsm.LogEntry
		for ; next <= last && len(batch) < replayBatch; next++ {
			var l raft.Log
			if err := f.disk.GetLog(next, &l); err != nil {
				return fmt.Errorf("read entry %d of the log: %w", next, err)
			}
			if l.Type == raft.LogCommand {
				batch = append(batch, fsm.LogEntry{Index: l.Index, Data: l.Data, Term: l.Term})
			}
		}

		if err := fatalResult(state.Apply(batch)); err != nil {
			return err
		}
	}
	return nil
}

// fatalResult returns the error at which the state machine has stopped during a batch, or nil.
func fatalResult(results []fsm.Result) error {
	if len(results) == 0 {
		return nil
	}
	err := results[len(results)-1].Err
	if refused := errors.As(err, new(*fsm.Error)); refused {
		return nil
	}
	return err
}
