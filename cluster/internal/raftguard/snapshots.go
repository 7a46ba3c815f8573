package raftguard

import (
	"context"
	"errors"
	"fmt"
	"io"
	"sync/atomic"

	"github.com/hashicorp/raft"

	"github.com/localsnap/localsnap/cluster/internal/snapstore"
)

// renewTimeouts times Config.Timeout is the time between two attempts to replace an unreadable snapshot.
const renewTimeouts = 10

// snapshots is the snapshot store as the library sees it.
type snapshots struct {
	*snapstore.Store
	disk       Disk
	unreadable signal

	// accepted is the last entry of the newest snapshot that is durable and part of the member's state.
	accepted atomic.Pointer[position]
}

// openSnapshots finds the newest snapshot.
func openSnapshots(c Config) (*snapshots, error) {
	s := &snapshots{Store: c.Snapshots, disk: c.Disk, unreadable: newSignal()}
	list, err := c.Snapshots.List()
	if err != nil {
		return nil, fmt.Errorf("list snapshots: %w", err)
	}
	s.accept(newestOf(list))
	return s, nil
}

// newestOf returns the last entry of the first snapshot in a list, or zero if the list is empty.
func newestOf(list []*raft.SnapshotMeta) position {
	if len(list) == 0 {
		return position{}
	}
	return position{list[0].Index, list[0].Term}
}

func (s *snapshots) newest() position  { return *s.accepted.Load() }
func (s *snapshots) accept(p position) { s.accepted.Store(&p) }

// reportWrite passes an error of the member's own disk on, and returns it. The library would only log it.
func (s *snapshots) reportWrite(err error) error {
	if err != nil && !errors.Is(err, snapstore.ErrInvalid) {
		s.disk.SnapshotFailed(err)
	}
	return err
}

// A sink is a snapshot that is being written.
type sink struct {
	raft.SnapshotSink
	snapshots *snapshots
	last      position
}

func (s sink) Write(p []byte) (int, error) {
	n, err := s.SnapshotSink.Write(p)
	return n, s.snapshots.reportWrite(err)
}

func (s sink) Close() error { return s.snapshots.reportWrite(s.SnapshotSink.Close()) }

// Create implements raft.SnapshotStore.
func (s *snapshots) Create(version raft.SnapshotVersion, index, term uint64, members raft.Configuration, membersIndex uint64, t raft.Transport) (raft.SnapshotSink, error) {
	created, err := s.Store.Create(version, index, term, members, membersIndex, t)
	if err != nil {
		return nil, s.reportWrite(err)
	}
	return sink{created, s, position{index, term}}, nil
}

// A source is a snapshot that is being read.
type source struct {
	io.ReadCloser
	id   string
	last position
}

// Open implements raft.SnapshotStore.
func (s *snapshots) Open(id string) (*raft.SnapshotMeta, io.ReadCloser, error) {
	meta, r, err := s.Store.Open(id)
	if err != nil {
		s.unreadable.raise()
		return nil, nil, err
	}
	return meta, source{r, id, position{meta.Index, meta.Term}}, nil
}

// List implements raft.SnapshotStore. The newest snapshot must be replaced if it has vanished or its
// description is corrupt, because the log may no longer reach back to an older one.
func (s *snapshots) List() ([]*raft.SnapshotMeta, error) {
	expected := s.newest()
	list, err := s.Store.List()
	if newestOf(list).index < expected.index {
		s.unreadable.raise()
	}
	return list, err
}

// renewSnapshot takes a snapshot in place of an unreadable or rejected one. A follower may be waiting for it,
// and the library would take the next one only after thousands of entries.
func (g *Guards) renewSnapshot() {
	g.log.Error("cluster: the newest Raft snapshot is unreadable or corrupt; taking a new one")
	if err := g.Wait(g.Raft.Snapshot()); err != nil {
		g.log.Error("cluster: cannot take a Raft snapshot", "err", err)
		g.stepDown()
	}
	select {
	case <-g.snapshots.unreadable: // raised for the old snapshot; the next attempt to read raises it again
	default:
	}
	g.sleep(renewTimeouts * g.timeout)
}

// stepDown hands the leadership to another voter, which can send its own snapshot. If none has caught
// up, the follower's next request for a snapshot leads here again.
func (g *Guards) stepDown() {
	var others []raft.Server
	for _, s := range g.Raft.GetConfiguration().Configuration().Servers {
		if s.Suffrage == raft.Voter && s.ID != g.id {
			others = append(others, s)
		}
	}

	ctx, cancel := context.WithTimeout(context.Background(), renewTimeouts*g.timeout)
	defer cancel()
	err := g.Transfer(ctx, others)
	if err != nil && err != raft.ErrNotLeader {
		g.log.Warn("cluster: cannot hand the leadership to a server with an intact snapshot", "err", err)
	}
}
