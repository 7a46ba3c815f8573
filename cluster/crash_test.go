package cluster

import (
	"errors"
	"path/filepath"
	"sync/atomic"
	"testing"

	"github.com/hashicorp/raft"

	"github.com/localsnap/localsnap/cluster/internal/raftlog"
)

// crashingDisk fails from its nth write on.
type crashingDisk struct {
	disk
	left *atomic.Int32
}

func (d crashingDisk) StoreLogs(l []*raft.Log) error {
	if d.left.Add(-1) <= 0 {
		return errDisk
	}
	return d.disk.StoreLogs(l)
}

func (d crashingDisk) Set(key, value []byte) error {
	if d.left.Add(-1) <= 0 {
		return errDisk
	}
	return d.disk.Set(key, value)
}

// A new cluster starts although its only member has crashed at any write of its first start.
func TestCrashDuringFirstStart(t *testing.T) {
	virtual(t, func(t *testing.T) {
		for write := int32(1); ; write++ {
			c := newMembers(t, "a")
			config, left := c.config[0], new(atomic.Int32)
			left.Store(write)
			config.disk, config.Listener = func(d disk) disk { return crashingDisk{d, left} }, c.net.listen("a:1")
			n, err := Open(config)
			if err == nil {
				c.node[0] = n
				return
			}
			c.start(0)
			c.put(1, "one")
		}
	})
}

// A member has crashed when a snapshot was durable, and its log still had entries that conflict with it.
func TestStaleLogIsDroppedAtStart(t *testing.T) {
	virtual(t, func(t *testing.T) {
		c := newTrio(t)
		for i := range c.config {
			c.config[i].SnapshotAfter = 4
		}
		c.startAll()
		for i := range uint64(10) {
			c.put(i, "value")
		}
		c.settled()
		c.snapshots()
		list, err := c.node[0].snapshots.List()
		if err != nil {
			t.Fatal(err)
		}
		c.stop(0)
		db, err := raftlog.Open(filepath.Join(c.config[0].Dir, "raft.db"))
		if err != nil {
			t.Fatal(err)
		}
		var stale []*raft.Log
		for index := list[0].Index - 2; index < list[0].Index+50; index++ {
			stale = append(stale, &raft.Log{Index: index, Term: 1, Data: command(index, register(1, "never committed")).Data})
		}
		if err := errors.Join(db.DeleteRange(0, 1000), db.StoreLogs(stale), db.Close()); err != nil {
			t.Fatal(err)
		}

		c.net.sever("a:1", true)
		c.start(0)
		if last := c.node[0].raft.LastIndex(); last != list[0].Index {
			t.Errorf("the member has the entries up to %d, and the snapshot those up to %d", last, list[0].Index)
		}
		c.stop(0)
		if owner, err := ReadOwner(c.config[0].Dir); !owner.Admitted || err != nil {
			t.Errorf("a member with only a snapshot is %+v, %v", owner, err)
		}
		c.net.heal()
		c.start(0)
		c.put(1, "after")
		c.settled()
	})
}
