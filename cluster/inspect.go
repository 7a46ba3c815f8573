package cluster

import (
	"encoding/json"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"slices"

	"github.com/google/uuid"
	raftboltdb "github.com/hashicorp/raft-boltdb/v2"

	"github.com/localsnap/localsnap/cluster/internal/raftlog"
)

// Owner is the member that a directory belongs to. It is zero for an empty directory.
type Owner struct {
	ID       string
	Cluster  uuid.UUID // uuid.Nil if it is not known yet
	Admitted bool      // it is or has been a member, and is not just waiting to join
	Left     bool      `json:",omitempty"` // it was removed from its cluster, and will not start again
}

// Owner returns the owner of this member's directory.
func (n *Node) Owner() Owner {
	return Owner{ID: n.self.ID, Cluster: n.Cluster(), Admitted: n.raft.LastIndex() > 0}
}

// ReadOwner returns the owner of a directory that is not in use. It changes nothing.
func ReadOwner(dir string) (owner Owner, err error) {
	c := Config{Dir: dir}
	info, err := os.Stat(logPath(c))
	if errors.Is(err, fs.ErrNotExist) {
		return owner, nil
	}
	if err == nil && info.Size() == 0 { // the first start was interrupted, or the file was truncated
		return owner, checkNew(c)
	}

	db, err := raftlog.OpenReadOnly(logPath(c))
	if err != nil {
		return owner, fileError(logPath(c), err)
	}
	defer db.Close()
	owner, err = ownerIn(db)
	if errors.Is(err, raftboltdb.ErrKeyNotFound) {
		return owner, checkNew(c)
	}
	if err != nil || owner.Admitted {
		return owner, err
	}
	// The log is empty if a snapshot has replaced it.
	snapshots, err := os.ReadDir(snapshotsPath(c))
	if errors.Is(err, fs.ErrNotExist) {
		return owner, nil
	}
	owner.Admitted = slices.ContainsFunc(snapshots, func(s fs.DirEntry) bool { return filepath.Ext(s.Name()) != ".tmp" })
	return owner, err
}

func ownerIn(db *raftlog.Log) (Owner, error) {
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
	_, notExpelled := db.Get(keyExpelled)
	last, err := db.LastIndex()
	return Owner{ID: ownerID(id), Cluster: kept.Cluster, Admitted: last > 0, Left: notExpelled == nil}, err
}
