package nbdrelay

import (
	"context"
	"errors"
	"io"
	"math/rand/v2"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/localsnap/localsnap/chunkserver/buffer"
	"github.com/localsnap/localsnap/chunkserver/nbd"
	"github.com/localsnap/localsnap/cmd/internal/disk/internal/readahead"
	"github.com/localsnap/localsnap/internal/sleep"
)

const (
	block = readahead.BlockSize
	page  = 4 << 10
)

var errInjected = errors.New("injected failure")

// A call is a request that has reached a volume.
type call struct {
	command uint16 // cmdWrite stands for trims and zeroes too
	readahead.Range
}

// isFetch relies on the tests' clients, which never read exactly one block.
func (c call) isFetch() bool { return c.command == cmdRead && c.Length == block }

// A fate is what a volume does with a call.
type fate struct {
	before, after time.Duration // the waits before and after the call takes effect
	fails         bool          // a failing write changes half of its range
}

// A volume is an export in memory. Like a gateway, it fences a connection when the next one opens.
type volume struct {
	nbd.Exports
	fate func(call) fate // called with mu held

	mu       sync.Mutex
	content  []byte
	fence    context.CancelFunc // ends the current connection
	calls    []call
	watchers map[*watcher]bool
}

// A watcher collects each content that a range has while a read of it is in flight.
type watcher struct {
	readahead.Range
	contents [][]byte
}

// startVolume runs a volume with random content behind a relay.
func startVolume(t *testing.T, size, cacheSize int64, memory *nbd.Memory, fate func(call) fate) (*volume, *rig) {
	v := &volume{fate: fate, content: make([]byte, size), fence: func() {}, watchers: make(map[*watcher]bool)}
	_, _ = rand.NewChaCha8([32]byte{}).Read(v.content)

	server := nbd.Server{Exports: v, Memory: memory}
	return v, startRelay(t, server, cacheSize, func(int64) error { return nil })
}

func (v *volume) Stat(context.Context, string) (nbd.Info, error) {
	return attachment{volume: v}.Info(), nil
}

func (v *volume) Open(context.Context, string) (nbd.Device, error) {
	v.mu.Lock()
	defer v.mu.Unlock()

	v.fence()
	life, fence := context.WithCancel(context.Background())
	v.fence = fence
	return attachment{v, life}, nil
}

// count returns the number of calls so far that match.
func (v *volume) count(matches func(call) bool) (n int) {
	v.mu.Lock()
	defer v.mu.Unlock()

	for _, c := range v.calls {
		if matches(c) {
			n++
		}
	}
	return n
}

func (v *volume) changeLocked(p []byte, offset int64) {
	copy(v.content[offset:], p)
	for w := range v.watchers {
		if w.Overlaps(readahead.Range{Offset: offset, Length: int64(len(p))}) {
			w.contents = append(w.contents, slices.Clone(v.content[w.Offset:][:w.Length]))
		}
	}
}

// read reads through a client, and fails the test unless each byte was the volume's at some time during the read.
func (v *volume) read(t *testing.T, c client, offset, length int64) error {
	t.Helper()
	w := &watcher{Range: readahead.Range{Offset: offset, Length: length}}
	v.mu.Lock()
	w.contents = [][]byte{slices.Clone(v.content[offset:][:length])}
	v.watchers[w] = true
	v.mu.Unlock()

	got, err := c.Read(t.Context(), offset, length)

	v.mu.Lock()
	defer v.mu.Unlock()
	delete(v.watchers, w)
	if err != nil || slices.Equal(got, w.contents[0]) {
		return err
	}
	for i := range length {
		if !slices.ContainsFunc(w.contents, func(content []byte) bool { return content[i] == got[i] }) {
			t.Errorf("the read of %d bytes at %d has a wrong byte at %d", length, offset, offset+i)
			break
		}
	}
	return nil
}

func (v *volume) mustRead(t *testing.T, c client, offset, length int64) {
	t.Helper()
	if err := v.read(t, c, offset, length); err != nil {
		t.Fatalf("read %d bytes at %d: %v", length, offset, err)
	}
}

// An attachment is the nbd.Device of one connection.
type attachment struct {
	*volume
	life context.Context
}

func (a attachment) Info() nbd.Info        { return nbd.Info{Size: int64(len(a.content))} }
func (a attachment) Life() context.Context { return a.life }
func (a attachment) Close(bool) error      { return nil }

// serve calls effect with mu held, unless the connection is fenced by then.
func (a attachment) serve(ctx context.Context, c call, effect func(fails bool)) error {
	a.mu.Lock()
	a.calls = append(a.calls, c)
	f := a.fate(c)
	a.mu.Unlock()

	if err := sleep.For(ctx, f.before); err != nil {
		return err
	}
	a.mu.Lock()
	err := a.life.Err()
	if err == nil {
		effect(f.fails)
	}
	a.mu.Unlock()

	if f.fails {
		err = errInjected
	}
	return errors.Join(err, sleep.For(ctx, f.after))
}

func (a attachment) Read(ctx context.Context, offset, length int64) ([]byte, error) {
	data := buffer.Take(int(length))
	c := call{cmdRead, readahead.Range{Offset: offset, Length: length}}
	return data, a.serve(ctx, c, func(bool) { copy(data, a.content[offset:]) })
}

func (a attachment) WriteAt(ctx context.Context, p []byte, offset int64) error {
	c := call{cmdWrite, readahead.Range{Offset: offset, Length: int64(len(p))}}
	return a.serve(ctx, c, func(fails bool) {
		if fails {
			p = p[:len(p)/2]
		}
		a.changeLocked(p, offset)
	})
}

func (a attachment) Discard(ctx context.Context, offset, length int64) error {
	return a.WriteAt(ctx, make([]byte, length), offset)
}

func (a attachment) Zero(ctx context.Context, offset, length int64, _ bool) error {
	return a.Discard(ctx, offset, length)
}

func (a attachment) Flush(ctx context.Context) error {
	return a.serve(ctx, call{command: cmdFlush}, func(bool) {})
}

func (a attachment) Extents(_ context.Context, _, length int64, _ int) ([]nbd.Extent, error) {
	return []nbd.Extent{{Length: length}}, nil
}

// A client is an nbd.Remote, which uses structured replies as QEMU does, or a simpleClient.
type client interface {
	Read(ctx context.Context, offset, length int64) ([]byte, error)
	WriteAt(ctx context.Context, p []byte, offset int64) error
	Discard(ctx context.Context, offset, length int64) error
	Zero(ctx context.Context, offset, length int64, punch bool) error
	Flush(ctx context.Context) error
	Close(done bool) error
}

// A simpleClient uses simple replies, as the kernel does. It reuses a cookie as soon as it has the reply.
type simpleClient struct {
	conn    nbd.Bare
	sending chan struct{} // a lock for which virtual time can pass
	cookies chan uint64
	calls   []simpleCall // by cookie
	ended   chan struct{}

	mu sync.Mutex // guards the data of calls
}

type simpleCall struct {
	data    []byte // receives the payload of a read
	waiting bool
	errno   chan uint32
}

func (r *rig) connectSimple() *simpleClient {
	conn, err := r.client.Connect(r.t.Context(), "disk")
	if err != nil {
		r.t.Fatal(err)
	}

	const depth = 16
	c := &simpleClient{conn: conn, sending: make(chan struct{}, 1), cookies: make(chan uint64, depth), ended: make(chan struct{})}
	for cookie := range uint64(depth) {
		c.cookies <- cookie
		c.calls = append(c.calls, simpleCall{errno: make(chan uint32, 1)})
	}
	go c.receive(r.t)
	return c
}

func (c *simpleClient) receive(t *testing.T) {
	defer close(c.ended)
	header := make([]byte, simpleSize)
	for {
		if _, err := io.ReadFull(c.conn, header); err != nil {
			return
		}
		errno, cookie := bigEndian.Uint32(header[4:]), bigEndian.Uint64(header[8:])

		c.mu.Lock()
		call := c.calls[cookie]
		c.calls[cookie].waiting = false
		c.mu.Unlock()
		if bigEndian.Uint32(header) != magicSimple || !call.waiting {
			t.Errorf("unexpected reply %x", header)
			return
		}

		if errno == 0 {
			if _, err := io.ReadFull(c.conn, call.data); err != nil {
				return
			}
		}
		call.errno <- errno
	}
}

func (c *simpleClient) do(command uint16, offset, length int64, payload, data []byte) error {
	r := request{command: command, cookie: <-c.cookies, Range: readahead.Range{Offset: offset, Length: length}}
	defer func() { c.cookies <- r.cookie }()
	call := &c.calls[r.cookie]
	c.mu.Lock()
	call.data, call.waiting = data, true
	c.mu.Unlock()

	c.sending <- struct{}{}
	_, _ = c.conn.Write(append(r.appendTo(nil), payload...)) // receive sees the end of the connection
	<-c.sending

	select {
	case <-c.ended:
		return nbd.ErrShutdown
	case errno := <-call.errno:
		if errno != 0 {
			return errInjected
		}
		return nil
	}
}

func (c *simpleClient) Read(_ context.Context, offset, length int64) ([]byte, error) {
	data := make([]byte, length)
	return data, c.do(cmdRead, offset, length, nil, data)
}

func (c *simpleClient) WriteAt(_ context.Context, p []byte, offset int64) error {
	return c.do(cmdWrite, offset, int64(len(p)), p, nil)
}

func (c *simpleClient) Discard(_ context.Context, offset, length int64) error {
	const cmdTrim = 4
	return c.do(cmdTrim, offset, length, nil, nil)
}

func (c *simpleClient) Zero(_ context.Context, offset, length int64, _ bool) error {
	const cmdWriteZeroes = 6
	return c.do(cmdWriteZeroes, offset, length, nil, nil)
}

func (c *simpleClient) Flush(context.Context) error { return c.do(cmdFlush, 0, 0, nil, nil) }

func (c *simpleClient) Close(bool) error {
	err := c.conn.Close()
	<-c.ended
	return err
}
