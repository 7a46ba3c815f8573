package supervisor

import (
	"bufio"
	"errors"
	"io"
	"log/slog"
	"net"
	"strings"
	"time"
)

const (
	// drainLimit bounds the wait for running requests. A server replies within 10 s.
	drainLimit = 15 * time.Second
	// quietSteps is the number of steps without a request after which a drain ends. It lets a client that has just
	// connected send its request.
	quietSteps = 3
)

// A drain prepares the holder for the move of the address, which breaks each open connection.
//
// The listeners ignore new connections, so their clients reach the next holder. A reload makes HAProxy close each
// other connection after its next reply. Streams are not awaited, because they last as long as their disks.
type drain struct {
	haproxy  *haproxy
	log      *slog.Logger
	deadline time.Time
	stats    *statsSession // with the process that has the connections; nil once the drain has finished
	quiet    int           // steps in a row
}

func beginDrain(h *haproxy, log *slog.Logger) *drain {
	d := &drain{haproxy: h, log: log, deadline: time.Now().Add(drainLimit)}

	var err error
	d.stats, err = openStats(h.current.Load().stats) // before the reload closes that socket
	for _, listener := range h.listeners {
		err = errors.Join(err, ignoreConnections(listener))
	}
	if err := errors.Join(err, h.reload(h.files)); err != nil {
		log.Warn("cannot drain HAProxy, so running requests may fail", "err", err)
	}
	return d
}

// finished takes a step, and reports whether the address may go.
func (d *drain) finished() bool {
	if d.stats == nil {
		return true
	}

	d.quiet++
	table, err := d.stats.ask("show stat -1 2 -1") // the backends
	if hasRequests(table) {
		d.quiet = 0
	}
	if err == nil && d.quiet < quietSteps && time.Now().Before(d.deadline) {
		return false
	}

	d.stats.Close()
	d.stats = nil
	d.haproxy.endRetired() // while the machine has the address, so that the clients learn of it
	return true
}

// end lets the machine accept connections again.
func (d *drain) end() {
	if d.stats != nil {
		d.stats.Close()
	}
	for _, listener := range d.haproxy.listeners {
		if err := acceptConnections(listener); err != nil {
			d.log.Error("cannot accept connections again: run systemctl restart localsnap-balancer", "err", err)
		}
	}
}

// hasRequests reports whether a backend other than that of the streams has a session, in HAProxy's CSV statistics.
func hasRequests(table string) bool {
	const name, kind, sessions = 0, 1, 4
	for line := range strings.Lines(table) {
		fields := strings.Split(strings.TrimSpace(line), ",")
		isBackend := len(fields) > sessions && fields[kind] == "BACKEND"
		if isBackend && fields[name] != "streams" && fields[sessions] != "0" {
			return true
		}
	}
	return false
}

// A statsSession is a connection to HAProxy's command line.
type statsSession struct {
	net.Conn
	replies *bufio.Reader
}

func openStats(socket string) (*statsSession, error) {
	conn, err := net.DialTimeout("unix", socket, checkTimeout)
	if err != nil {
		return nil, err
	}

	const maxReplies = 16 << 20 // bytes; a whole drain needs far less
	s := &statsSession{conn, bufio.NewReader(io.LimitReader(conn, maxReplies))}
	if _, err := s.ask("prompt"); err != nil { // keeps the connection open between commands
		conn.Close()
		return nil, err
	}
	return s, nil
}

// ask returns the reply to a command, up to the next prompt.
func (s *statsSession) ask(command string) (string, error) {
	if err := s.SetDeadline(time.Now().Add(checkTimeout)); err != nil {
		return "", err
	}
	if _, err := io.WriteString(s, command+"\n"); err != nil {
		return "", err
	}
	return s.replies.ReadString('>')
}
