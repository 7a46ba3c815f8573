package api

import (
	"context"
	"crypto/tls"
	"io"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"path/filepath"
	"sync"
	"testing"
	"time"

	"github.com/localsnap/localsnap/api/internal/leadertest"
	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/meter"
	"github.com/localsnap/localsnap/chunkserver/space"
	"github.com/localsnap/localsnap/chunkserver/wire/identity"
	"github.com/localsnap/localsnap/cluster"
	"github.com/localsnap/localsnap/fsm"
)

// epoch is when the tests' clocks start.
var epoch = leadertest.Epoch

// clock is a fake clock that advances one second per reading.
type clock struct {
	mu  sync.Mutex
	now time.Time
}

func (c *clock) Now() time.Time {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.now = c.now.Add(time.Second)
	return c.now
}

// world is the metadata of a cluster of one, which always leads.
type world struct {
	cluster.Membership
	*leadertest.Metadata

	fsm *fsm.FSM // that of Metadata

	recorder *Recorder
	diffed   func() // is called before a Diff answers, if set
	measured bool   // it is known what volumes take
	movers   bool   // a node can run moves
}

// newWorld returns a cluster with some settings, and checks it at the end.
func newWorld(t testing.TB, change func(*fsm.Settings)) *world {
	t.Helper()
	return newWorldOfFormat(t, fsm.Format, change)
}

func newWorldOfFormat(t testing.TB, format uint64, change func(*fsm.Settings)) *world {
	t.Helper()
	m := leadertest.NewOfFormat(t, format, change)
	return &world{Membership: newMembership(), Metadata: m, fsm: m.FSM, recorder: NewRecorder(filepath.Join(t.TempDir(), "history"), slog.New(slog.DiscardHandler))}
}

func (w *world) Do(ctx context.Context, c fsm.Command) (any, error) {
	return w.Metadata.Do(ctx, w.prepare(c))
}

// prepare adds the leader's decisions to a command.
func (w *world) prepare(c fsm.Command) fsm.Command {
	if loss, ok := c.(fsm.AcceptLoss); ok { // the leader picks the member that is not the primary
		w.fsm.View(func(s *fsm.State) error {
			for _, set := range s.AllCopysets() {
				loss.Successors = append(loss.Successors, fsm.Successor{Copyset: set.ID, Epoch: set.Epoch, Chunkserver: 3 - set.Primary})
			}
			return nil
		})
		c = loss
	}
	return c
}

func (w *world) Leader() (string, bool, bool) { return "", true, true }

func (w *world) Presences() (map[chunk.ChunkserverID]cluster.Presence, error) {
	return map[chunk.ChunkserverID]cluster.Presence{3: {}, 4: {}, 2: {Away: time.Minute, Replaced: time.Second}, 1: {Connected: true, Silent: time.Millisecond, Used: 4096, Free: 8192, Build: "1.0"}}, nil
}

func (w *world) Recorder() *Recorder { return w.recorder }

func (w *world) RunsMoves() bool { return w.movers }

// PauseMove finds the move, which has no writer.
func (w *world) PauseMove(_ context.Context, run fsm.MoveRun, _ bool) error {
	return w.ReadLocal(func(s *fsm.State) error {
		_, err := s.MoveSource(run)
		return err
	})
}

func (w *world) Strangers() ([]cluster.Stranger, error) { return nil, nil }

func (w *world) Gateways() (map[string]cluster.Gateway, error) {
	return map[string]cluster.Gateway{"test": {
		Connected: true, Silent: time.Millisecond, Traffic: map[uint64]meter.Amounts{1: {Reads: 1, ReadBytes: 4096, Writes: 2, WrittenBytes: 8192}}, Host: "10.0.0.1", Build: "1.0",
	}}, nil
}

func (w *world) Verify(context.Context) (map[chunk.CopysetID]cluster.Verdict, error) {
	return map[chunk.CopysetID]cluster.Verdict{0: cluster.Identical}, nil
}

// Diff reports that the first block has data, and that the entire third chunk differs between
// any two distinct views.
func (w *world) Diff(_ context.Context, _ chunk.VolumeID, view, base *chunk.View, from, until uint32) (chunk.Diff, error) {
	if w.diffed != nil {
		w.diffed()
	}
	d := chunk.Diff{From: from}
	switch whole := (chunk.BlockSet{}); {
	case base == nil && from == 0:
		d.Add(0, &chunk.BlockSet{1})
	case base != nil && base.Key() != view.Key() && from <= 2 && until > 2:
		for i := range whole {
			whole[i] = ^uint64(0)
		}
		d.Add(2, &whole)
	}
	d.Next = until
	return d, nil
}

// Space reports ten initial blocks for each volume, two of them overwritten at sequence number
// 2.
func (w *world) Space(chunk.VolumeID) (space.Lives, time.Duration, bool) {
	if !w.measured {
		return nil, 0, false
	}
	return space.Lives{{From: 1}: 8, {From: 1, Until: "\x00\x00\x00\x00\x00\x00\x00\x02"}: 2, {From: 2}: 2}, time.Second, true
}

func (w *world) Taken() (map[string]uint64, bool) { return map[string]uint64{"ann": 4096}, w.measured }

func (w *world) Backup(_ context.Context, to io.Writer) error {
	_, err := io.WriteString(to, "metadata")
	return err
}

// must carries out a command that no request stands for.
func (w *world) must(t testing.TB, c fsm.Command) any {
	t.Helper()
	return w.Must(t, w.prepare(c))
}

// volume returns the volume at a path.
func (w *world) volume(t testing.TB, path string) fsm.Volume {
	t.Helper()
	return w.Volume(t, path)
}

// member is a fake of one server's view of the metadata. Unset fields behave like a server
// without a leader.
type member struct {
	cluster.Membership
	leadertest.Idle

	mu     sync.Mutex
	looks  int    // how often Leader was called
	leader string // address
	self   bool
	do     func(context.Context, fsm.Command) (any, error)
	read   func(context.Context) error
}

func (m *member) Do(ctx context.Context, c fsm.Command) (any, error) {
	m.mu.Lock()
	do := m.do
	m.mu.Unlock()
	if do == nil {
		return nil, cluster.ErrNotLeader
	}
	return do(ctx, c)
}

func (m *member) Read(ctx context.Context, _ func(*fsm.State) error) error {
	m.mu.Lock()
	read := m.read
	m.mu.Unlock()
	if read == nil {
		return cluster.ErrNotLeader
	}
	return read(ctx)
}

// ReadLocal finds no tokens, nor anything else.
func (m *member) ReadLocal(fn func(*fsm.State) error) error {
	empty := fsm.NewTrial()
	if _, err := empty.Apply(fsm.Upgrade{Format: fsm.Format}); err != nil {
		return err
	}
	return fn(empty.State())
}

func (m *member) Peek(fn func(*fsm.State) error) error { return m.ReadLocal(fn) }

func (m *member) Recorder() *Recorder { return nil }

func (m *member) Leader() (string, bool, bool) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.looks++
	return m.leader, m.self, m.self || m.leader != ""
}

func (m *member) Presences() (map[chunk.ChunkserverID]cluster.Presence, error) {
	return nil, cluster.ErrNotLeader
}

func (m *member) Strangers() ([]cluster.Stranger, error) { return nil, cluster.ErrNotLeader }

func (m *member) Gateways() (map[string]cluster.Gateway, error) { return nil, cluster.ErrNotLeader }

func (m *member) Verify(context.Context) (map[chunk.CopysetID]cluster.Verdict, error) {
	return nil, cluster.ErrNotLeader
}

func (m *member) Diff(context.Context, chunk.VolumeID, *chunk.View, *chunk.View, uint32, uint32) (chunk.Diff, error) {
	return chunk.Diff{}, cluster.ErrNotLeader
}

func (m *member) Space(chunk.VolumeID) (space.Lives, time.Duration, bool) { return nil, 0, false }

func (m *member) Taken() (map[string]uint64, bool) { return nil, false }

func (m *member) Backup(context.Context, io.Writer) error { return cluster.ErrNotLeader }

// looked waits until the leader was looked for so many times.
func (m *member) looked(t testing.TB, times int) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
	defer cancel()
	for tick := time.NewTicker(time.Millisecond); ; {
		m.mu.Lock()
		looks := m.looks
		m.mu.Unlock()
		if looks >= times {
			tick.Stop()
			return
		}
		select {
		case <-tick.C:
		case <-ctx.Done():
			t.Fatalf("the leader was looked for %d times, want %d", looks, times)
		}
	}
}

// lead makes this server the leader.
func (m *member) lead(do func(context.Context, fsm.Command) (any, error)) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.leader, m.self, m.do = "", true, do
}

// follow makes another server the leader.
func (m *member) follow(address string) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.leader, m.self = address, false
}

// authority is the directory of one that signs certificates for a test.
type authority string

func newAuthority(t testing.TB) authority {
	t.Helper()
	dir := filepath.Join(t.TempDir(), "ca")
	if err := identity.NewAuthority(dir, 48*time.Hour); err != nil {
		t.Fatal(err)
	}
	return authority(dir)
}

func (a authority) issue(t testing.TB, role identity.Role, name string) (dir string) {
	t.Helper()
	dir = t.TempDir()
	if err := identity.Issue(string(a), dir, identity.Holder{Name: name, Roles: []identity.Role{role}}, []string{"127.0.0.1"}, time.Hour); err != nil {
		t.Fatal(err)
	}
	return dir
}

// server returns a metadata server identity.
func (a authority) server(t testing.TB) *identity.Identity {
	t.Helper()
	id, err := identity.Open(a.issue(t, identity.Server, "s"), slog.New(slog.DiscardHandler))
	if err != nil {
		t.Fatal(err)
	}
	return id
}

// shown is the state of a connection whose caller has shown a certificate.
func (a authority) shown(t testing.TB, role identity.Role, name string) *tls.ConnectionState {
	t.Helper()
	found, err := identity.Certificates(a.issue(t, role, name))
	if err != nil {
		t.Fatal(err)
	}
	return &tls.ConnectionState{PeerCertificates: append(found["client-cert.pem"], found["server-cert.pem"]...)}
}

// do answers one request without a network.
func do(h http.Handler, r *http.Request) *http.Response {
	recorder := httptest.NewRecorder()
	h.ServeHTTP(recorder, r)
	return recorder.Result()
}

// body returns the response body.
func body(t testing.TB, r *http.Response) string {
	t.Helper()
	defer r.Body.Close()
	text, err := io.ReadAll(r.Body)
	if err != nil {
		t.Fatal(err)
	}
	return string(text)
}
