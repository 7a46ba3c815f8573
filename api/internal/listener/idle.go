package listener

import (
	"net"
	"net/http"
	"time"
)

// minIdle is how long a connection must have been idle before it is closed to make room. A client that has been idle
// for less is likely to send its next request at that moment.
const minIdle = 500 * time.Millisecond

// TrackIdle is the ConnState hook of the HTTP server. It tells the listener which connections it may close.
func TrackIdle(conn net.Conn, state http.ConnState) {
	c := Below(conn)
	if c == nil {
		return
	}

	l := c.of
	l.mu.Lock()
	defer l.mu.Unlock()
	l.endIdleLocked(c)

	awaitsRequest := state == http.StateNew || state == http.StateIdle
	if awaitsRequest && l.conns[c] {
		c.idleEntry, c.idleSince = l.idle.PushBack(c), time.Now()
	}
}

func (l *Listener) endIdleLocked(c *Conn) {
	if c.idleEntry != nil {
		l.idle.Remove(c.idleEntry)
		c.idleEntry = nil
	}
}

// takeSlot waits until the listener may have another connection.
func (l *Listener) takeSlot() error {
	for {
		var retry <-chan time.Time
		if full := len(l.slots) == cap(l.slots); full {
			retry = time.After(l.closeLongestIdle())
		}

		select {
		case l.slots <- struct{}{}:
			return nil
		case <-retry:
		case <-l.closed:
			return net.ErrClosed
		}
	}
}

// closeLongestIdle closes one connection, if it has been idle for minIdle. It returns the delay of the next attempt.
func (l *Listener) closeLongestIdle() time.Duration {
	conn, wait := l.condemnLongestIdle()
	if conn != nil {
		conn.Close()
	}
	return wait
}

// condemnLongestIdle marks that connection as stale, so that a request which arrives on it now is not executed.
func (l *Listener) condemnLongestIdle() (conn *Conn, wait time.Duration) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.idle.Len() == 0 {
		return nil, minIdle
	}

	conn = l.idle.Front().Value.(*Conn)
	if left := minIdle - time.Since(conn.idleSince); left > 0 {
		return nil, left
	}
	conn.stale.Store(true)
	return conn, minIdle
}
