package api

import (
	"context"
	"errors"
	"net"
	"net/http"
	"net/http/httptest"
	"net/http/httptrace"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/integration/testkit/memnet"
	"github.com/localsnap/localsnap/integration/testkit/tier"
)

// A stalledListener accepts its first connection late. The kernel completes TCP connections meanwhile.
type stalledListener struct {
	net.Listener
	stall func()
}

func (l stalledListener) Accept() (net.Conn, error) {
	l.stall()
	return l.Listener.Accept()
}

func TestHandshakeOutlastsAStalledServer(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	ca := newAuthority(t)
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	stall := sync.OnceFunc(func() { time.Sleep(2 * connectSteps * connectStep) })
	server := runOn(t, &Server{Metadata: &member{}, Identity: ca.server(t)}, stalledListener{l, stall})

	peers := newPeers(ca.server(t), nil)
	defer peers.CloseIdleConnections()
	response, err := peers.Get("http://" + server.address + "/healthz")
	if err != nil {
		t.Fatal(err)
	}
	response.Body.Close()
}

func TestDialOfASilentMachineEndsAfterASecond(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		silent := func(ctx context.Context, _ string) (net.Conn, error) {
			<-ctx.Done()
			return nil, ctx.Err()
		}

		began := time.Now()
		if _, err := dialPeer(t.Context(), silent, "dead"); !errors.Is(err, errNoConnection) || time.Since(began) != time.Second {
			t.Errorf("after %v: %v", time.Since(began), err)
		}
	})
}

// A frozen leader's kernel accepts the connection, but the handshake does not end. The request has not been sent, so
// even one that cannot be repeated goes to the successor at once.
func TestHandshakeWithAFrozenLeaderHoldsNoRequest(t *testing.T) {
	t.Parallel()
	for _, action := range []string{"DeletePool&Name=p", "TransferLeadership"} {
		synctest.Test(t, func(t *testing.T) {
			l := memnet.Listen()
			successor := http.Server{Handler: http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
				w.Write([]byte(`{"Code":"0","Detail":"from the successor"}`))
			})}
			go successor.Serve(l)
			defer successor.Close()

			dial := func(ctx context.Context, address string) (net.Conn, error) {
				if address != "frozen:1" {
					return memnet.Dial(ctx, address)
				}
				httptrace.ContextClientTrace(ctx).ConnectDone("tcp", address, nil)
				<-ctx.Done()
				return nil, ctx.Err()
			}
			follower := &member{leader: "frozen:1"}
			service := (&Server{Metadata: follower, Dial: dial}).service(nil)
			defer service.peers.CloseIdleConnections()
			const election = 1500 * time.Millisecond
			time.AfterFunc(election, func() { follower.follow(l.Addr().String()) })

			request, began := httptest.NewRequest(http.MethodGet, servicePath+"?Version=1.5&Action="+action, nil), time.Now()
			expect(t, body(t, do(service.routes(), request)), client.OK, "from the successor")
			if took := time.Since(began); took > election+3*pollInterval {
				t.Errorf("%s has taken %v", action, took)
			}
		})
	}
}
