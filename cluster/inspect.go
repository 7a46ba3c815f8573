package cluster

import (
	"encoding/json"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/google/uuid"
	raftboltdb "github.com/hashicorp/raft-boltdb/v2"
	"go.etcd.io/bbolt"

	"github.com/localsnap/localsnap/chunkserver/bolt"
)

// Owner is the member that a directory belongs to. It is zero for an empty directory.
type Owner struct {
	ID       string
	Cluster  uuid.UUID // uuid.Nil if it is not known yet
	Admitted bool      // it is or has been a member, and is not just waiting to join
}

// Owner returns the owner of this member's directory.
func (n *Node) Owner() Owner {
	return Owner{ID: n.self.ID, Cluster: n.Cluster(), Admitted: n.raft.LastIndex() > 0}
}

// ReadOwner returns the owner of a directory that is not in use. It changes nothing.
func ReadOwner(dir string) (owner Owner, err error) {
	path := filepath.Join(dir, "raft.db")
	if _, err := os.Stat(path); errors.Is(err, fs.ErrNotExist) {
		return owner, nil
	}
	if err := bolt.Check(path); err != nil {
		return owner, err
	}
	err = bolt.Try(path, func() error {
		db, err := raftboltdb.New(raftboltdb.Options{Path: path, BoltOptions: &bbolt.Options{Timeout: time.Second, ReadOnly: true}})
		if err != nil {
			return err
		}
		defer db.Close()
		owner, err = ownerIn(db)
		return err
	})
	if err != nil || owner.Admitted {
		return owner, err
	}
	// The log is empty if a snapshot has replaced it.
	snapshots, err := os.ReadDir(snapshotsPath(Config{Dir: dir}))
	if errors.Is(err, fs.ErrNotExist) {
		return owner, nil
	}
	owner.Admitted = slices.ContainsFunc(snapshots, func(s fs.DirEntry) bool { return filepath.Ext(s.Name()) != ".tmp" })
	return owner, err
}

func ownerIn(db *raftboltdb.BoltStore) (Owner, error) {
	id, err := db.Get(keyMember)
	if err != nil {
		return Owner{}, err
	}
	var kept roster
	if data, err := db.Get(keyRoster); err == nil {
		if err := json.Unmarshal(data, &kept); err != nil {
			return Owner{}, err
		}
	}
	last, err := db.LastIndex()
	return Owner{ID: string(id), Cluster: kept.Cluster, Admitted: last > 0}, err
}
