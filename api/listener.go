package api

import (
	"errors"
	"log/slog"
	"net"
	"strings"

	"github.com/localsnap/localsnap/api/tunnel"
	"github.com/localsnap/localsnap/internal/hangup"
)

// A waitingListener accepts connections on which TLS will run, and skips those that their clients have abandoned.
type waitingListener struct{ net.Listener }

func (l waitingListener) Accept() (net.Conn, error) { return hangup.AcceptWaiting(l.Listener) }

// A tunnelListener accepts connections on which TLS will run, and which may become tunnels.
type tunnelListener struct{ net.Listener }

func (l tunnelListener) Accept() (net.Conn, error) {
	conn, err := l.Listener.Accept()
	if err != nil {
		return nil, err
	}
	return tunnel.BelowTLS(&silenceDetector{Conn: conn}), nil
}

// errSilentClient ends the handshake of a connection on which nothing has arrived, such as a TCP health check.
var errSilentClient = errors.New("the client has sent nothing")

// A silenceDetector returns errSilentClient if a connection ends before its first byte.
type silenceDetector struct {
	net.Conn
	received bool // only the reader uses it
}

func (d *silenceDetector) Read(p []byte) (int, error) {
	n, err := d.Conn.Read(p)
	d.received = d.received || n > 0
	if err != nil && !d.received {
		return 0, errSilentClient
	}
	return n, err
}

// NetConn returns the underlying connection.
func (d *silenceDetector) NetConn() net.Conn { return d.Conn }

// An httpLog receives the lines of net/http's log. It records them as warnings, except those about a silent client.
type httpLog struct{ log *slog.Logger }

func (l httpLog) Write(line []byte) (int, error) {
	message := strings.TrimSpace(string(line))
	if !strings.HasSuffix(message, errSilentClient.Error()) {
		l.log.Warn(message)
	}
	return len(line), nil
}
