package raftguard

import (
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"

	"github.com/hashicorp/raft"
)

// renewTimeouts is the number of election timeouts between two attempts to replace an unreadable snapshot.
const renewTimeouts = 10

// snapshots is the snapshot store as the library sees it.
type snapshots struct {
	raft.SnapshotStore
	dir        string
	unreadable signal

	// accepted is the last entry of the newest snapshot that is durable and part of the member's state.
	accepted atomic.Pointer[position]
}

// openSnapshots removes the files of interrupted snapshots, and finds the newest complete one.
func openSnapshots(c Config) (*snapshots, error) {
	s := &snapshots{SnapshotStore: c.Snapshots, dir: c.SnapshotDir, unreadable: newSignal()}
	files, err := os.ReadDir(s.dir)
	if err != nil {
		return nil, fmt.Errorf("list snapshots: %w", err)
	}
	for _, f := range files {
		if !strings.HasSuffix(f.Name(), ".tmp") {
			continue
		}
		if err := s.remove(f.Name()); err != nil {
			return nil, fmt.Errorf("remove an interrupted snapshot: %w", err)
		}
	}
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

func (s *snapshots) remove(id string) error { return os.RemoveAll(filepath.Join(s.dir, id)) }

// A sink is a snapshot that is being written.
type sink struct {
	raft.SnapshotSink
	last position
}

// Create implements raft.SnapshotStore.
func (s *snapshots) Create(version raft.SnapshotVersion, index, term uint64, members raft.Configuration, membersIndex uint64, t raft.Transport) (raft.SnapshotSink, error) {
	created, err := s.SnapshotStore.Create(version, index, term, members, membersIndex, t)
	if err != nil {
		return nil, err
	}
	return sink{created, position{index, term}}, nil
}

// A source is a snapshot that is being read.
type source struct {
	io.ReadCloser
	id   string
	last position
}

// Open implements raft.SnapshotStore.
func (s *snapshots) Open(id string) (*raft.SnapshotMeta, io.ReadCloser, error) {
	meta, r, err := s.SnapshotStore.Open(id)
	if err != nil {
		s.unreadable.raise()
		return nil, nil, err
	}
	return meta, source{r, id, position{meta.Index, meta.Term}}, nil
}

// List implements raft.SnapshotStore. The library's store omits a snapshot whose description it cannot
// read, and the log may no longer reach back to an older one.
func (s *snapshots) List() ([]*raft.SnapshotMeta, error) {
	expected := s.newest()
	list, err := s.SnapshotStore.List()
	if newestOf(list).index < expected.index {
		s.unreadable.raise()
	}
	return list, err
}

// renewSnapshot takes a snapshot in place of an unreadable one. A follower may be waiting for it, and the
// library would take the next one only after thousands of entries.
func (g *Guards) renewSnapshot() {
	g.log.Error("cluster: cannot read the newest Raft snapshot; taking a new one", "dir", g.snapshots.dir)
	if err := g.Wait(g.Raft.Snapshot()); err != nil {
		g.log.Error("cluster: cannot take a Raft snapshot", "dir", g.snapshots.dir, "err", err)
	}
	select {
	case <-g.snapshots.unreadable: // raised for the old snapshot; the next attempt to read raises it again
	default:
	}
	g.sleep(renewTimeouts * g.timeout)
}
