package supervisor

import (
	"bufio"
	"errors"
	"io"
	"log/slog"
	"net"
	"slices"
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
	sessions, err := d.stats.ask("show sess") // a stopping HAProxy 2.4 omits its backends from "show stat"
	if hasRequests(sessions) {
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

// hasRequests reports whether HAProxy's list of sessions has one that is neither a stream nor that of the command line.
func hasRequests(sessions string) bool {
	for line := range strings.Lines(sessions) {
		fields := strings.Fields(line)
		if slices.Contains(fields, "fe=api") && !slices.Contains(fields, "be=streams") {
			return true
		}
	}
	return false
}

const (
	// prompt ends each reply. A reply can contain ">" too, as in "be=<NONE>", but not at the start of a line.
	prompt = "\n> "
	// maxReply bounds one reply, in bytes. HAProxy has at most 4,096 sessions, each with a line of about 300 bytes.
	maxReply = 16 << 20
)

// A statsSession is a connection to HAProxy's command line.
type statsSession struct{ net.Conn }

func openStats(socket string) (*statsSession, error) {
	conn, err := net.DialTimeout("unix", socket, checkTimeout)
	if err != nil {
		return nil, err
	}

	s := &statsSession{conn}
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

	var reply strings.Builder
	for input := bufio.NewReader(io.LimitReader(s, maxReply)); !strings.HasSuffix(reply.String(), prompt); {
		b, err := input.ReadByte()
		if err != nil {
			return "", err
		}
		reply.WriteByte(b)
	}
	return reply.String(), nil
}
