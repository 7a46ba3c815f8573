package chunkserver

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"net"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"go.uber.org/goleak"

	"github.com/localsnap/localsnap/chunkserver/buffer"
	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/store"
	"github.com/localsnap/localsnap/chunkserver/store/vfs/vfstest"
	"github.com/localsnap/localsnap/chunkserver/wire"
	"github.com/localsnap/localsnap/integration/testkit/memnet"
	"github.com/localsnap/localsnap/integration/testkit/polltest"
)

func TestMain(m *testing.M) {
	buffer.Spoil(true)
	goleak.VerifyTestMain(m)
}

// small is a store in dir that is quick to make.
func small(dir string) store.Options {
	return store.Options{FS: vfstest.PlainDir(dir), SegmentBytes: 4 << 20, QueueBytes: 1 << 20, ReserveBytes: 1}
}

// host runs the chunkserver of one directory, over and over.
type host struct {
	t       *testing.T
	dir     string
	servers []string
	store   store.Options
	address string // empty for a new one at each start

	server *Server
	cancel context.CancelFunc
	ended  chan error

	unheard atomic.Bool // peers get nothing of what it says

	mu    sync.Mutex
	conns []net.Conn       // dialed
	links map[string]*link // by address
}

// dataFile returns the file in which a directory stores the first blocks that were written.
func dataFile(dir string) string { return filepath.Join(dir, "slots") }

func newHost(t *testing.T, servers ...string) *host {
	dir := t.TempDir()
	h := &host{t: t, dir: dir, servers: servers, store: small(dir), links: make(map[string]*link)}
	h.start()
	t.Cleanup(h.stop)
	return h
}

func (h *host) start() {
	h.t.Helper()
	s, err := New(Config{Dir: h.dir, Servers: h.servers, Listeners: []net.Listener{h.listen()}, Dial: h.dial, Store: h.store})
	if err != nil {
		h.t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(context.Background())
	h.server, h.cancel, h.ended = s, cancel, make(chan error, 1)
	go func() { h.ended <- s.Run(ctx) }()
}

func (h *host) listen() net.Listener {
	if h.address == "" {
		return memnet.Listen()
	}
	listener, err := memnet.ListenAt(h.address)
	if err != nil {
		h.t.Fatal(err)
	}
	return listener
}

// stop ends the present run, which must be well.
func (h *host) stop() {
	if h.server == nil {
		return
	}
	h.cancel()
	if err := <-h.ended; err != nil {
		h.t.Errorf("run: %v", err)
	}
	if err := h.server.Close(); err != nil {
		h.t.Errorf("close: %v", err)
	}
	h.server = nil
}

func (h *host) dial(ctx context.Context, address string) (net.Conn, error) {
	nc, err := memnet.Dial(ctx, address)
	if err != nil {
		return nil, err
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	h.conns = append(h.conns, nc)
	if slices.Contains(h.servers, address) {
		return nc, nil
	}
	if h.links[address] == nil {
		h.links[address] = new(link)
	}
	return &peerConn{nc, h, h.links[address]}, nil
}

// link is the network from one chunkserver to another.
type link struct {
	sent atomic.Int64 // bytes
	rate atomic.Int64 // bytes per second; 0 for no limit
	cut  atomic.Bool  // everything is lost
}

// peerConn is a connection that a chunkserver has made to another one.
type peerConn struct {
	net.Conn
	host *host
	link *link
}

func (c *peerConn) Write(p []byte) (int, error) {
	if c.host.unheard.Load() || c.link.cut.Load() {
		return len(p), nil
	}
	if rate := c.link.rate.Load(); rate > 0 {
		time.Sleep(time.Duration(len(p)) * time.Second / time.Duration(rate))
	}
	c.link.sent.Add(int64(len(p)))
	return c.Conn.Write(p)
}

// cut breaks every connection that the chunkserver has made.
func (h *host) cut() { h.cutIf(func(net.Conn) bool { return true }) }

// cutPeers breaks those to other chunkservers.
func (h *host) cutPeers() {
	h.cutIf(func(nc net.Conn) bool { return !slices.Contains(h.servers, nc.RemoteAddr().String()) })
}

func (h *host) cutIf(so func(net.Conn) bool) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.conns = slices.DeleteFunc(h.conns, func(nc net.Conn) bool {
		if so(nc) {
			nc.Close()
			return true
		}
		return false
	})
}

// cell is a leader with chunkservers, of which chunkservers[i] is chunkserver i+1.
type cell struct {
	*leader
	hosts []*host
}

func newCell(t *testing.T, n int) *cell {
	c := &cell{leader: newLeader(t)}
	for i := range n {
		c.hosts = append(c.hosts, newHost(t, c.address))
		c.process(chunk.ChunkserverID(i+1), 0)
	}
	return c
}

// restart ends every process, and returns when the next ones are registered.
func (c *cell) restart() {
	c.t.Helper()
	for i := range c.hosts {
		c.reopen(chunk.ChunkserverID(i+1), func(*store.Options) {})
	}
}

// reopen ends one process, and returns when the next one is registered, whose store has
// other options.
func (c *cell) reopen(id chunk.ChunkserverID, change func(*store.Options)) {
	c.t.Helper()
	h, old := c.hosts[id-1], c.session(id).Incarnation
	h.stop()
	change(&h.store)
	h.start()
	c.process(id, old)
}

// client calls a chunkserver as a gateway does.
type client struct {
	t    *testing.T
	conn *wire.Conn
}

func (c *cell) client(id chunk.ChunkserverID) *client {
	c.t.Helper()
	hello := wire.Hello{Role: wire.RoleGateway, Cluster: c.cluster, Session: fmt.Sprintf("client of %d", id)}
	conn, err := wire.Dial(c.t.Context(), memnet.Dial, c.session(id).Address, hello, wire.RejectAll{})
	if err != nil {
		c.t.Fatal(err)
	}
	c.t.Cleanup(conn.Close)
	return &client{c.t, conn}
}

const volume chunk.VolumeID = 7

func head() *chunk.View { return chunk.NewView(volume, chunk.NewLineage(), nil) }

func write(off uint32, fill byte) chunk.Op {
	op := chunk.Op{Kind: chunk.OpWrite, Ref: chunk.Ref{Volume: volume}, Token: chunk.Token{Attachment: 1, Seq: 1}, Off: off, Len: chunk.BlockSize}
	op.Data = bytes.Repeat([]byte{fill}, chunk.BlockSize)
	op.Sums = chunk.Checksums(nil, op.Data)
	return op
}

func (c *client) call(kind wire.Kind, head, data []byte) ([]byte, error) {
	ctx, cancel := context.WithTimeout(context.Background(), 20*time.Second)
	defer cancel()
	return c.conn.Call(ctx, kind, head, data)
}

func (c *client) submit(id chunk.CopysetID, epoch chunk.Epoch, op chunk.Op) error {
	s := wire.Submit{Copyset: id, Epoch: epoch, Op: op}
	_, err := c.call(wire.KindSubmit, s.AppendHead(nil), op.Data)
	return err
}

func (c *client) read(id chunk.CopysetID, epoch chunk.Epoch, off, n uint32) ([]byte, error) {
	r := wire.Read{Copyset: id, Epoch: epoch, Off: off, Len: n, View: []byte(head().Key())}
	return c.call(wire.KindRead, r.Append(nil), nil)
}

// retry repeats do while the copyset isn't ready.
func (c *client) retry(do func() error) {
	c.t.Helper()
	polltest.Await(c.t, "the copyset to be ready", func() bool {
		err := do()
		if err != nil && !errors.Is(err, chunk.ErrNotReady) {
			c.t.Fatal(err)
		}
		return err == nil
	})
}

func (c *client) mustWrite(id chunk.CopysetID, epoch chunk.Epoch, off uint32, fill byte) {
	c.t.Helper()
	c.retry(func() error { return c.submit(id, epoch, write(off, fill)) })
}

// mustRead checks the block at off.
func (c *client) mustRead(id chunk.CopysetID, epoch chunk.Epoch, off uint32, fill byte) {
	c.t.Helper()
	var got []byte
	c.retry(func() (err error) {
		got, err = c.read(id, epoch, off, chunk.BlockSize)
		return err
	})
	if !bytes.Equal(got, bytes.Repeat([]byte{fill}, chunk.BlockSize)) {
		c.t.Fatalf("block at %d begins with %x, want all %x", off, got[:4], fill)
	}
}
