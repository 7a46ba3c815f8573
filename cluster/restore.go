package cluster

import (
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"time"

	"github.com/localsnap/localsnap/fsm"
	"github.com/localsnap/localsnap/internal/durable"
)

// After a power failure, the operator cannot tell whether a restore had finished, and repeats it. A restored directory
// therefore has a record of the restore that created it. The record identifies the source by its content, because
// a newer backup may have the name of an older one.

// recordFile is the name of the restoreRecord in a member's directory. No member reads it.
const recordFile = "restored.json"

// A Restore is a [Bootstrap] that the operator may repeat.
type Restore struct {
	Member       Config
	Source       string // the backup or the directory that the operator has named
	Chunkservers int    // see [fsm.Revive]

	// Seen is the number of chunkservers that the replaced cluster has seen, or 0. The restore waits for at least that many.
	// The operator does not choose it, so it does not tell a repeat from another restore.
	Seen int

	// BeforeEntry, if not 0, is an entry in the directory's log that fails with a [BugError]. The restore omits that
	// entry and all later ones.
	BeforeEntry uint64
}

// A restoreRecord describes the restore that has created a directory.
type restoreRecord struct {
	restoreInput
	Source string // an absolute path
	Time   time.Time
	RestoredState
}

// A RestoredState describes the metadata in the source of a restore.
type RestoredState struct {
	Format     uint64
	LastChange fsm.LastChange
	Servers    []string `json:",omitempty"` // the API addresses of its nodes with a metadata server
}

// PredatesLiveness reports whether the metadata is older than the liveness records on the drives. Those cannot reveal
// what the cluster has purged before its upgrade.
func (s RestoredState) PredatesLiveness() bool { return s.Format < fsm.LivenessFormat }

// A restoreInput is equal for two restores if one repeats the other.
type restoreInput struct {
	Server       Server
	Chunkservers int
	BeforeEntry  uint64 `json:",omitempty"`
	Checksum     string // see sourceChecksum
}

// Run creates the member's directory. from is r.Source, or the backup that [Salvage] has made of it.
func (r Restore) Run(from string) error {
	return r.bootstrap(from, fsm.Revive{Time: uint64(time.Now().UnixMicro()), Chunkservers: max(r.Chunkservers, r.Seen)})
}

// Finished returns the time at which this restore has completed the member's directory, or the zero time if the directory
// has no complete restore. It fails if another restore has completed it. It changes nothing, so the member may be running.
func (r Restore) Finished() (time.Time, error) {
	record, err := readRestoreRecord(r.Member)
	if err != nil {
		return time.Time{}, nil // Run rejects the directory unless it is empty
	}

	repeated := record.Checksum != "" && record.restoreInput == r.input()
	if !repeated {
		return time.Time{}, fmt.Errorf("%s is not empty: it has a complete restore of %s, but the source's content or the flags differ now: "+
			"to restore again, move its content elsewhere, or choose another directory", r.Member.Dir, record.Source)
	}
	return record.Time, nil
}

// Repeats reports whether this restore has created the member's directory. Without a Source, it continues from that
// directory, and so repeats any restore whose flags it does not change. It changes nothing, so the member may be running.
func (r Restore) Repeats() bool {
	if r.Source != "" {
		finished, _ := r.Finished() // it fails for another restore
		return !finished.IsZero()
	}

	record, err := readRestoreRecord(r.Member)
	sameCount := r.Chunkservers == 0 || r.Chunkservers == record.Chunkservers
	sameEnd := r.BeforeEntry == 0 || r.BeforeEntry == record.BeforeEntry
	return err == nil && sameCount && sameEnd
}

// AwaitsAcceptance reports whether the directory of the stopped member has an intact restore that is not accepted, and
// that no other member has joined. That member only needs to be started.
func (r Restore) AwaitsAcceptance() (awaits bool) {
	c := r.Member.withDefaults()
	f, err := openFiles(c)
	if err != nil {
		return false
	}
	defer f.Close()

	if members, err := f.members(c); err != nil || len(members) != 1 {
		return false
	}
	err = f.state.View(func(s *fsm.State) error {
		awaits = s.Unaccepted()
		return nil
	})
	return awaits && err == nil
}

// Restored describes the source of a finished restore.
func (r Restore) Restored() (RestoredState, error) {
	record, err := readRestoreRecord(r.Member)
	return record.RestoredState, err
}

func (r Restore) input() restoreInput {
	self, _ := find(r.Member.Servers, r.Member.ID)
	return restoreInput{Server: self, Chunkservers: r.Chunkservers, BeforeEntry: r.BeforeEntry, Checksum: sourceChecksum(r.Source)}
}

// writeRecord stores the record in dir. The restore must have closed its source, because opening a member's
// directory can change its files.
func (r Restore) writeRecord(dir string, source RestoredState) error {
	data, err := json.Marshal(restoreRecord{restoreInput: r.input(), Source: absolute(r.Source), Time: time.Now(), RestoredState: source})
	if err != nil {
		return err
	}
	return durable.WriteFile(filepath.Join(dir, recordFile), data)
}

// readRestoreRecord fails unless a restore has reached its commit point in a member's directory.
func readRestoreRecord(c Config) (record restoreRecord, err error) {
	if _, err := os.Stat(logPath(c)); err != nil {
		return record, err
	}
	data, err := os.ReadFile(filepath.Join(c.Dir, recordFile))
	if err != nil {
		return record, err
	}
	err = json.Unmarshal(data, &record)
	return record, err
}

// sourceChecksum returns a checksum of a backup, or of the metadata in a member's directory. It returns "" for a
// source that cannot be read twice, such as a pipe.
func sourceChecksum(source string) string {
	info, err := os.Stat(source)
	var paths []string
	switch {
	case err != nil:
		return ""
	case info.Mode().IsRegular():
		paths = []string{source}
	case info.IsDir():
		c := Config{Dir: source}
		snapshots, _ := fs.Glob(os.DirFS(snapshotsPath(c)), "*/*") // fails only for an invalid pattern
		paths = []string{logPath(c), journalPath(c), statePath(c)}
		for _, name := range snapshots {
			paths = append(paths, filepath.Join(snapshotsPath(c), name))
		}
	default:
		return ""
	}

	sum := sha256.New()
	for _, path := range paths {
		// A directory that is salvaged has missing or unreadable files. The rest identifies it.
		if file, err := os.Open(path); err == nil {
			_, _ = io.Copy(sum, file)
			file.Close()
		}
	}
	return hex.EncodeToString(sum.Sum(nil))
}
