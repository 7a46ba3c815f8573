package cluster

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"slices"
	"time"

	"github.com/hashicorp/raft"

	"github.com/localsnap/localsnap/cluster/internal/raftlog"
	"github.com/localsnap/localsnap/cluster/internal/snapstore"
	"github.com/localsnap/localsnap/fsm"
)

// Salvaged describes the result of [Salvage].
type Salvaged struct {
	Stop         string    // why the result has no later entry
	Time         time.Time // when the leader appended the last entry that was taken; zero if none was
	MembersKnown bool      // false if the damage may hide a member, which CheckLost then cannot ask

	members []raft.Server
}

// CheckLost returns an error if a member of the salvaged cluster responds to c.Dial.
func (s Salvaged) CheckLost(c Config) error { return c.withDefaults().checkUnreachable(s.members) }

// Salvage creates a backup file from the directory of a stopped member, whose files may be damaged. The backup has
// the newest intact state, and the entries after it that are proven to be committed (remnants.go). So it
// may lack acknowledged changes. Salvage changes nothing in the directory.
func Salvage(dir, file string) (result Salvaged, err error) {
	source := Config{Dir: dir}
	runs, err := raftlog.Scan(logPath(source))
	if err != nil {
		return result, fmt.Errorf("read %s: %w", logPath(source), err)
	}
	log := collectRemnants(runs)

	state, err := openStateCopy(source, file)
	if err != nil {
		return result, err
	}
	defer func() { err = errors.Join(err, state.Close()) }()
	snapshot, err := reachIntactSnapshot(source, state)
	if err != nil {
		return result, fmt.Errorf("read %s: %w", snapshotsPath(source), err)
	}

	var last fsm.LogEntry
	if err := state.View(func(s *fsm.State) error { last = s.Last(); return nil }); err != nil {
		return result, err
	}
	entries, stop := log.committedAfter(max(last.Index, snapshot.Index), max(last.Term, snapshot.Term))
	if err := applyRemnants(state, entries); err != nil {
		return result, err
	}
	if state.Applied() == 0 {
		return result, fmt.Errorf("%s has no intact metadata, and %s: use another server's directory, or a backup", dir, stop)
	}

	result.Stop = stop
	if len(entries) > 0 {
		result.Time = entries[len(entries)-1].AppendedAt
	}
	result.members, result.MembersKnown = log.members(snapshot)
	return result, nil
}

// openStateCopy opens a copy of a member's state file at a new path. If that file is lost or corrupt, it opens
// the initial state there.
func openStateCopy(source Config, path string) (state *fsm.FSM, err error) {
	err = copyFile(path, statePath(source))
	if err == nil {
		state, err = fsm.Open(path)
	}
	if unusable := needsRebuild(err) || errors.Is(err, os.ErrNotExist); unusable {
		return fsm.Rebuild(path, func(*fsm.FSM) error { return nil })
	}
	return state, err
}

// reachIntactSnapshot replaces a state that is older than a member's newest intact snapshot. It returns that
// snapshot, or a zero one.
func reachIntactSnapshot(source Config, state *fsm.FSM) (raft.SnapshotMeta, error) {
	snapshot, content, err := snapstore.OpenIntact(snapshotsPath(source), fsm.Verify)
	if errors.Is(err, fs.ErrNotExist) {
		return raft.SnapshotMeta{}, nil
	}
	if err != nil {
		return raft.SnapshotMeta{}, err
	}
	defer content.Close()

	if state.Applied() < snapshot.Index {
		err = state.Restore(content, nil)
	}
	return *snapshot, err
}

func applyRemnants(state *fsm.FSM, entries []*remnant) error {
	var commands []fsm.LogEntry
	for _, e := range entries {
		if e.Type == raft.LogCommand {
			commands = append(commands, fsm.LogEntry{Index: e.Index, Data: e.Data, Term: e.Term})
		}
	}

	for batch := range slices.Chunk(commands, replayBatch) {
		if err := fatalResult(state.Apply(batch)); err != nil {
			return err
		}
	}
	return nil
}
