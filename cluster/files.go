package cluster

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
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
)

// files is what a member keeps in its directory.
type files struct {
	disk      *guard // raft.db
	snapshots raft.SnapshotStore
	state     *fsm.FSM // fsm.db

	directory uuid.UUID // names the directory for good
	kept      roster    // as it was when the files were opened

	bootstrapped bool // whether openFiles created the log of a new cluster
}

// openFiles opens the directory of a member, or makes it.
func openFiles(c Config) (_ *files, err error) {
	if err := durable.MkdirAll(c.Dir, 0o700); err != nil {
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
	if err := f.claim(c); err != nil {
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

// openSnapshots opens the snapshots, of which so many are retained, or makes the place for them.
func openSnapshots(c Config, retain int) (raft.SnapshotStore, error) {
	// Raft would make it as open to others as this process was started.
	dir := filepath.Join(c.Dir, "snapshots")
	if err := durable.MkdirAll(dir, 0o700); err != nil {
		return nil, err
	}
	store, err := raft.NewFileSnapshotStoreWithLogger(c.Dir, retain, raftLog(c.Log))
	if err != nil {
		return nil, fmt.Errorf("open snapshots: %w", err)
	}
	return snapshots{store, dir, c.Log}, nil
}

// snapshots are Raft's files of them, which it can discard.
type snapshots struct {
	raft.SnapshotStore
	dir string
	log *slog.Logger
}

// openSnapshot is a snapshot that is read.
type openSnapshot struct {
	io.ReadCloser
	path string
}

func (s snapshots) Open(id string) (*raft.SnapshotMeta, io.ReadCloser, error) {
	path := filepath.Join(s.dir, id)
	meta, r, err := s.SnapshotStore.Open(id)
	if err != nil {
		err = fmt.Errorf("%s: %w: %w", path, chunk.ErrDamaged, err)
		s.log.Error("cluster: a snapshot can't be read, until there is another one", "error", err)
		return nil, nil, err
	}
	return meta, openSnapshot{r, path}, nil
}

// discard deletes a snapshot that Raft has given us to read: it would count from the next
// start on.
func discard(r io.ReadCloser) error {
	if given, ok := r.(raft.ReadCloserWrapper); ok {
		r = given.WrappedReadCloser()
	}
	return os.RemoveAll(r.(openSnapshot).path)
}

func openLog(path string) (db *raftboltdb.BoltStore, err error) {
	if err := bolt.Check(path); err != nil {
		return nil, err
	}
	err = bolt.Try(path, func() (err error) {
		db, err = raftboltdb.New(raftboltdb.Options{
			Path: path,
			BoltOptions: &bbolt.Options{
				Timeout:        time.Second, // for another process to let go of it
				NoFreelistSync: true,
				FreelistType:   bbolt.FreelistMapType,
			},
		})
		return err
	})
	return db, err
}

// openState opens the state. After a crash, or if it was damaged, it begins
// empty: reconcile and Raft bring it up to date, from the newest snapshot and
// the log.
func openState(c Config) (*fsm.FSM, error) {
	path := statePath(c)
	state, err := fsm.Open(path)
	if !errors.Is(err, fsm.ErrUnsealed) {
		return state, err
	}
	c.Log.Warn("making the state anew from snapshot and log", "because", err)
	if err := os.Remove(path); err != nil {
		return nil, err
	}
	return fsm.Open(path)
}

func statePath(c Config) string { return filepath.Join(c.Dir, "fsm.db") }

// Close closes what is open.
func (f *files) Close() error {
	var err error
	if f.state != nil {
		err = f.state.Close()
	}
	return errors.Join(err, f.disk.Close())
}

// What raft.db holds besides the log, the term and the vote.
var (
	keyMember    = []byte("localsnap member")    // the server's id
	keyDirectory = []byte("localsnap directory") // see files.directory
	keyRoster    = []byte("localsnap roster")    // JSON of a roster
	keyExpelled  = []byte("localsnap expelled")  // is there when the cluster goes on without the member
	keyEnded     = []byte("localsnap ended")     // why the member has given up for good, if its directory has to be looked at
	keyMarked    = []byte("localsnap marked")    // see guard.marked
)

// claim makes sure that the directory is this member's, and that the cluster has not
// gone on without it. A state without a log is refused: the votes are lost with it.
func (f *files) claim(c Config) error {
	if _, err := f.disk.Get(keyExpelled); err == nil {
		return ErrExpelled
	}
	owner, err := f.keep(keyMember, func() ([]byte, error) {
		if _, err := os.Stat(statePath(c)); !errors.Is(err, os.ErrNotExist) {
			return nil, errors.Join(err, errLogLost)
		}
		return []byte(c.ID), nil
	})
	if err != nil {
		return err
	}
	if string(owner) != c.ID {
		return fmt.Errorf("the directory is that of server %s", owner)
	}
	name, err := f.keep(keyDirectory, func() ([]byte, error) { return uuid.New().MarshalBinary() })
	if err != nil {
		return err
	}
	return f.directory.UnmarshalBinary(name)
}

// keep returns the value of a key. If there is none, it first sets what first returns.
func (f *files) keep(key []byte, first func() ([]byte, error)) ([]byte, error) {
	value, err := f.disk.Get(key)
	if !errors.Is(err, raftboltdb.ErrKeyNotFound) {
		return value, err
	}
	if value, err = first(); err != nil {
		return nil, err
	}
	return value, f.disk.Set(key, value)
}

// What to do about a damaged file.
const (
	logDamaged   = "keep this directory, and let this server join with an empty one, after localsnap cluster remove-dead"
	stateDamaged = "start this server again: it makes the file anew"
)

// advise adds to an error what to do about it.
func advise(err error, damaged string) error {
	switch {
	case errors.Is(err, chunk.ErrDamaged):
		return fmt.Errorf("%w; %s", err, damaged)
	case err != nil && strings.Contains(err.Error(), unix.ENOSPC.Error()): // of some errors bbolt keeps only the words
		return fmt.Errorf("%w; make room there, and start this server again", err)
	}
	return err
}

var errLogLost = errors.New("there is a state but no log: it has been lost, and with it what this server has voted")

// reconcile makes sure that log, snapshots and state fit together, and begins
// them if they are new.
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
		if err := f.restore(snapshot.ID); err != nil {
			return fmt.Errorf("restore the newest snapshot: %w", advise(err, logDamaged))
		}
	}
	f.disk.commits(f.state.Applied())
	return f.begin(c)
}

// restore replaces the state by a snapshot. Raft begins after its newest snapshot, so the
// state must be there. Without restore Raft would find an older state, or none, if the server
// had stopped between receiving the snapshot and installing it, or if fsm.db had been lost.
func (f *files) restore(snapshot string) error {
	_, r, err := f.snapshots.Open(snapshot)
	if err != nil {
		return err
	}
	return errors.Join(f.state.Restore(r, nil), r.Close())
}

// begin begins the log of a new cluster, or notes which one is to be joined,
// unless either has been done.
func (f *files) begin(c Config) error {
	data, err := f.disk.Get(keyRoster)
	if err == nil {
		err = json.Unmarshal(data, &f.kept)
	} else if errors.Is(err, raftboltdb.ErrKeyNotFound) {
		err = nil
	}
	if err != nil || f.kept.Cluster != uuid.Nil {
		return err
	}
	begun, err := raft.HasExistingState(f.disk, f.disk, f.snapshots)
	if begun || err != nil {
		return err
	}
	if c.Join == nil {
		f.bootstrapped = true
		return raft.BootstrapCluster(c.raft(nil), f.disk, f.disk, f.snapshots, nil, c.membership())
	}
	if f.kept.Cluster, err = c.Join(); err != nil {
		return fmt.Errorf("find the cluster to join: %w", err)
	}
	return f.keepRoster(f.kept)
}

func (f *files) keepRoster(r roster) error {
	data, err := json.Marshal(r)
	if err != nil {
		return err
	}
	return f.disk.Set(keyRoster, data)
}
