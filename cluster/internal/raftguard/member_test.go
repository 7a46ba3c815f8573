package raftguard

import (
	"errors"
	"fmt"
	"io"
	"log/slog"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
	"go.uber.org/goleak"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/cluster/internal/snapstore"
	"github.com/localsnap/localsnap/integration/testkit/polltest"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// timeout is the election timeout.
const timeout = 400 * time.Millisecond

// A member is the real member "a" of a cluster whose other members are scripted.
type member struct {
	*Guards
	t       *testing.T
	b, c    *peer
	disk    *memoryDisk
	machine *wordMachine
	dir     string
	wires   *wires
	own     *endpoint
	logged  strings.Builder
}

// withMember runs a test in virtual time. The member has only the first entry of a new cluster.
func withMember(t *testing.T, test func(*testing.T, *member)) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		m := &member{t: t, disk: &memoryDisk{InmemStore: raft.NewInmemStore()}, dir: t.TempDir(), wires: new(wires)}
		m.b, m.c = newPeer(t, m.wires, "b"), newPeer(t, m.wires, "c")
		must(t, Bootstrap(m.disk, voters("a", "b", "c")))
		m.start()
		defer m.stop()
		test(t, m)
	})
}

// withLeader is withMember for a member that leads term 2, and has committed its first entry.
func withLeader(t *testing.T, test func(*testing.T, *member)) {
	withMember(t, func(t *testing.T, m *member) {
		m.b.script(follow)
		m.c.script(follow)
		polltest.Await(t, "the election", func() bool { return m.Raft.CommitIndex() == 2 })
		test(t, m)
	})
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func voters(ids ...string) (c raft.Configuration) {
	for _, id := range ids {
		c.Servers = append(c.Servers, raft.Server{ID: raft.ServerID(id), Address: raft.ServerAddress(id)})
	}
	return c
}

func (m *member) snapshotDir() string { return filepath.Join(m.dir, "snapshots") }

// verifyWords rejects a snapshot that has the word "corrupt".
func verifyWords(state io.Reader) error {
	words, err := io.ReadAll(state)
	if strings.Contains(string(words), "corrupt") {
		return chunk.ErrDamaged
	}
	return err
}

// start starts the member with an empty state, as after a crash.
func (m *member) start() {
	m.t.Helper()
	conf := raft.DefaultConfig()
	conf.LocalID, conf.Logger = "a", hclog.NewNullLogger()
	conf.HeartbeatTimeout, conf.ElectionTimeout, conf.LeaderLeaseTimeout = timeout, timeout, timeout
	conf.TrailingLogs, conf.MaxAppendEntries = 1, 2
	conf.NoSnapshotRestoreOnStart = true
	snapshots, err := snapstore.Open(m.snapshotDir(), verifyWords)
	must(m.t, err)
	list, err := snapshots.List()
	must(m.t, err)
	m.disk.cause.Store(nil)
	m.disk.before.set(nil)
	if len(list) > 0 {
		must(m.t, DropStaleLog(m.disk, *list[0]))
	}
	m.own, m.machine = m.wires.listen("a"), &wordMachine{disk: m.disk}
	m.Guards, err = Start(Config{
		Raft: conf, Machine: m.machine, Disk: m.disk, Snapshots: snapshots, Timeout: timeout,
		Network: m.own.transport(), Log: slog.New(slog.NewTextHandler(&m.logged, nil)),
	})
	must(m.t, err)
}

func (m *member) stop() {
	m.own.Close()
	must(m.t, m.Shutdown().Error())
}

func (m *member) restart() {
	m.stop()
	m.b.CloseStreams()
	m.c.CloseStreams()
	m.start()
}

// apply commits commands at a leader.
func (m *member) apply(words ...string) {
	m.t.Helper()
	for _, word := range words {
		must(m.t, m.Wait(m.Raft.Apply([]byte(word), 0)))
	}
}

// hasState checks the commands that the member has applied.
func (m *member) hasState(want string) {
	m.t.Helper()
	synctest.Wait()
	if got := m.machine.state(); got != want {
		m.t.Errorf("the state is %q, want %q", got, want)
	}
}

// hasNoEntryOf checks that the member's disk has no log entry of a term.
func (m *member) hasNoEntryOf(term uint64) {
	m.t.Helper()
	first, _ := m.disk.InmemStore.FirstIndex()
	last, _ := m.disk.InmemStore.LastIndex()
	for i := first; i <= last; i++ {
		var l raft.Log
		if m.disk.InmemStore.GetLog(i, &l) == nil && l.Term == term {
			m.t.Errorf("the log has entry %d of term %d", i, term)
		}
	}
}

// A hook is a function that a test can replace while others call it.
type hook struct {
	fn atomic.Pointer[func(string) error]
}

func (h *hook) set(fn func(operation string) error) { h.fn.Store(&fn) }

func (h *hook) call(operation string) error {
	if fn := h.fn.Load(); fn != nil && *fn != nil {
		return (*fn)(operation)
	}
	return nil
}

// block makes an operation wait until the test calls release.
func (h *hook) block(operation string) (release func()) {
	released := make(chan struct{})
	h.set(func(called string) error {
		if called == operation {
			<-released
		}
		return nil
	})
	return sync.OnceFunc(func() { close(released) })
}

var errCrash = errors.New("the member has crashed")

// memoryDisk is a Disk that calls a hook before each write and before each read of an entry.
type memoryDisk struct {
	*raft.InmemStore
	before    hook
	committed atomic.Uint64
	cause     atomic.Pointer[error]
}

// crashAt makes the disk fail before the nth write from now.
func (d *memoryDisk) crashAt(n int) {
	d.before.set(func(operation string) error {
		if operation == "read" {
			return nil
		}
		n--
		if n == 0 {
			return errCrash
		}
		return nil
	})
}

func (d *memoryDisk) do(operation string, fn func() error) error {
	if err := d.before.call(operation); err != nil {
		d.Fail(err)
	}
	if err := d.Err(); err != nil {
		return err
	}
	return fn()
}

func (d *memoryDisk) GetLog(index uint64, l *raft.Log) error {
	return d.do("read", func() error { return d.InmemStore.GetLog(index, l) })
}

func (d *memoryDisk) StoreLog(l *raft.Log) error { return d.StoreLogs([]*raft.Log{l}) }

func (d *memoryDisk) StoreLogs(l []*raft.Log) error {
	return d.do("append", func() error { return d.InmemStore.StoreLogs(l) })
}

func (d *memoryDisk) DeleteRange(first, last uint64) error {
	if first <= d.Committed() {
		return d.Conflict(first)
	}
	return d.do("truncate", func() error { return d.InmemStore.DeleteRange(first, last) })
}

func (d *memoryDisk) Compact(first, last uint64) error {
	return d.do("compact", func() error { return d.InmemStore.DeleteRange(max(first, 1), last) })
}

func (d *memoryDisk) Set(key, value []byte) error {
	return d.do(string(key), func() error { return d.InmemStore.Set(key, value) })
}

func (d *memoryDisk) SetUint64(key []byte, value uint64) error {
	return d.do(string(key), func() error { return d.InmemStore.SetUint64(key, value) })
}

func (d *memoryDisk) Committed() uint64 { return d.committed.Load() }
func (d *memoryDisk) Fail(cause error)  { d.cause.CompareAndSwap(nil, &cause) }

func (d *memoryDisk) CorruptState(cause error) { d.Fail(cause) }

func (d *memoryDisk) SnapshotFailed(cause error) {
	if errors.Is(cause, chunk.ErrDamaged) {
		d.Fail(cause)
	}
}

func (d *memoryDisk) Conflict(entry uint64) error {
	d.Fail(Conflict{entry})
	return d.Err()
}

func (d *memoryDisk) Err() error {
	if cause := d.cause.Load(); cause != nil {
		return *cause
	}
	return nil
}

// wordMachine is a state machine whose state is its commands, each followed by a space.
type wordMachine struct {
	disk   *memoryDisk
	before hook // called before "apply", "persist" and "restore"

	mu    sync.Mutex
	words string
}

func (m *wordMachine) state() string {
	m.mu.Lock()
	defer m.mu.Unlock()
	return strings.TrimSpace(m.words)
}

func (m *wordMachine) Apply(l *raft.Log) any { return m.ApplyBatch([]*raft.Log{l})[0] }

func (m *wordMachine) ApplyBatch(logs []*raft.Log) []any {
	_ = m.before.call("apply") // only delays
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, l := range logs {
		m.disk.committed.Store(l.Index)
		if l.Type == raft.LogCommand {
			m.words += fmt.Sprintf("%s ", l.Data)
		}
	}
	return make([]any, len(logs))
}

func (m *wordMachine) Restore(r io.ReadCloser) error {
	if err := m.before.call("restore"); err != nil {
		return err
	}
	words, err := io.ReadAll(r)
	m.mu.Lock()
	defer m.mu.Unlock()
	m.words = string(words) + " "
	return err
}

func (m *wordMachine) Snapshot() (raft.FSMSnapshot, error) { return wordSnapshot{m, m.state()}, nil }

type wordSnapshot struct {
	machine *wordMachine
	words   string
}

func (wordSnapshot) Release() {}

func (s wordSnapshot) Persist(sink raft.SnapshotSink) error {
	_ = s.machine.before.call("persist") // only delays
	_, err := io.WriteString(sink, s.words)
	return err
}
