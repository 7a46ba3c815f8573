package hosts

import (
	"cmp"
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
	limited.Control = setOption(syscall.IPPROTO_TCP, syscall.TCP_MAXSEG, size)
	return &limited
}

// setOption returns a Control function that sets a socket option.
func setOption(level, name, value int) func(network, address string, raw syscall.RawConn) error {
	return func(_, _ string, raw syscall.RawConn) error {
		var failure error
		err := raw.Control(func(fd uintptr) { failure = syscall.SetsockoptInt(int(fd), level, name, value) })
		return cmp.Or(err, failure)
	}
}
