package cluster

import (
	"bytes"
	"context"
	"errors"
	"io"
	"math/rand/v2"
	"net"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/localsnap/localsnap/internal/sleep"
)

// A messageKind is a kind of request, with its reply. The first five are the library's numbers on the wire.
type messageKind byte

const (
	kindEntries messageKind = iota
	kindVote
	kindSnapshot
	kindTimeoutNow
	kindPreVote
	kindHeartbeat
	kindHandshake
	messageKinds
)

// kindOf returns the kind of a request after the handshake. msgpack writes a field's name before its value.
func kindOf(request []byte) messageKind {
	kind := messageKind(request[0])
	atStart := bytes.Contains(request, []byte("PrevLogEntry\x00"))
	if kind == kindEntries && atStart && bytes.Contains(request, []byte("Entries\xc0")) {
		return kindHeartbeat
	}
	return kind
}

// A trouble is one thing that can go wrong with a request or its reply.
type trouble int

const (
	noTrouble trouble = iota
	losesRequests
	losesReplies
	delaysRequests
	delaysReplies
	duplicates
	troubles
)

// A climate holds the rates of the troubles for a whole run.
type climate struct {
	rate     [messageKinds]float64 // of the links that have a trouble with that kind
	favorite [messageKinds]trouble // half of those have this one, unless it is noTrouble
	delay    time.Duration         // the longest
}

// newClimate treats all kinds alike in one run of three. Otherwise each kind has its own rate and favorite.
func newClimate(r *rand.Rand) climate {
	c := climate{delay: pick[time.Duration](r, 300, 800, 1500, 3000) * time.Millisecond}
	alike, rate := r.IntN(3) == 0, pick(r, 0.15, 0.3, 0.5)
	for kind := range messageKinds {
		c.rate[kind] = rate
		if !alike {
			c.rate[kind], c.favorite[kind] = pick(r, 0, 0.1, 0.5, 0.8), trouble(r.IntN(int(troubles)))
		}
	}
	return c
}

// A channel carries the requests of one kind from one member to another, and their replies.
type channel struct {
	from, to string
	kind     messageKind
}

// A condition is the current state of a channel.
type condition struct {
	trouble trouble
	rate    float64 // of the messages that it strikes
	silent  bool    // a loss ends in a timeout, and not in a reset
}

// flakyNetwork decides the fate of each request and each reply, until faults ends.
type flakyNetwork struct {
	*network
	faults  context.Context
	referee *referee
	copies  sync.WaitGroup // requests that travel without their sender

	mu         sync.Mutex
	random     *rand.Rand
	climate    climate
	conditions map[channel]condition // drawn at their first use after a change
	isolated   string                // a member whose requests are all lost
	unreached  string                // a member to which all requests are lost
	pauses     map[string]time.Time  // when each member continues
}

func newFlakyNetwork(faults context.Context, ref *referee, r *rand.Rand) *flakyNetwork {
	return &flakyNetwork{
		network: newNetwork(), faults: faults, referee: ref, random: r,
		conditions: make(map[channel]condition), pauses: make(map[string]time.Time),
	}
}

// change gives all channels new conditions, and cuts off a member in one or both directions.
func (n *flakyNetwork) change(c climate, isolated string) {
	n.mu.Lock()
	defer n.mu.Unlock()
	clear(n.conditions)
	n.climate, n.isolated, n.unreached = c, isolated, pick(n.random, isolated, "")
	n.referee.event("the network changes; %q cannot send, and %q cannot receive", n.isolated, n.unreached)
}

// healSoon waits a moment and then ends the isolation of a member, in half of the calls. A new leader calls it
// before its first write, because the return of the old leader at that time reaches states that are rare otherwise.
func (n *flakyNetwork) healSoon() {
	n.mu.Lock()
	heals, after := n.isolated != "" && n.random.IntN(2) == 0, atMost(n.random, 300*time.Millisecond)
	climate := n.climate
	n.mu.Unlock()
	if heals && sleep.For(n.faults, after) == nil {
		n.change(climate, "")
	}
}

func (n *flakyNetwork) pause(id string, d time.Duration) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if time.Now().After(n.pauses[id].Add(time.Second)) { // a series of pauses would count as a hanging disk
		n.pauses[id] = time.Now().Add(d)
		n.referee.event("%s pauses for %v", id, d)
		n.referee.count("pauses")
	}
}

func (n *flakyNetwork) pausedFor(id string) time.Duration {
	n.mu.Lock()
	defer n.mu.Unlock()
	return max(0, time.Until(n.pauses[id]))
}

// awaitRunning waits while a member is paused.
func (n *flakyNetwork) awaitRunning(id string) { _ = sleep.For(n.faults, n.pausedFor(id)) }

// A fate is what happens to one request and its reply.
type fate struct {
	trouble trouble
	silent  bool
	delay   time.Duration // of the request, its duplicate or the reply
}

func (n *flakyNetwork) fateOf(ch channel) fate {
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.faults.Err() != nil {
		return fate{}
	}
	c, drawn := n.conditions[ch]
	if !drawn {
		c = n.drawLocked(ch)
		n.conditions[ch] = c
	}
	if n.random.Float64() >= c.rate {
		return fate{}
	}
	return fate{c.trouble, c.silent, atMost(n.random, n.climate.delay)}
}

func (n *flakyNetwork) drawLocked(ch channel) condition {
	r := n.random
	c := condition{rate: pick(r, 0.3, 1), silent: r.IntN(4) == 0}
	switch favorite := n.climate.favorite[ch.kind]; {
	case ch.from == n.isolated, ch.to == n.unreached:
		c.trouble, c.rate = losesRequests, 1
	case r.Float64() >= n.climate.rate[ch.kind]:
	case favorite != noTrouble && r.IntN(2) == 0:
		c.trouble = favorite
	default:
		c.trouble = 1 + trouble(r.IntN(int(troubles-1)))
	}
	return c
}

func (n *flakyNetwork) dialer(from Server) func(context.Context, string) (net.Conn, error) {
	dial := n.network.dialer(from.Raft)
	return func(ctx context.Context, address string) (net.Conn, error) {
		conn, err := dial(ctx, address)
		if err != nil {
			return nil, err
		}
		to, _, _ := strings.Cut(address, ":")
		c := &flakyConn{Conn: conn, net: n, from: from.ID, to: to}
		c.redial = func() (net.Conn, error) { return dial(n.faults, address) }
		c.open, c.close = context.WithCancel(n.faults)
		return c, nil
	}
}

// requestTimeout is how long a member waits for a reply.
const requestTimeout = 2 * time.Second

var errConnectionReset = errors.New("connection reset")

// A flakyConn is the dialer's end of a connection. Each Write is one request, except within a snapshot.
//
// A connection pairs each reply with its request, so a reply cannot arrive twice. It can belong to the second
// delivery of a request, though: a duplicate may overtake the original.
type flakyConn struct {
	net.Conn
	net      *flakyNetwork
	from, to string
	redial   func() (net.Conn, error)
	open     context.Context // ends with the connection or the faults
	close    context.CancelFunc

	greeting []byte
	snapshot bool // the rest of the connection is a snapshot
	dead     bool // nothing arrives any more
	reply    fate // of the next reply
}

func (c *flakyConn) Close() error {
	c.close()
	return c.Conn.Close()
}

func (c *flakyConn) Write(p []byte) (int, error) {
	_ = sleep.For(c.open, c.net.pausedFor(c.from))
	if c.dead {
		return len(p), nil
	}
	if c.snapshot {
		return c.Conn.Write(p)
	}
	kind := kindHandshake
	if c.greeting == nil {
		c.greeting = slices.Clone(p)
	} else {
		kind = kindOf(p)
	}
	c.snapshot = kind == kindSnapshot
	f := c.net.fateOf(channel{c.from, c.to, kind})
	c.reply = f
	delay := c.net.pausedFor(c.to)
	switch f.trouble {
	case losesRequests:
		c.net.referee.count("lost requests")
		if !f.silent {
			c.Close()
			return 0, errConnectionReset
		}
		c.dead = true
		return len(p), nil
	case delaysRequests:
		delay += f.delay
	case duplicates:
		c.net.referee.count("duplicates")
		c.sendCopy(kind, p, delay+f.delay)
		delay += f.delay % (20 * time.Millisecond) // the duplicate is first if its delay is short
	}
	if delay >= requestTimeout { // the request arrives after its sender has stopped waiting
		c.sendCopy(kind, p, delay)
		c.dead = true
		return len(p), nil
	}
	_ = sleep.For(c.open, delay)
	return c.Conn.Write(p)
}

// sendCopy delivers a request later, on a connection of its own, and ignores the reply.
func (c *flakyConn) sendCopy(kind messageKind, request []byte, after time.Duration) {
	greeting, request := c.greeting, slices.Clone(request)
	c.net.copies.Go(func() {
		if sleep.For(c.net.faults, after) != nil {
			return
		}
		conn, err := c.redial()
		if err != nil {
			return
		}
		defer conn.Close()
		// The errors below only mean that the copy is lost too.
		_ = conn.SetDeadline(time.Now().Add(requestTimeout))
		_, _ = conn.Write(greeting)
		if receive(conn, new(reply)) == nil && kind != kindHandshake {
			_, _ = conn.Write(request)
			_, _ = conn.Read(make([]byte, 1))
		}
	})
}

func (c *flakyConn) Read(p []byte) (int, error) {
	n, err := c.Conn.Read(p)
	if err != nil {
		return n, err
	}
	f := c.reply
	c.reply = fate{}
	tooLate := f.trouble == delaysReplies && f.delay >= requestTimeout
	if f.trouble == losesReplies || tooLate {
		c.net.referee.count("lost replies")
		if f.silent || tooLate {
			_, _ = io.Copy(io.Discard, c.Conn) // until the deadline
		}
		c.Close()
		return 0, errConnectionReset
	}
	if f.trouble == delaysReplies {
		_ = sleep.For(c.open, f.delay)
	}
	_ = sleep.For(c.open, c.net.pausedFor(c.from))
	return n, nil
}
