package cluster

import (
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/google/uuid"
	"github.com/hashicorp/raft"
	raftboltdb "github.com/hashicorp/raft-boltdb/v2"
	"github.com/localsnap/localsnap/fsm"
	"go.etcd.io/bbolt"
	bbolterrors "go.etcd.io/bbolt/errors"
	"golang.org/x/sys/unix"

	"github.com/localsnap/localsnap/chunkserver/bolt"
	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/cluster/durable"
	"github.com/localsnap/localsnap/cluster/internal/raftguard"
)

// files holds the open files of a member's directory.
type files struct {
	disk      *guard // raft.db
	snapshots *raft.FileSnapshotStore
	state     *fsm.FSM // fsm.db

	directory uuid.UUID // permanent ID of the directory
	kept      roster    // the persisted roster at the time of opening

	bootstrapped bool // whether openFiles created the log of a new cluster
}

// openFiles opens a member's directory, creating it if necessary.
func openFiles(c Config) (_ *files, err error) {
	if err := durable.MkdirAll(c.Dir, 0o700); err != nil {
		return nil, err
	}
	if err := checkRestoreComplete(c.Dir); err != nil {
		return nil, err
	}
	path := filepath.Join(c.Dir, "raft.db")
	db, err := openLog(path)
	if errors.Is(err, bbolterrors.ErrTimeout) {
		return nil, errors.New("another process has it open")
	} else if err != nil {
		return nil, fmt.Errorf("open the log: %w", advise(err, logDamaged))
	}
	f := &files{disk: newGuard(c.disk(db), path, c.DiskTimeout)}
	defer func() {
		if err != nil {
			err = errors.Join(err, f.Close())
		}
	}()
	if err := f.checkOwner(c); err != nil {
		return nil, err
	}
	if f.snapshots, err = openSnapshots(c, 2); err != nil {
		return nil, err
	}
	if f.state, err = openState(c); err != nil {
		return nil, err
	}
	return f, f.reconcile(c)
}

// openSnapshots opens or creates a snapshot store that retains the given number of snapshots.
func openSnapshots(c Config, retain int) (*raft.FileSnapshotStore, error) {
	// Create the directory first, because Raft would make it readable by others.
	if err := durable.MkdirAll(snapshotsPath(c), 0o700); err != nil {
		return nil, err
	}
	store, err := raft.NewFileSnapshotStoreWithLogger(c.Dir, retain, raftLog(c.Log))
	if err != nil {
		return nil, fmt.Errorf("open snapshots: %w", err)
	}
	return store, nil
}

func snapshotsPath(c Config) string { return filepath.Join(c.Dir, "snapshots") }

func openLog(path string) (db *raftboltdb.BoltStore, err error) {
	if err := bolt.Check(path); err != nil {
		return nil, err
	}
	err = bolt.Try(path, func() (err error) {
		db, err = raftboltdb.New(raftboltdb.Options{
			Path: path,
			BoltOptions: &bbolt.Options{
				Timeout:        time.Second, // wait for another process's lock
				NoFreelistSync: true,
				FreelistType:   bbolt.FreelistMapType,
			},
		})
		return err
	})
	return db, err
}

// openState opens the state. After a crash or corruption it starts empty, and reconcile and Raft
// rebuild it from the newest snapshot and the log.
func openState(c Config) (*fsm.FSM, error) {
	path := statePath(c)
	state, err := fsm.Open(path)
	if !errors.Is(err, fsm.ErrUnsealed) {
		return state, err
	}
	c.Log.Warn("rebuilding the state from snapshot and log", "err", err)
	if err := os.Remove(path); err != nil {
		return nil, err
	}
	return fsm.Open(path)
}

func statePath(c Config) string { return filepath.Join(c.Dir, "fsm.db") }

// Close closes the files that are open.
func (f *files) Close() error {
	var err error
	if f.state != nil {
		err = f.state.Close()
	}
	return errors.Join(err, f.disk.Close())
}

// Keys in raft.db other than the log, the term and the vote.
var (
	keyMember    = []byte("localsnap member")    // the server's id
	keyDirectory = []byte("localsnap directory") // see files.directory
	keyRoster    = []byte("localsnap roster")    // JSON of a roster
	keyExpelled  = []byte("localsnap expelled")  // present if the member was removed
	keyEnded     = []byte("localsnap ended")     // the fatal error, if an operator must inspect the directory
	keyMarked    = []byte("localsnap marked")    // see guard.marked
)

// checkOwner verifies that the directory belongs to this member and that the member was not
// removed. It rejects a state without a log, because the votes were lost with the log.
func (f *files) checkOwner(c Config) error {
	if _, err := f.disk.Get(keyExpelled); err == nil {
		return ErrExpelled
	}
	owner, err := f.getOrInit(keyMember, func() ([]byte, error) {
		if _, err := os.Stat(statePath(c)); !errors.Is(err, os.ErrNotExist) {
			return nil, errors.Join(err, errLogLost)
		}
		return []byte(c.ID), nil
	})
	if err != nil {
		return err
	}
	if string(owner) != c.ID {
		return fmt.Errorf("the directory belongs to server %s", owner)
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

// Advice for corrupt files.
const (
	logDamaged   = "preserve this directory, run localsnap cluster remove-dead, and rejoin this server with an empty directory"
	stateDamaged = "restart this server to rebuild the file"
)

// advise appends the next step to a corruption or disk-full error.
func advise(err error, damaged string) error {
	switch {
	case errors.Is(err, chunk.ErrDamaged):
		return fmt.Errorf("%w; %s", err, damaged)
	case err != nil && strings.Contains(err.Error(), unix.ENOSPC.Error()): // bbolt does not wrap some errors
		return fmt.Errorf("%w; free some disk space and restart this server", err)
	}
	return err
}

var errLogLost = errors.New("the directory has a state but no log: the log has been lost, and with it this server's votes")

// reconcile verifies that the log, snapshots and state are consistent, and initializes a new
// directory.
func (f *files) reconcile(c Config) error {
	snapshots, err := f.snapshots.List()
	if err != nil {
		return fmt.Errorf("list snapshots: %w", err)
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
		return fmt.Errorf("the log begins at entry %d, but the newest snapshot is of entry %d: one has been lost", first, snapshot.Index)
	}
	if applied := f.state.Applied(); applied > max(last, snapshot.Index) {
		return fmt.Errorf("the state is at entry %d, but the log ends at %d: it has been lost or replaced", applied, max(last, snapshot.Index))
	}
	if f.state.Applied() < snapshot.Index {
		if err := f.restore(c, snapshot.ID); err != nil {
			return fmt.Errorf("restore the newest snapshot: %w", advise(err, logDamaged))
		}
	}
	f.disk.commits(f.state.Applied())
	if err := raftguard.DropStaleLog(raftDisk{f.disk}, snapshot); err != nil {
		return fmt.Errorf("compare the log with the newest snapshot: %w", err)
	}
	return f.begin(c, last == 0 && len(snapshots) == 0)
}

// restore replaces the state with a snapshot. Raft resumes after its newest snapshot, so the state
// must have reached it. The state can be older or missing if the server stopped between receiving
// and installing the snapshot, or if fsm.db was lost.
func (f *files) restore(c Config, snapshot string) error {
	_, r, err := f.snapshots.Open(snapshot)
	if err != nil {
		return fmt.Errorf("%s: %w: %w", filepath.Join(snapshotsPath(c), snapshot), chunk.ErrDamaged, err)
	}
	return errors.Join(f.state.Restore(r, nil), r.Close())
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
