package integration

import (
	"fmt"
	"net/http"
	"sync/atomic"
	"testing"

	"github.com/localsnap/localsnap/integration/internal/balancer"
)

// With TLS, a load balancer sends users' tokens only to the metadata servers, and not to other holders of a certificate.
func TestBalancerVerifiesServers(t *testing.T) {
	eachBalancer(t, func(t *testing.T, kind balancer.Kind) {
		cases := map[string]struct {
			servers fakeServers
			trusted bool
		}{
			"the servers":     {fakeServers{}, true},
			"another machine": {fakeServers{name: "g9", host: "127.0.0.9"}, false},
			"another role":    {fakeServers{name: "g9"}, false},
			"another cluster": {fakeServers{foreign: true}, false},
		}
		if kind == balancer.Caddy { // it checks the address, which all roles of a machine share
			delete(cases, "another role")
		}

		for holder, test := range cases {
			t.Run(holder, func(t *testing.T) {
				t.Parallel()
				var told atomic.Bool
				test.servers.serve = func(w http.ResponseWriter, r *http.Request) {
					told.Store(r.Header.Get("Authorization") != "")
					fmt.Fprint(w, r.Context().Value(http.LocalAddrContextKey))
				}
				front := test.servers.startBehind(t, kind)

				if test.trusted {
					front.awaitAllServers()
				} else if status, _, _ := front.get(t.Context(), "/"); status == http.StatusOK {
					t.Error("the request has succeeded")
				}
				if told.Load() != test.trusted {
					t.Errorf("the holder received the token: %t", told.Load())
				}
			})
		}
	})
}

// awaitAllServers repeats a request until each server has replied. Each must reply with its own address.
func (f *front) awaitAllServers() {
	f.t.Helper()
	replied := make(map[string]bool)
	err := wait(f.ctx, "a reply from each server", func() (bool, error) {
		if status, body, err := f.get(f.ctx, "/"); err == nil && status == http.StatusOK {
			replied[body] = true
		}
		return len(replied) == apiServers, nil
	})
	if err != nil {
		f.t.Fatal(err)
	}
}
