package role

import (
	"context"
	"errors"
	"net"
	"slices"
	"sync/atomic"
	"testing"

	"github.com/localsnap/localsnap/chunkserver/wire"
	"github.com/localsnap/localsnap/cluster/address"
)

// deafConn, once armed, drops the data it receives and closes the connection.
type deafConn struct {
	net.Conn
	armed *atomic.Bool
}

func (c deafConn) Read(p []byte) (int, error) {
	n, err := c.Conn.Read(p)
	if c.armed.CompareAndSwap(true, false) {
		c.Close()
		return 0, errors.New("cut by the test")
	}
	return n, err
}

// The reply to an attach is lost and the gateway retries. No attachment is leaked.
func TestLostAnswerLeavesNothingAttached(t *testing.T) {
	virtual(t, func(t *testing.T) {
		v := startViews(t)
		v.create("/v", 1)
		var armed atomic.Bool
		servers := address.Controls(v.addresses)
		session := connectGateway(t, servers, "deaf", func(ctx context.Context, address string) (net.Conn, error) {
			conn, err := dialerOf(t)(ctx, address)
			if err == nil && slices.Contains(servers, address) {
				conn = deafConn{conn, &armed}
			}
			return conn, err
		})
		_, err := session.List(v.ctx, "")
		v.must(err, "list")
		for _, readOnly := range []bool{false, true} {
			armed.Store(true)
			view, err := session.Attach(v.ctx, wire.Open{Path: "/v", ReadOnly: readOnly})
			v.must(err, "attach")
			v.must(view.Close(v.ctx), "detach")
			if armed.Load() {
				t.Fatal("no answer was lost")
			}
		}
		v.delete("/v")
	})
}
