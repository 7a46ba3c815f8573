package tunnel

import (
	"bufio"
	"context"
	"io"
	"net"
	"net/http"
	"strconv"

	"github.com/coder/websocket"
)

// recordSize is the largest plaintext of a TLS record. A read buffer of that size takes in the whole rest of a
// record, where Readable can see it. Larger reads bypass the buffer.
const recordSize = 16 << 10

// An Observer learns of corrupted streams.
type Observer interface {
	// CorruptInput reports that the server has found a corrupt record, and has ended the tunnel.
	CorruptInput(err error)
	// CorruptOutput reports that the client has ended that many earlier tunnels, with any server, for the same reason.
	CorruptOutput(tunnels int)
}

// Accept turns a request into the server's end of a tunnel. If it fails, it has replied to the request.
func Accept(w http.ResponseWriter, r *http.Request, observer Observer) (net.Conn, error) {
	h := &hijacker{ResponseWriter: w}
	ws, err := websocket.Accept(h, r, &websocket.AcceptOptions{
		Subprotocols:   []string{checkedProtocol},
		OnPingReceived: func(context.Context, []byte) bool { return h.link.hasRoom() },
	})
	if err != nil {
		return nil, err
	}

	if tunnels, err := strconv.ParseUint(r.Header.Get(corruptHeader), 10, 8); err == nil && tunnels > 0 {
		observer.CorruptOutput(int(tunnels))
	}

	plain := newConn(ws, h.link, h.input)
	if ws.Subprotocol() != checkedProtocol {
		return plain, nil
	}
	return newCheckedConn(plain, observer.CorruptInput), nil
}

// A hijacker gives the WebSocket library a link instead of the request's connection.
type hijacker struct {
	http.ResponseWriter
	link  *link
	input *bufio.Reader
}

func (h *hijacker) Hijack() (net.Conn, *bufio.ReadWriter, error) {
	conn, buffered, err := http.NewResponseController(h.ResponseWriter).Hijack()
	if err != nil {
		return nil, nil, err
	}

	early := io.LimitReader(buffered, int64(buffered.Reader.Buffered()))
	h.link = newLink(conn, io.MultiReader(early, conn))
	h.input = bufio.NewReaderSize(h.link, recordSize)
	return linkConn{conn, h.link}, bufio.NewReadWriter(h.input, bufio.NewWriter(h.link)), nil
}

// linkConn adapts a link to net.Conn.
type linkConn struct {
	net.Conn
	link *link
}

func (c linkConn) Read(p []byte) (int, error)  { return c.link.Read(p) }
func (c linkConn) Write(p []byte) (int, error) { return c.link.Write(p) }
func (c linkConn) Close() error                { return c.link.Close() }
