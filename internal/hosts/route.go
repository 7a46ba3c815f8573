package hosts

import (
	"context"
	"net"
)

// A Route opens a connection that leads to a TCP address, possibly through another one. It may call [Dial].
type Route func(ctx context.Context, d *net.Dialer, address string) (net.Conn, error)

type routeKey struct{}

// WithRoute returns a context with which [Dial] leaves the connection to r. The context carries r through
// the dialers that wrap Dial, so they check the peer's identity as on a direct connection.
func WithRoute(ctx context.Context, r Route) context.Context {
	return context.WithValue(ctx, routeKey{}, r)
}
