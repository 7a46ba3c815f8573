package cluster

import (
	"context"
	"errors"
	"math"
	"net"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/fsm"
)

// The voter waits for an entry that never arrives. If that wait outlived Close, synctest would panic at the test's end.
func TestCloseEndsTheCheckOfAPurge(t *testing.T) {
	virtual(t, func(t *testing.T) {
		r := startPurgeRig(newMembers(t, "a"))
		hello := r.lead.hello("a")
		hello.Purges = true
		conn, _, err := r.lead.dialMember(t.Context(), hello, server("a").Raft)
		if err != nil {
			t.Fatal(err)
		}

		question := purgeQuestion{Order: fsm.PurgeOrder{Volume: r.volume, UpTo: chunk.MaxSeq}, Entry: math.MaxUint64}
		if err := question.write(conn); err != nil {
			t.Fatal(err)
		}
		synctest.Wait()

		began := time.Now()
		r.stop(0)
		if took := time.Since(began); took >= r.lead.config.Timeout/2 {
			t.Errorf("Close took %v", took)
		}
	})
}

// A gatedListener accepts connections whose writes wait until gate is closed, even after Close.
type gatedListener struct {
	net.Listener
	gate chan struct{}
}

func (l gatedListener) Accept() (net.Conn, error) {
	conn, err := l.Listener.Accept()
	return gatedConn{conn, l.gate}, err
}

type gatedConn struct {
	net.Conn
	gate chan struct{}
}

func (c gatedConn) Write(p []byte) (int, error) {
	<-c.gate
	return c.Conn.Write(p)
}

func TestCloseWaitsForItsGoroutines(t *testing.T) {
	// Each function leaves a goroutine of the member waiting for gate.
	for name, stall := range map[string]func(ctx context.Context, n *Node, gate chan struct{}) error{
		"handshake": func(ctx context.Context, n *Node, _ chan struct{}) error {
			_, _, err := n.dialMember(ctx, n.hello("a"), server("a").Raft)
			return err
		},
		"request": func(ctx context.Context, n *Node, gate chan struct{}) error {
			_, err := n.submit(ctx, untracked, func() raft.Future {
				<-gate
				return completed{}
			})
			return err
		},
	} {
		t.Run(name, func(t *testing.T) {
			virtual(t, func(t *testing.T) {
				c, gate := newMembers(t, "a"), make(chan struct{})
				release := sync.OnceFunc(func() { close(gate) })
				defer release()
				c.config[0].Listener = gatedListener{c.net.listen(server("a").Raft), gate}
				n, err := Open(c.config[0])
				if err != nil {
					t.Fatal(err)
				}
				c.node[0] = n
				c.leader()

				ctx, cancel := context.WithTimeout(t.Context(), n.config.Timeout)
				defer cancel()
				if err := stall(ctx, n, gate); !errors.Is(err, context.DeadlineExceeded) {
					t.Fatalf("the stalled call has returned %v", err)
				}

				closed := make(chan error, 1)
				go func() { closed <- n.Close() }()
				<-n.stopped
				synctest.Wait()
				if len(closed) > 0 {
					t.Error("Close has returned before the goroutine")
				}

				release()
				if err := recv(t, closed); err != nil {
					t.Error(err)
				}
			})
		})
	}
}
