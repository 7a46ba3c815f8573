package role

import (
	"context"
	"crypto/tls"
	"encoding/json"
	"errors"
	"log/slog"
	"net"
	"net/http"
	"net/http/httptest"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/google/uuid"

	"github.com/localsnap/localsnap/api"
	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/chunkserver/inventory"
	"github.com/localsnap/localsnap/chunkserver/volume"
	"github.com/localsnap/localsnap/chunkserver/wire"
	"github.com/localsnap/localsnap/chunkserver/wire/identity"
	"github.com/localsnap/localsnap/cluster/address"
	"github.com/localsnap/localsnap/cmd/role/scrape"
	"github.com/localsnap/localsnap/integration/testkit/polltest"
	"github.com/localsnap/localsnap/integration/testkit/tier"
)

const testDay = 24 * time.Hour

// issueFor issues a test identity, creating the certificate authority if necessary.
func issueFor(t *testing.T, ca string, valid time.Duration, roles ...identity.Role) *identity.Identity {
	t.Helper()
	if _, err := identity.Certificates(ca); err != nil {
		if err := identity.NewAuthority(ca, 3*testDay); err != nil {
			t.Fatal(err)
		}
	}
	dir := t.TempDir()
	if err := identity.Issue(ca, dir, identity.Holder{Name: "ann", Roles: roles}, []string{"127.0.0.1"}, valid); err != nil {
		t.Fatal(err)
	}
	id, err := identity.Open(dir, slog.New(slog.DiscardHandler))
	if err != nil {
		t.Fatal(err)
	}
	return id
}

// userWith returns a client of the API that shows a certificate.
func userWith(t *testing.T, id *identity.Identity, addresses ...address.Server) *client.Client {
	users := client.New(address.Texts(addresses)...)
	dial := id.Dialer(identity.Server)
	users.HTTP.Transport = &http.Transport{DialContext: func(ctx context.Context, _, at string) (net.Conn, error) { return dial(ctx, at) }}
	t.Cleanup(users.HTTP.CloseIdleConnections)
	return users
}

// knock reports whether a port rejects a certificate within the timeout.
func knock(t *testing.T, id *identity.Identity, at address.HostPort, patience time.Duration) (refused bool) {
	t.Helper()
	conn, err := id.Dialer(identity.Server)(t.Context(), at.String())
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	if err := conn.SetReadDeadline(time.Now().Add(patience)); err != nil {
		t.Fatal(err)
	}
	// Who is let in hears nothing, and is hung up on when it says nothing.
	_, err = conn.Read(make([]byte, 1))
	return strings.Contains(err.Error(), "tls: bad certificate")
}

// A cluster with TLS on every connection works normally, and rejects peers without a suitable
// certificate.
func TestSecuredCluster(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	ca := filepath.Join(t.TempDir(), "ca")
	d := &Dev{Identity: issueFor(t, ca, testDay, identity.Server, identity.Chunkserver, identity.Gateway)}
	plain := d.start(t)
	ctx, cancel := context.WithTimeout(t.Context(), patience)
	defer cancel()
	var addresses []address.Server
	var controls []string
	for _, s := range d.servers {
		addresses = append(addresses, address.Server{HostPort: address.Loopback(s.api.Addr().(*net.TCPAddr).Port)})
		controls = append(controls, s.control.Addr().String())
	}
	admin := userWith(t, issueFor(t, ca, testDay, identity.Admin), addresses...)
	secret, hash := client.NewToken()
	if err := admin.CreateToken(ctx, client.CreateTokenRequest{Hash: hash, For: "ann"}); err != nil {
		t.Fatal(err)
	}
	anonymous, err := identity.Open(ca, slog.New(slog.DiscardHandler)) // has no certificate, but knows the authority's
	if err != nil {
		t.Fatal(err)
	}
	for _, server := range addresses { // those that follow pass requests on, and say whose they are
		withCertificate := userWith(t, issueFor(t, ca, testDay, identity.User), server)
		withToken := userWith(t, anonymous, server)
		withToken.Token = secret
		for _, ann := range []*client.Client{withCertificate, withToken} {
			if err := ann.CreateFile(ctx, client.CreateFileRequest{User: "ann", File: "/v", Size: 1}); err != nil {
				t.Fatal(err)
			}
			if err := ann.CreateFile(ctx, client.CreateFileRequest{User: "bob", File: "/w", Size: 1}); !client.Refused(err, client.InvalidUser) {
				t.Errorf("ann asks as bob: %v", err)
			}
			if _, err := ann.ListChunkservers(ctx, client.ListChunkserversRequest{}); !client.Refused(err, client.InvalidUser) {
				t.Errorf("ann administers: %v", err)
			}
		}
		if _, err := userWith(t, issueFor(t, ca, testDay, identity.Admin), server).ListChunkservers(ctx, client.ListChunkserversRequest{}); err != nil {
			t.Errorf("an administrator: %v", err)
		}
	}

	told, err := scrape.Role(ctx, AdminClient(d.gateway.Dir), "http://admin")
	if ends := told.Sum("localsnap_certificate_expiry_timestamp_seconds"); err != nil || ends < float64(time.Now().Unix()) {
		t.Errorf("the gateway reports certificate expiry %v, %v", ends, err)
	}

	// attach tries to be a gateway, for which a refusal is no reason to give up.
	attach := func(id *identity.Identity, patience time.Duration) error {
		ctx, cancel := context.WithTimeout(ctx, patience)
		defer cancel()
		s, err := volume.Connect(volume.Config{
			Servers: controls, Gateway: "g", Run: uuid.NewString(), Log: slog.New(slog.DiscardHandler),
			Dial: id.Dialer(identity.Server, identity.Chunkserver),
		})
		if err != nil {
			t.Fatal(err)
		}
		defer s.Close()
		v, err := s.Attach(ctx, wire.Open{Path: "/v"})
		if err != nil {
			return err
		}
		if err := v.WriteAt(ctx, []byte("secured"), 0); err != nil {
			t.Error(err)
		}
		return v.Close(ctx)
	}
	if err := attach(issueFor(t, ca, testDay, identity.Gateway), patience); err != nil {
		t.Errorf("a gateway: %v", err)
	}
	if _, err := userWith(t, issueFor(t, ca, testDay, identity.Gateway), addresses...).ListFile(ctx, client.ListFileRequest{User: "ann", Dir: "/"}); !client.Refused(err, client.InvalidUser) {
		t.Errorf("a gateway asks as a user: %v", err)
	}
	// Each port is for those who have something to do there.
	for port, allowed := range map[address.HostPort][]identity.Role{
		addresses[0].Raft():      {identity.Server},
		addresses[0].Control():   {identity.Server, identity.Chunkserver, identity.Gateway},
		d.chunkservers[0].Listen: {identity.Server, identity.Chunkserver, identity.Gateway},
	} {
		for _, role := range []identity.Role{identity.Server, identity.Chunkserver, identity.Gateway, identity.User, identity.Admin} {
			wait := patience // for the refusal to come
			if slices.Contains(allowed, role) {
				wait = 20 * time.Millisecond
			}
			refused := knock(t, issueFor(t, ca, testDay, role), port, wait)
			if refused == slices.Contains(allowed, role) {
				t.Errorf("port %s refuses the certificate of a %s: %t", port, role, refused)
			}
		}
	}

	var refusals sync.WaitGroup
	for name, id := range map[string]*identity.Identity{
		"a chunkserver":            issueFor(t, ca, testDay, identity.Chunkserver),
		"a user":                   issueFor(t, ca, testDay, identity.User),
		"one of another authority": issueFor(t, filepath.Join(t.TempDir(), "ca"), testDay, identity.Gateway),
		"anonymous":                nil,
	} {
		refusals.Go(func() {
			if attach(id, time.Second) == nil {
				t.Errorf("%s was taken for a gateway", name)
			}
		})
	}
	refusals.Go(func() {
		ctx, cancel := context.WithTimeout(ctx, time.Second)
		defer cancel()
		if plain.DeleteFile(ctx, client.DeleteFileRequest{User: "ann", File: "/v"}) == nil {
			t.Error("the API takes requests that are not secured")
		}
	})
	refusals.Wait()
}

// A role whose certificate has expired still exports its expiry time.
func TestExpiredCertificateIsReported(t *testing.T) {
	t.Parallel()
	id := issueFor(t, filepath.Join(t.TempDir(), "ca"), -time.Minute, identity.Gateway)
	told, err := processRegistry(id).Gather()
	if err != nil {
		t.Fatal(err)
	}
	m := make(scrape.Metrics)
	for _, family := range told {
		m[family.GetName()] = family
	}
	if got, end := m.Sum("localsnap_certificate_expiry_timestamp_seconds"), id.Certificate().NotAfter; got != float64(end.Unix()) {
		t.Errorf("certificate expiry metric = %v, want %v", got, end.Unix())
	}
}

// A node that rejects a server's certificate for its dates sends it a notice, and nothing else.
func TestNodeReportsItsClockToAServerThatItRejects(t *testing.T) {
	t.Parallel()
	ca := filepath.Join(t.TempDir(), "ca")
	own, expired := issueFor(t, ca, testDay, identity.Gateway), issueFor(t, ca, time.Nanosecond, identity.Server)
	polltest.Await(t, "the certificate to expire", func() bool { return expired.Valid() != nil })
	notices := make(chan inventory.Notice, 1)
	server := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		var notice inventory.Notice
		_, err := expired.Caller(*r.TLS, identity.Gateway)
		if err := errors.Join(err, json.NewDecoder(r.Body).Decode(&notice)); err != nil || r.URL.Path != inventory.NoticePath {
			t.Errorf("%s: %v", r.URL.Path, err)
		}
		notices <- notice
		_ = json.NewEncoder(w).Encode(inventory.Orders{Forget: []int{1}})
	}))
	server.Listener = tls.NewListener(server.Listener, expired.Meet())
	server.Start()
	defer server.Close()
	n := &Node{Host: "m1", Address: address.Loopback(1), Identity: own, log: slog.New(slog.DiscardHandler)}
	r := reporter{Node: n, transport: api.Speak("m1", own), leader: server.Listener.Addr().String()}
	if orders, err := r.send(t.Context(), inventory.Report{}); err == nil || len(orders.Forget) > 0 {
		t.Errorf("got %+v, %v from an unverified server", orders, err)
	}
	select {
	case got := <-notices:
		if !got.Rejects || got.Name != "m1" || time.Since(got.Clock) > patience {
			t.Errorf("got %+v", got)
		}
	default:
		t.Error("no notice has arrived")
	}
}
