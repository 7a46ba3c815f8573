package api

import (
	"crypto/tls"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/chunkserver/wire/identity"
)

// isolated is a server that has lost its quorum.
type isolated struct{ *world }

func (isolated) Leader() (string, bool, bool) { return "", false, false }

func (isolated) Quorum() client.QuorumReply {
	return client.QuorumReply{
		Leadership: client.LeaderMissing, Server: "m1", Address: "10.0.0.1:5555", Isolated: true,
		Unreachable: []client.UnreachableServer{{ID: "m2", Address: "10.0.0.2:5555"}},
	}
}

// Every caller learns that there is no leader, and only an administrator learns more.
func TestQuorumNamesServersOnlyToAdministrators(t *testing.T) {
	w, ca := newTokenWorld(t), newAuthority(t)
	w.expect("boss", "CreateToken&For=ann&Hash="+hashOfSecret("ann"), succeeds)
	w.expect("boss", "CreateToken&For=watch&Admin=1&Readonly=1&Hash="+hashOfSecret("watch"), succeeds)
	w.expect("boss", "CreateToken&For=guest&Admin=1&Seconds=60&Hash="+hashOfSecret("expired"), succeeds)
	later := func() time.Time { return w.now.Add(time.Hour) }
	handler := (&Server{Metadata: isolated{w.world}, Identity: ca.server(t), Now: later}).Handler()
	applied := w.fsm.Applied()
	for name, test := range map[string]struct {
		token string
		state *tls.ConnectionState
		told  bool
	}{
		"an administrator's token":       {token: "boss", told: true},
		"a read-only one":                {token: "watch", told: true},
		"an administrator's certificate": {state: ca.shown(t, identity.Admin, "root"), told: true},
		"a user's token":                 {token: "ann"},
		"an expired token":               {token: "expired"},
		"an unknown token":               {token: "guess"},
		"a user's certificate":           {state: ca.shown(t, identity.User, "ann")},
		"a node's certificate":           {state: ca.shown(t, identity.Chunkserver, "m4")},
		"another cluster's certificate":  {state: newAuthority(t).shown(t, identity.Admin, "root")},
		"no credentials":                 {state: &tls.ConnectionState{}},
	} {
		r := httptest.NewRequest(http.MethodGet, "/quorum", nil)
		r.TLS = test.state
		if test.token != "" {
			r.Header.Set("Authorization", bearer+test.token)
		}
		reply := body(t, do(handler, r))
		told := strings.Contains(reply, "m2") || strings.Contains(reply, "10.0.0.")
		if !strings.Contains(reply, `"Leadership":"missing"`) || told != test.told {
			t.Errorf("%s gets %s", name, reply)
		}
	}
	if w.fsm.Applied() != applied {
		t.Error("a request has changed the state")
	}
}
