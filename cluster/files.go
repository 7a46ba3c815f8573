package cluster

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"

	"github.com/google/uuid"
	"github.com/hashicorp/raft"
	raftboltdb "github.com/hashicorp/raft-boltdb/v2"

	"github.com/localsnap/localsnap/cluster/internal/raftguard"
	"github.com/localsnap/localsnap/cluster/internal/raftlog"
	"github.com/localsnap/localsnap/cluster/internal/snapstore"
	"github.com/localsnap/localsnap/fsm"
	"github.com/localsnap/localsnap/internal/durable"
)

// files holds the open files of a member's directory.
type files struct {
	disk      *guard // raft.db and its journal
	snapshots *snapstore.Store
	state     *fsm.FSM // fsm.db
	room      copyRoom
	logger    *slog.Logger

	directory uuid.UUID // permanent ID of the directory
	kept      roster    // the persisted roster at the time of opening

	beforeEntry  uint64 // see Config
	lastAtStart  uint64 // the index of the last entry at the time of opening
	bootstrapped bool   // whether openFiles created the log of a new cluster
}

// openFiles opens a member's directory, creating it if necessary.
func openFiles(c Config) (_ *files, err error) {
	if err := durable.MkdirAll(c.Dir, 0o700); err != nil {
		return nil, fileError(c.Dir, err)
	}
	if err := cmp.Or(checkNoReplacement(c.Dir), checkRestoreComplete(c.Dir)); err != nil {
		return nil, fileError(c.Dir, err)
	}

	db, err := raftlog.Open(logPath(c))
	if err != nil {
		return nil, fmt.Errorf("open the log: %w", fileError(logPath(c), err))
	}
	if bad := db.BadCopies(); bad > 0 {
		c.Log.Warn("cluster: the log's journal was damaged, but its second copy has replaced what was lost: check the disk", "file", journalPath(c), "places", bad)
	}

	f := &files{disk: newGuard(c.disk(db), logPath(c), c.DiskTimeout), room: newCopyRoom(), logger: c.Log, beforeEntry: c.beforeEntry}
	defer func() {
		if err != nil {
			err = errors.Join(err, f.Close())
		}
	}()

	if err := f.checkOwner(c); err != nil {
		return nil, err
	}
	if f.snapshots, err = openSnapshots(c, f.room); err != nil {
		return nil, fileError(snapshotsPath(c), err)
	}
	return f, f.reconcile(c)
}

func openSnapshots(c Config, room copyRoom) (*snapstore.Store, error) {
	return snapstore.Open(snapshotsPath(c), room.verify)
}

func snapshotsPath(c Config) string { return filepath.Join(c.Dir, "snapshots") }
func logPath(c Config) string       { return filepath.Join(c.Dir, "raft.db") }
func journalPath(c Config) string   { return raftlog.JournalPath(logPath(c)) }

// Close closes the files that are open. The log is last, because its lock protects the others.
func (f *files) Close() error {
	f.closeState()
	return f.disk.Close()
}

// Keys in raft.db other than the log, the term and the vote.
var (
	keyMember    = []byte("localsnap member")    // the server's id; see ownerSuffix
	keyDirectory = []byte("localsnap directory") // see files.directory
	keyRoster    = []byte("localsnap roster")    // JSON of a roster
	keyExpelled  = []byte("localsnap expelled")  // present if the member was removed
	keyEnded     = []byte("localsnap ended")     // the fatal error, if an operator must inspect the directory
	keyMarked    = []byte("localsnap marked")    // see guard.marked
	keyTested    = []byte("localsnap tested")    // never read; see Node.testDisk

	keyFailedEntry  = []byte("localsnap failed entry")  // the index of the last entry whose command has panicked; see bug.go
	keyNeverApplied = []byte("localsnap never applied") // the same, if this member has certainly never applied that entry
)

// checkOwner verifies that the directory belongs to this member and that the member was not
// removed. It rejects a state or a journal without a log, because the votes were lost with the log.
func (f *files) checkOwner(c Config) error {
	if _, err := f.disk.Get(keyExpelled); err == nil {
		return ErrExpelled
	}
	owner, err := f.getOrInit(keyMember, func() ([]byte, error) {
		return []byte(c.ID), checkNew(c)
	})
	if err != nil {
		return err
	}
	if id := ownerID(owner); id != c.ID {
		return fmt.Errorf("the directory belongs to server %s", id)
	}
	name, err := f.getOrInit(keyDirectory, func() ([]byte, error) { return uuid.New().MarshalBinary() })
	if err != nil {
		return err
	}
	return f.directory.UnmarshalBinary(name)
}

// getOrInit returns the value of a key, first storing the result of first if the key is missing.
func (f *files) getOrInit(key []byte, first func() ([]byte, error)) ([]byte, error) {
	value, err := f.disk.Get(key)
	if !errors.Is(err, raftboltdb.ErrKeyNotFound) {
		return value, err
	}
	if value, err = first(); err != nil {
		return nil, err
	}
	return value, f.disk.Set(key, value)
}

// checkNew returns an error unless a directory whose log has no owner is new.
func checkNew(c Config) error {
	for _, path := range []string{statePath(c), journalPath(c)} {
		_, err := os.Stat(path)
		if err == nil {
			return &DamageError{Path: logPath(c), Err: fmt.Errorf("%s: %w", logPath(c), errLogLost)}
		}
		if !errors.Is(err, os.ErrNotExist) {
			return fileError(path, err)
		}
	}
	return nil
}

var errLogLost = errors.New("the directory has a state but no log: the log has been lost, and with it this server's votes")

// reconcile verifies that the log, snapshots and state are consistent, and initializes a new
// directory.
func (f *files) reconcile(c Config) error {
	snapshots, err := f.snapshots.List()
	if err != nil {
		return fmt.Errorf("list snapshots: %w", fileError(snapshotsPath(c), err))
	}
	var snapshot raft.SnapshotMeta // zero: none
	if len(snapshots) > 0 {
		snapshot = *snapshots[0]
	}
	if err := f.disk.review(snapshot.Index); err != nil {
		return err
	}
	first, err := f.disk.FirstIndex() // 0: the log is empty
	if err != nil {
		return fmt.Errorf("read the log: %w", err)
	}
	last, err := f.disk.LastIndex()
	if err != nil {
		return fmt.Errorf("read the log: %w", err)
	}
	if first > snapshot.Index+1 {
		lost := fmt.Errorf("the log begins at entry %d, but the newest snapshot is of entry %d: one has been lost from %s", first, snapshot.Index, snapshotsPath(c))
		return &DamageError{Path: snapshotsPath(c), Err: lost}
	}

	f.lastAtStart = max(last, snapshot.Index)
	if err := f.recallFailedEntry(); err != nil {
		return err
	}
	if err := f.openState(c, snapshot); err != nil {
		return fileError(statePath(c), err)
	}
	if err := f.forgetNeverApplied(); err != nil {
		return err
	}
	if applied, end := f.state.Applied(), max(last, snapshot.Index); applied > end {
		lost := fmt.Errorf("the state is at entry %d, but the log ends at %d: %s has been lost or replaced", applied, end, logPath(c))
		return &DamageError{Path: logPath(c), Err: lost}
	}

	f.disk.commits(f.state.Applied())
	if err := raftguard.DropStaleLog(raftDisk{f.disk}, snapshot); err != nil {
		return fmt.Errorf("compare the log with the newest snapshot: %w", err)
	}
	return f.begin(c, last == 0 && len(snapshots) == 0)
}

// begin loads the roster. If the member has no entries and has not chosen a cluster to join, begin
// bootstraps the log of a new cluster or records the cluster to join.
func (f *files) begin(c Config, empty bool) error {
	data, err := f.disk.Get(keyRoster)
	if err == nil {
		err = json.Unmarshal(data, &f.kept)
	} else if errors.Is(err, raftboltdb.ErrKeyNotFound) {
		err = nil
	}
	if err != nil || f.kept.Cluster != uuid.Nil || !empty {
		return err
	}
	if c.Join == nil {
		f.bootstrapped = true
		return raftguard.Bootstrap(raftDisk{f.disk}, c.membership())
	}
	if f.kept.Cluster, err = c.Join(); err != nil {
		return fmt.Errorf("find the cluster to join: %w", err)
	}
	return f.saveRoster(f.kept)
}

func (f *files) saveRoster(r roster) error {
	data, err := json.Marshal(r)
	if err != nil {
		return err
	}
	return f.disk.Set(keyRoster, data)
}
