package listener

import (
	"container/list"
	"net"
	"sync/atomic"
	"time"
)

// A Conn is a connection that a [Listener] has accepted. Stale and Stream accept a nil Conn.
type Conn struct {
	net.Conn
	of        *Listener
	stale     atomic.Bool
	streaming atomic.Bool

	// The listener's mutex guards these.
	idleEntry *list.Element // in Listener.idle; nil while the connection has a request
	idleSince time.Time
}

// Below returns the Conn on which conn runs, through any layers such as TLS. It returns nil if there is none.
func Below(conn net.Conn) *Conn {
	for {
		switch c := conn.(type) {
		case *Conn:
			return c
		case interface{ NetConn() net.Conn }:
			conn = c.NetConn()
		default:
			return nil
		}
	}
}

// Stale reports whether the connection is older than a call of [Listener.Reset], or was closed to make room. The
// server must then execute none of its requests, although it may have read one already.
func (c *Conn) Stale() bool { return c != nil && c.stale.Load() }

// Stream keeps [Listener.Reset] from closing the connection, until the caller calls end.
func (c *Conn) Stream() (end func()) {
	if c == nil {
		return func() {}
	}
	c.streaming.Store(true)
	return func() { c.streaming.Store(false) }
}

// NetConn returns the underlying connection.
func (c *Conn) NetConn() net.Conn { return c.Conn }

// Close closes the connection, and lets the listener accept another.
func (c *Conn) Close() error {
	defer c.of.forget(c)
	return c.Conn.Close()
}
