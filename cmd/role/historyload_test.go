package role

import (
	"context"
	"encoding/binary"
	"io"
	"net"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/gateway"
	"github.com/localsnap/localsnap/chunkserver/nbd"
	"github.com/localsnap/localsnap/chunkserver/store/vfs"
	"github.com/localsnap/localsnap/internal/launch"
)

// A pipeListener accepts the ends of pipes. Like a socket, and unlike memnet's ring buffer, a pipe lets the server see
// a whole queue of requests.
type pipeListener struct {
	conns  chan net.Conn
	closed context.Context
	close  context.CancelFunc
}

func (l pipeListener) Accept() (net.Conn, error) {
	select {
	case conn := <-l.conns:
		return conn, nil
	case <-l.closed.Done():
		return nil, net.ErrClosed
	}
}

func (l pipeListener) Close() error {
	l.close()
	return nil
}

func (pipeListener) Addr() net.Addr { return new(net.UnixAddr) }

// serveNBDOnPipes serves the fleet's volumes until the test ends.
func (f *fleet) serveNBDOnPipes() pipeListener {
	l := pipeListener{conns: make(chan net.Conn)}
	l.closed, l.close = context.WithCancel(context.Background())
	s := nbd.Server{ExportsOf: gateway.New(f.session, 0).ExportsOf}
	serving := launch.Go(func(ctx context.Context) error { return s.Serve(ctx, l) })
	f.t.Cleanup(func() { serving.Stop() })
	return l
}

// A timedClient is an NBD client in virtual time that measures its writes, as fio does.
type timedClient struct {
	conn   net.Conn
	writes []timedWrite
}

type timedWrite struct{ began, ended time.Time }

func (w timedWrite) took() time.Duration { return w.ended.Sub(w.began) }

// connect opens an export with NBD_OPT_EXPORT_NAME.
func (c *timedClient) connect(t *testing.T, server pipeListener, export string) {
	const greetingSize, exportInfoSize = 18, 10
	conn, far := net.Pipe()
	c.conn = conn
	server.conns <- far
	if _, err := io.CopyN(io.Discard, conn, greetingSize); err != nil {
		t.Fatal(err)
	}

	option := binary.BigEndian.AppendUint32([]byte("\x00\x00\x00\x03IHAVEOPT\x00\x00\x00\x01"), uint32(len(export)))
	if _, err := conn.Write(append(option, export...)); err != nil {
		t.Fatal(err)
	}
	if _, err := io.CopyN(io.Discard, conn, exportInfoSize); err != nil {
		t.Fatal(err)
	}
}

// write sends several writes at once, and waits for their replies.
func (c *timedClient) write(depth uint64) error {
	var requests []byte
	for n := range depth {
		requests = append(requests, "\x25\x60\x95\x13\x00\x00\x00\x01"...) // NBD_CMD_WRITE
		requests = binary.BigEndian.AppendUint64(requests, n)
		requests = binary.BigEndian.AppendUint64(requests, n*chunk.Size)
		requests = binary.BigEndian.AppendUint32(requests, chunk.BlockSize)
		requests = append(requests, stamped(1, 1)...)
	}

	began := time.Now()
	if _, err := c.conn.Write(requests); err != nil {
		return err
	}
	for range depth {
		var reply struct {
			Magic, Errno uint32
			Cookie       uint64
		}
		if err := binary.Read(c.conn, binary.BigEndian, &reply); err != nil {
			return err
		}
		if reply.Errno != 0 {
			return syscall.Errno(reply.Errno)
		}
		c.writes = append(c.writes, timedWrite{began, time.Now()})
	}
	return nil
}

// A laggingDrive takes some time for each write to its journal.
type laggingDrive struct {
	vfs.FS
	lag atomic.Int64 // time.Duration
}

type laggingLog struct {
	vfs.Log
	drive *laggingDrive
}

func (d *laggingDrive) OpenLog(name string) (vfs.Log, error) {
	log, err := d.FS.OpenLog(name)
	if err != nil {
		return nil, err
	}
	return laggingLog{log, d}, nil
}

func (l laggingLog) Await() (ended bool, err error) {
	ended, err = l.Log.Await()
	if ended {
		time.Sleep(time.Duration(l.drive.lag.Load()))
	}
	return ended, err
}
