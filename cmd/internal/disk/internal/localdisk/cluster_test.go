package localdisk

import (
	"context"
	"errors"
	"net"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/localsnap/localsnap/chunkserver/buffer"
	"github.com/localsnap/localsnap/chunkserver/nbd"
	"github.com/localsnap/localsnap/cmd/internal/disk/internal/localdir"
)

var errEnded = errors.New("the reservation has ended")

func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// A fakeCluster serves one reservation from memory, through a real NBD server.
type fakeCluster struct {
	nbd.Exports
	nbd.Device
	socket string
	stop   func()

	down, unknown, ended atomic.Bool // the network fails; the gateway refuses the export; the leader confirms that
	refusals             atomic.Int64
	beforeChange         func() error

	mu                 sync.Mutex
	content            []byte
	changes, unflushed int
	connection         net.Conn
}

func startCluster(t *testing.T, image []byte) *fakeCluster {
	c := &fakeCluster{socket: filepath.Join(t.TempDir(), "s"), content: slices.Clone(image), beforeChange: func() error { return nil }}
	listener, err := net.Listen("unix", c.socket)
	must(t, err)

	var serving sync.WaitGroup
	ctx, cancel := context.WithCancel(t.Context())
	serving.Go(func() { _ = (&nbd.Server{Exports: c}).Serve(ctx, listener) })
	c.stop = func() { cancel(); serving.Wait() }
	t.Cleanup(c.stop)
	return c
}

func (c *fakeCluster) openDisk(t *testing.T, path string, patience time.Duration) *Disk {
	dir, err := localdir.Open(path, 1<<30, nil)
	must(t, err)
	confirmEnd := func(context.Context) error {
		c.refusals.Add(1)
		if c.ended.Load() {
			return errEnded
		}
		return nil
	}

	d, err := Open(t.Context(), dir, Options{Gateway: nbd.Client{Dialer: c}, Patience: patience, ConfirmEnd: confirmEnd, User: "ci", Volume: "/cache"})
	must(t, err)
	t.Cleanup(d.Close)
	return d
}

func (c *fakeCluster) Dial(context.Context) (net.Conn, error) {
	if c.down.Load() {
		return nil, errors.New("no route")
	}
	conn, err := net.Dial("unix", c.socket)
	if err != nil {
		return nil, err
	}

	c.mu.Lock()
	defer c.mu.Unlock()
	c.connection = conn
	return conn, nil
}

// cut breaks the latest connection.
func (c *fakeCluster) cut() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.connection.Close()
}

func (c *fakeCluster) counts() (changes, unflushed int) {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.changes, c.unflushed
}

func (c *fakeCluster) Stat(context.Context, string) (nbd.Info, error) {
	if c.unknown.Load() {
		return nbd.Info{}, nbd.ErrUnknownExport
	}
	return c.Info(), nil
}

func (c *fakeCluster) Open(ctx context.Context, name string) (nbd.Device, error) {
	_, err := c.Stat(ctx, name)
	return c, err
}

func (c *fakeCluster) Info() nbd.Info        { return nbd.Info{Size: int64(len(c.content))} }
func (c *fakeCluster) Life() context.Context { return context.Background() }
func (c *fakeCluster) Close(bool) error      { return nil }

func (c *fakeCluster) Read(_ context.Context, off, n int64) ([]byte, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	data := buffer.Take(int(n))
	copy(data, c.content[off:])
	return data, nil
}

func (c *fakeCluster) Extents(ctx context.Context, off, n int64, _ int) ([]nbd.Extent, error) {
	data, err := c.Read(ctx, off, n)
	return []nbd.Extent{{Length: n, Hole: isZero(data), Zero: isZero(data)}}, err
}

func isZero(data []byte) bool { return slices.Max(data) == 0 }

func (c *fakeCluster) WriteAt(_ context.Context, p []byte, off int64) error {
	if err := c.beforeChange(); err != nil {
		return err
	}

	c.mu.Lock()
	defer c.mu.Unlock()
	copy(c.content[off:], p)
	c.changes++
	c.unflushed++
	return nil
}

func (c *fakeCluster) Zero(ctx context.Context, off, n int64, _ bool) error {
	return c.WriteAt(ctx, make([]byte, n), off)
}

func (c *fakeCluster) Flush(context.Context) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.unflushed = 0
	return nil
}
