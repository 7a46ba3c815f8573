// Package tunnel carries a byte stream inside a WebSocket, so that NBD can pass HTTP load balancers. The stream is the
// concatenation of the binary messages. The package builds on every operating system.
//
// # Checksums
//
// A load balancer ends TLS, so nothing protects the bytes inside it. If both ends support it, they therefore divide the
// stream into records with checksums (record.go). A corrupt record ends the connection before any of its bytes is read.
//
// # Keepalive
//
// Both ends send a ping every five seconds. An end takes its peer for dead only if it has waited 15 seconds
// without any input. It does not require pongs, because a peer that has stopped reading sends none. Such a peer still
// sends its own pings, so backpressure never ends a connection.
package tunnel

import (
	"bufio"
	"bytes"
	"context"
	"errors"
	"io"
	"iter"
	"net"
	"slices"
	"sync"
	"time"

	"github.com/coder/websocket"
)

// Path is the route at which a metadata server accepts tunnels.
const Path = "/data/nbd"

const (
	pingInterval = 5 * time.Second
	maxSilence   = 15 * time.Second

	// batchSize is the size of the largest message, and the amount of output from which a write sends its frames.
	batchSize = 256 << 10
	// joinLimit is the size of the largest buffer that is copied to share a message.
	joinLimit = 32 << 10
)

var errText = errors.New("the peer sent a text message, but the stream must be binary")

// A conn is one end of a tunnel. Unlike with TCP, a deadline that expires ends its direction permanently.
type conn struct {
	net.Conn // the HTTP connection, for addresses and deadlines

	ws    *websocket.Conn // reads and writes link
	link  *link
	input *bufio.Reader // the buffer of ws; nil on a client, where the library hides it

	reading sync.Mutex
	message io.Reader // nil between messages
	readErr error

	stop       context.CancelFunc
	stopped    <-chan struct{} // closed by stop
	background sync.WaitGroup
}

func newConn(ws *websocket.Conn, l *link, input *bufio.Reader) *conn {
	ws.SetReadLimit(-1) // Read never holds a message in memory

	ctx, stop := context.WithCancel(context.Background())
	c := &conn{Conn: l.conn, ws: ws, link: l, input: input, stop: stop, stopped: ctx.Done()}
	c.background.Go(func() { c.sendPings(ctx) })
	c.background.Go(func() { l.sendControlFrames(ctx) })
	c.background.Go(func() { l.in.watchPauses(ctx) })
	return c
}

func (c *conn) sendPings(ctx context.Context) {
	tick := time.NewTicker(pingInterval)
	defer tick.Stop()

	for {
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
		}

		if c.link.hasRoom() {
			wait, cancel := context.WithTimeout(ctx, pingInterval)
			_ = c.ws.Ping(wait) // a missing pong is no fault, and Read reports a broken connection
			cancel()
		}
	}
}

func (c *conn) Read(p []byte) (n int, err error) {
	c.reading.Lock()
	defer c.reading.Unlock()

	if len(p) == 0 {
		return 0, nil
	}
	for n == 0 && c.readErr == nil {
		n, c.readErr = c.readMessage(p)
	}
	return n, c.readErr
}

// readMessage reads from the current message, or else from the next one. At the end of a message it may read nothing.
func (c *conn) readMessage(p []byte) (int, error) {
	if c.message == nil {
		kind, message, err := c.ws.Reader(context.Background())
		switch {
		case errors.Is(err, io.EOF), websocket.CloseStatus(err) == websocket.StatusNormalClosure:
			return 0, io.EOF
		case err != nil:
			return 0, err
		case kind != websocket.MessageBinary:
			return 0, errText
		}
		c.message = message
	}

	n, err := c.message.Read(p)
	switch {
	case err == io.EOF:
		c.message = nil
	case err != nil:
		return 0, err // the library does not unmask the bytes of a truncated frame, so they must not count
	}
	return n, nil
}

// BeforeWait makes Read call fn whenever it has used up the buffered messages, and may therefore block.
func (c *conn) BeforeWait(fn func()) { c.link.beforeWait = fn }

// Readable reports whether unread input is known to have arrived. Only the connection's reader may call it.
func (c *conn) Readable() bool {
	buffered := c.input != nil && c.input.Buffered() > 0
	return buffered || c.link.in.hasInput()
}

func (c *conn) Write(p []byte) (int, error) {
	if err := c.WriteBuffers(net.Buffers{p}); err != nil {
		return 0, err
	}
	return len(p), nil
}

// WriteBuffers writes all buffers, with as few system calls and TLS records as possible.
func (c *conn) WriteBuffers(all net.Buffers) error {
	c.link.sending <- struct{}{}
	defer func() { <-c.link.sending }()

	batched := 0
	for p := range joinSmall(all) {
		for message := range slices.Chunk(p, batchSize) {
			if batched >= batchSize {
				if err := c.link.flush(); err != nil {
					return err
				}
				batched = 0
			}

			c.link.expectFlush()
			if err := c.ws.Write(context.Background(), websocket.MessageBinary, message); err != nil {
				return err
			}
			batched += len(message)
		}
	}
	return c.link.flush()
}

// joinSmall yields the bytes of all, with adjacent small buffers joined. Each Read returns at most one message, so a
// relay would otherwise make a system call for each header and each block.
func joinSmall(all net.Buffers) iter.Seq[[]byte] {
	return func(yield func([]byte) bool) {
		joined := buffers.Get().(*bytes.Buffer)
		defer recycle(joined)

		for _, p := range all {
			fits := len(p) <= joinLimit && joined.Len()+len(p) <= batchSize
			if fits && len(all) > 1 {
				joined.Write(p)
				continue
			}
			if !yield(joined.Bytes()) || !yield(p) {
				return
			}
			joined.Reset()
		}
		yield(joined.Bytes())
	}
}

// Close omits the WebSocket's closing handshake, which would wait for the peer. NBD has its own request to disconnect.
func (c *conn) Close() error {
	c.stop()
	err := c.ws.CloseNow()
	c.background.Wait()
	return err
}
