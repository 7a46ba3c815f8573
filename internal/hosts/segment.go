package hosts

import (
	"context"
	"net"
	"syscall"
)

type segmentKey struct{}

// WithMaxSegment returns a context with which [Dial] limits the TCP segments of both directions to size
// bytes. The limit must be set before the connection opens, so it has to pass through the dialers that
// wrap Dial.
func WithMaxSegment(ctx context.Context, size int) context.Context {
	return context.WithValue(ctx, segmentKey{}, size)
}

// limitSegments returns d, or a copy that applies the limit in ctx.
func limitSegments(ctx context.Context, d *net.Dialer) *net.Dialer {
	size, ok := ctx.Value(segmentKey{}).(int)
	if !ok {
		return d
	}
	limited := *d
	limited.Control = maxSegment(size)
	return &limited
}

// A control sets up a socket before it connects or listens.
type control = func(network, address string, raw syscall.RawConn) error
