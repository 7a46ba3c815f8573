// Package leadertest gives the tests of the API's packages real metadata without Raft. A test embeds it in its fake of
// the leader, and adds the heartbeats and measurements that it needs.
package leadertest

import (
	"context"
	"path/filepath"
	"sync"
	"testing"
	"time"

	"github.com/google/uuid"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/fsm"
)

// ClusterID is the ID of each cluster from [New].
const ClusterID = "26ffe85b-55e8-46c4-8823-0104fcf9b362"

// Epoch is when those clusters are created.
var Epoch = time.UnixMicro(1_700_000_000_000_000)

// Metadata applies each command at once.
type Metadata struct {
	Idle
	FSM *fsm.FSM

	mu sync.Mutex // serializes the commands
}

// New returns the metadata of an empty cluster, and checks its consistency when the test ends.
func New(t testing.TB) *Metadata {
	t.Helper()
	return NewOfFormat(t, fsm.Format, func(*fsm.Settings) {})
}

// NewOfFormat is like New, with a metadata format and a function that changes the default settings.
func NewOfFormat(t testing.TB, format uint64, change func(*fsm.Settings)) *Metadata {
	t.Helper()
	f, err := fsm.Open(filepath.Join(t.TempDir(), "fsm.db"))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := f.Check(); err != nil {
			t.Errorf("Check: %v", err)
		}
		if err := f.Close(); err != nil {
			t.Errorf("Close: %v", err)
		}
	})

	m := &Metadata{FSM: f}
	settings := fsm.DefaultSettings(uuid.MustParse(ClusterID))
	change(&settings)
	m.Must(t, fsm.InitCluster{Time: uint64(Epoch.UnixMicro()), Settings: settings})
	m.Must(t, fsm.Upgrade{Format: format})
	return m
}

// Do applies a command.
func (m *Metadata) Do(_ context.Context, c fsm.Command) (any, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	r := m.FSM.Apply([]fsm.LogEntry{{Index: m.FSM.Applied() + 1, Data: fsm.Encode(c, fsm.Format)}})[0]
	return r.Value, r.Err
}

// Read calls fn with the state.
func (m *Metadata) Read(_ context.Context, fn func(*fsm.State) error) error { return m.FSM.View(fn) }

// ReadLocal calls fn with the state.
func (m *Metadata) ReadLocal(fn func(*fsm.State) error) error { return m.FSM.View(fn) }

// Peek calls fn with the state.
func (m *Metadata) Peek(fn func(*fsm.State) error) error { return m.FSM.View(fn) }

// Must applies a command, and fails the test if the state refuses it.
func (m *Metadata) Must(t testing.TB, c fsm.Command) any {
	t.Helper()
	value, err := m.Do(t.Context(), c)
	if err != nil {
		t.Fatalf("%#v: %v", c, err)
	}
	return value
}

// Volume returns the volume at a path, which must exist.
func (m *Metadata) Volume(t testing.TB, path string) (v fsm.Volume) {
	t.Helper()
	err := m.FSM.View(func(s *fsm.State) (err error) {
		v, err = s.Volume(fsm.Root, path)
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	return v
}

// AddPools registers chunkserver 1, and creates the default pool and the named ones. Each has one copyset, whose only
// replica is on that chunkserver. The named pools need no further replica.
func (m *Metadata) AddPools(t testing.TB, names ...string) {
	t.Helper()
	cs := m.Must(t, fsm.RegisterChunkserver{Store: uuid.New(), Address: "test", Pools: true}).(fsm.Chunkserver)
	copysets := []chunk.Copyset{{Epoch: 1, Members: []chunk.Member{{Chunkserver: cs.ID, State: chunk.InSync}}}}
	m.Must(t, fsm.CreatePool{Name: fsm.DefaultPool, Copysets: copysets})

	copysets[0].SetReplicaCount(1)
	for _, name := range names {
		_ = m.FSM.View(func(s *fsm.State) error { // after an error, AddPool fails
			copysets[0].ID, _, _ = s.NextRange()
			return nil
		})
		m.Must(t, fsm.AddPool{Name: name, Replicas: 1, Copysets: copysets})
	}
}
