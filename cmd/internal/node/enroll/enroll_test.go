package enroll

import (
	"context"
	"crypto/sha256"
	"crypto/tls"
	"errors"
	"log/slog"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"reflect"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/google/uuid"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/chunkserver/wire/identity"
	"github.com/localsnap/localsnap/cluster"
	"github.com/localsnap/localsnap/cmd/internal/login/transport"
	"github.com/localsnap/localsnap/fsm"
)

const day = 24 * time.Hour

var discard = slog.New(slog.DiscardHandler)

func check(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func wantRejected(t *testing.T, err error, text string) {
	t.Helper()
	if !Rejected(err) || !strings.Contains(err.Error(), text) {
		t.Errorf("got %v, want a rejection with %q", err, text)
	}
}

// metadata is a state without Raft.
type metadata struct {
	mu     sync.Mutex
	state  *fsm.FSM
	leader string // another server's address, or "" if this one leads
}

func newMetadata(t *testing.T) *metadata {
	state, err := fsm.Open(filepath.Join(t.TempDir(), "fsm.db"))
	check(t, err)
	t.Cleanup(func() { state.Close() })
	m := &metadata{state: state}
	_, err = m.Do(t.Context(), fsm.Upgrade{Format: fsm.Format})
	check(t, err)
	return m
}

func (m *metadata) Do(_ context.Context, c fsm.Command) (any, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	r := m.state.Apply([]fsm.LogEntry{{Index: m.state.Applied() + 1, Data: fsm.Encode(c, fsm.Format)}})[0]
	return r.Value, r.Err
}

func (m *metadata) ReadLocal(fn func(*fsm.State) error) error { return m.state.View(fn) }

func (m *metadata) Leader() (string, bool, bool) { return m.leader, m.leader == "", true }

// members holds the IDs of the metadata servers of the cluster clusterID.
type members []string

var clusterID = uuid.UUID{1}

func (members) Cluster() uuid.UUID { return clusterID }

func (m members) Servers() (servers []cluster.Server) {
	for _, id := range m {
		servers = append(servers, cluster.Server{ID: id})
	}
	return servers
}

// machine is a certificate directory.
type machine struct {
	dir string
	*identity.Identity
}

func open(t *testing.T, dir string) machine {
	t.Helper()
	id, err := identity.Open(dir, discard)
	check(t, err)
	return machine{dir, id}
}

// testCluster is a CA and the first server.
type testCluster struct {
	t       *testing.T
	ca      string
	first   machine
	meta    *metadata
	address string
	members members
	// applicant is what joining machines report of themselves.
	applicant Applicant
	ahead     atomic.Int64 // offset of the servers' clock
	joins     atomic.Int64 // requests that carried a secret
}

func profile(name string, roles ...string) fsm.Profile {
	return fsm.Profile{Name: name, Roles: roles, Addresses: []string{"127.0.0.1"}}
}

func newCluster(t *testing.T) *testCluster {
	c := &testCluster{t: t, ca: t.TempDir(), meta: newMetadata(t)}
	check(t, identity.NewAuthority(c.ca, 1000*day))
	issuer, err := identity.NewIssuer(c.ca, 2000*day)
	check(t, err)
	dir := t.TempDir()
	e, err := identity.BeginEnrollment(dir, false)
	check(t, err)
	reply, err := First(issuer, e, profile("m1", "server"))
	check(t, err)
	check(t, e.Commit(reply.Chain, reply.Authorities, reply.Issuer))
	c.first = open(t, dir)
	c.address = c.serve(c.first, c.meta)
	return c
}

// serve runs a Server until the test ends, and returns its address.
func (c *testCluster) serve(m machine, meta *metadata) string {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	check(c.t, err)
	s := &Server{
		Metadata: meta, Members: &c.members, Identity: m.Identity, Log: discard, Servers: func() []string { return []string{l.Addr().String()} },
		now: func() time.Time { return time.Now().Add(time.Duration(c.ahead.Load())) },
	}
	server := &http.Server{ErrorLog: slog.NewLogLogger(discard.Handler(), slog.LevelWarn), Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path == pathJoin {
			c.joins.Add(1)
		}
		s.ServeHTTP(w, r)
	})}
	go server.Serve(tls.NewListener(l, m.Meet()))
	c.t.Cleanup(func() { server.Close() })
	return l.Addr().String()
}

func (c *testCluster) token(p fsm.Profile) Token {
	t := Token{Secret: uuid.NewString(), Servers: []string{c.address}}
	var err error
	var urls []string
	for _, server := range t.Servers {
		urls = append(urls, transport.URL(server))
	}
	commandLine := client.New(urls...)
	commandLine.HTTP.Transport = transport.New(transport.Config{TLS: func(host string) *tls.Config { return c.first.Reach(host, identity.Server) }})
	defer commandLine.HTTP.CloseIdleConnections()
	t.Fingerprint, err = Fingerprint(c.t.Context(), commandLine)
	check(c.t, err)
	_, err = c.meta.Do(c.t.Context(), fsm.CreateJoinToken{Hash: sha256.Sum256([]byte(t.Secret)), Profile: p, Expires: micros(time.Now().Add(time.Hour))})
	check(c.t, err)
	return t
}

// exchange uses a token without installing the certificate.
func (c *testCluster) exchange(t Token, dir string) (*identity.Enrollment, Reply, error) {
	e, err := identity.BeginEnrollment(dir, true)
	check(c.t, err)
	ctx, cancel := context.WithTimeout(c.t.Context(), time.Minute)
	defer cancel()
	reply, err := Join(ctx, t, e, c.applicant)
	return e, reply, err
}

func (c *testCluster) join(t Token, dir string) machine {
	c.t.Helper()
	e, reply, err := c.exchange(t, dir)
	check(c.t, err)
	check(c.t, e.Commit(reply.Chain, reply.Authorities, reply.Issuer))
	return open(c.t, dir)
}

// checkIn reports whether the machine's certificate was renewed.
func (c *testCluster) checkIn(m machine) (renewed bool, err error) {
	before := m.Certificate()
	_, err = CheckIn(c.t.Context(), m.Identity, []string{c.address})
	return !m.Certificate().Equal(before), err
}

func (c *testCluster) wantRenewed(m machine, want bool) {
	c.t.Helper()
	if renewed, err := c.checkIn(m); renewed != want || err != nil {
		c.t.Errorf("renewed: %t, %v; want %t", renewed, err, want)
	}
}

// A second cluster with the same CA has no record of the machine's key, so it cannot redirect the machine.
func TestCheckInSkipsForeignLeader(t *testing.T) {
	t.Parallel()
	c := newCluster(t)
	m := c.join(c.token(profile("m2", "gateway")), t.TempDir())
	stranger := c.serve(c.first, newMetadata(t))

	reply, err := CheckIn(t.Context(), m.Identity, []string{stranger, c.address})
	if err != nil || !reflect.DeepEqual(reply.Servers, []string{c.address}) {
		t.Errorf("the machine learns the servers %v, %v; want %s", reply.Servers, err, c.address)
	}
}

func TestJoin(t *testing.T) {
	t.Parallel()
	c := newCluster(t)
	token := c.token(profile("m2", "gateway"))
	dir := t.TempDir()
	_, _, err := c.exchange(token, dir) // interrupted before the certificate is installed
	check(t, err)
	_, _, err = c.exchange(token, t.TempDir())
	wantRejected(t, err, "already been used")
	gateway := c.join(token, dir)
	check(t, gateway.Serves(identity.Gateway, "127.0.0.1"))
	if gateway.Serves(identity.Server, "") == nil || gateway.Serves(identity.Gateway, "127.0.0.2") == nil || !gateway.Enrolled() {
		t.Errorf("the certificate does not match the token: %v, %v", gateway.Certificate().Subject, gateway.Certificate().IPAddresses)
	}
	if _, err := gateway.Issuer(); err == nil {
		t.Error("a gateway received the issuer")
	}
	if _, err := identity.BeginEnrollment(dir, false); !errors.Is(err, identity.ErrEnrolled) {
		t.Errorf("a second enrollment: %v", err)
	}

	// A server that has joined can sign, and the client follows a redirect to it.
	server := c.join(c.token(profile("m3", "server")), t.TempDir())
	token = c.token(profile("m4", "chunkserver"))
	token.Servers = []string{c.serve(c.first, &metadata{leader: c.serve(server, c.meta)})}
	c.wantRenewed(c.join(token, t.TempDir()), false)

	token = c.token(profile("late", "gateway"))
	c.ahead.Store(int64(2 * time.Hour))
	applied := c.meta.state.Applied()
	_, _, err = c.exchange(token, t.TempDir())
	wantRejected(t, err, "expired")
	if c.meta.state.Applied() != applied {
		t.Error("an invalid token caused a log entry")
	}
}

// The secret is sent neither to another cluster, nor to a machine of the same cluster that is not a
// server.
func TestTokenPinsTheServers(t *testing.T) {
	t.Parallel()
	c, other := newCluster(t), newCluster(t)
	token := c.token(profile("m2", "server"))
	token.Servers = []string{other.address}
	_, _, err := c.exchange(token, t.TempDir())
	wantRejected(t, err, "another cluster")

	// This server has the right CA file, but a certificate from another CA.
	authorities, err := c.first.Authorities()
	check(t, err)
	check(t, os.WriteFile(filepath.Join(other.first.dir, "ca-cert.pem"), authorities, 0o644))
	_, _, err = c.exchange(token, t.TempDir())
	wantRejected(t, err, "unknown authority")

	gateway := c.join(c.token(profile("m3", "gateway")), t.TempDir())
	issuer, err := c.first.Issuer()
	check(t, err)
	check(t, os.WriteFile(filepath.Join(gateway.dir, "issuer.pem"), issuer.PEM(), 0o600))
	token.Servers = []string{other.serve(gateway, other.meta)}
	_, _, err = c.exchange(token, t.TempDir())
	wantRejected(t, err, "not a metadata server")
	if n := other.joins.Load(); n != 0 {
		t.Errorf("the secret was sent %d times", n)
	}
}

func TestRenewal(t *testing.T) {
	t.Parallel()
	c := newCluster(t)
	m := c.join(c.token(profile("m2", "chunkserver", "gateway")), t.TempDir())
	before := m.Certificate()
	c.ahead.Store(int64(29 * day))
	c.wantRenewed(m, false)
	c.ahead.Store(int64(31 * day))
	c.wantRenewed(m, true)
	c.wantRenewed(m, false)
	c.wantRenewed(c.first, true)
	after := m.Certificate()
	if after.NotAfter.Sub(before.NotAfter) < 30*day || !reflect.DeepEqual(profileOf(after), profileOf(before)) {
		t.Errorf("%v until %v became %v until %v", profileOf(before), before.NotAfter, profileOf(after), after.NotAfter)
	}

	manual := t.TempDir()
	check(t, identity.Issue(c.ca, manual, identity.Holder{Name: "m2", Roles: []identity.Role{identity.Gateway}}, nil, day))
	_, err := c.checkIn(open(t, manual))
	wantRejected(t, err, "no record")
}

// Machines move to a new issuer, and revoking the old one then locks out the rest.
func TestIssuerIsReplaced(t *testing.T) {
	t.Parallel()
	c := newCluster(t)
	m := c.join(c.token(profile("m2", "gateway")), t.TempDir())
	absent := c.join(c.token(profile("m3", "gateway")), t.TempDir())
	old, err := c.first.Issuer()
	check(t, err)
	issuer, err := identity.NewIssuer(c.ca, 10*day)
	check(t, err)
	check(t, os.WriteFile(filepath.Join(c.first.dir, "issuer.pem"), issuer.PEM(), 0o600))
	c.wantRenewed(m, true)
	c.wantRenewed(m, false) // it expires soon, but so does the issuer
	c.wantRenewed(c.first, true)
	check(t, os.WriteFile(filepath.Join(c.first.dir, "revoked"), []byte(old.Certificate.SerialNumber.Text(16)), 0o644))
	c.wantRenewed(m, false)
	_, err = c.checkIn(absent)
	wantRejected(t, err, "is revoked")
}

func TestRevocation(t *testing.T) {
	t.Parallel()
	c := newCluster(t)
	stolen := c.join(c.token(profile("m2", "gateway")), t.TempDir())
	restored := newMetadata(t) // a backup from before the revocation
	_, err := restored.Do(t.Context(), fsm.RecordCertificate{Key: identity.KeyID(stolen.Certificate()), Profile: profileOf(stolen.Certificate()), Expires: 1 << 62})
	check(t, err)
	_, err = c.meta.Do(t.Context(), fsm.RevokeMachine{Name: "m2"})
	check(t, err)
	c.ahead.Store(int64(31 * day))
	refused := func(text string) {
		t.Helper()
		renewed, err := c.checkIn(stolen)
		wantRejected(t, err, text)
		if renewed {
			t.Error("a revoked machine was renewed")
		}
	}
	refused("machine m2 is revoked")
	c.wantRenewed(c.first, true) // and stores the revoked key
	c.address = c.serve(c.first, restored)
	c.wantRenewed(c.first, false)
	refused(`of "gateway m2" is revoked`)
}

// A join replaces only the machine that makes it, and a rejected one changes nothing.
func TestApplicantIsChecked(t *testing.T) {
	t.Parallel()
	moved := profile("m2", "server")
	moved.Addresses = []string{"127.0.0.3"}
	own := &cluster.Owner{ID: "m2", Cluster: clusterID, Admitted: true}
	for name, tt := range map[string]struct {
		token     fsm.Profile
		applicant Applicant
		want      string // in the rejection
	}{
		"renewed":              {profile("m2", "server"), Applicant{Name: "m2", Server: own}, ""},
		"moved":                {moved, Applicant{Name: "m2", Elsewhere: true, Server: own}, ""},
		"certificate lost":     {profile("m2", "server"), Applicant{Server: own}, ""},
		"older version":        {profile("m2", "server"), Applicant{}, ""},
		"waiting to join":      {profile("m3", "server"), Applicant{Server: &cluster.Owner{ID: "m3", Cluster: clusterID}}, ""},
		"unused old directory": {profile("m3", "gateway"), Applicant{Server: &cluster.Owner{ID: "m1", Cluster: uuid.UUID{2}}}, ""},
		"name typed twice":     {moved, Applicant{Name: "m3"}, "belongs to the machine at 127.0.0.1"},
		"wrong machine":        {profile("m2", "server"), Applicant{Elsewhere: true}, "belongs to the machine at"},
		"role forgotten":       {profile("m2", "gateway"), Applicant{Name: "m2"}, "lacks the role server"},
		"renamed":              {profile("m3", "gateway"), Applicant{Name: "m2", Server: own}, "is the metadata server m2"},
		"reinstalled":          {profile("m2", "server"), Applicant{Server: &cluster.Owner{}}, "remove-dead m2"},
		"init instead of join": {profile("m3", "server"), Applicant{Server: &cluster.Owner{ID: "m3", Cluster: uuid.UUID{2}}}, "another cluster"},
		"another's directory":  {profile("m3", "server"), Applicant{Server: &cluster.Owner{ID: "m4"}}, `belongs to server "m4"`},
		"removed":              {profile("m3", "server"), Applicant{Server: &cluster.Owner{ID: "m3", Admitted: true}}, "no longer a member"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			c := newCluster(t)
			m2 := c.join(c.token(profile("m2", "server")), t.TempDir())
			c.members, c.applicant = members{"m1", "m2"}, tt.applicant
			token := c.token(tt.token)
			applied := c.meta.state.Applied()
			_, _, err := c.exchange(token, t.TempDir())
			if tt.want == "" {
				check(t, err)
				return
			}
			wantRejected(t, err, tt.want)
			if c.meta.state.Applied() != applied {
				t.Error("the rejected join has changed the metadata")
			}
			c.wantRenewed(m2, false)
		})
	}
}

// expire gives a machine a certificate for the same key that has expired.
func (c *testCluster) expire(m machine) {
	issuer, err := c.first.Issuer()
	check(c.t, err)
	own := m.Certificate()
	chain, err := issuer.Sign(identity.HolderOf(own), profileOf(own).Addresses, own.PublicKey, time.Now().Add(-time.Minute))
	check(c.t, err)
	check(c.t, os.WriteFile(filepath.Join(m.dir, "server-cert.pem"), chain, 0o644))
}

func TestClusterReturnsWithExpiredCertificates(t *testing.T) {
	t.Parallel()
	c := newCluster(t)
	server := c.join(c.token(profile("m2", "server", "gateway")), t.TempDir())
	revoked := c.join(c.token(profile("m3", "server")), t.TempDir())
	check(t, revoked.RevokeKeys([]string{identity.KeyID(revoked.Certificate())}))
	gateway := c.join(c.token(profile("m4", "gateway")), t.TempDir())
	for m, want := range map[machine]bool{c.first: true, server: true, revoked: false, gateway: false} {
		if renewed, err := RenewExpired(m.Identity); renewed || err != nil {
			t.Errorf("%s: a valid certificate was renewed: %t, %v", m.Certificate().Subject, renewed, err)
		}
		c.expire(m)
		if renewed, err := RenewExpired(m.Identity); renewed != want || (m.Valid() == nil) != want {
			t.Errorf("%s: renewed: %t, %v; want %t", m.Certificate().Subject, renewed, err, want)
		}
	}
	c.wantRenewed(c.first, true)
	c.wantRenewed(server, true)
	check(t, server.Serves(identity.Gateway, "127.0.0.1"))
	_, err := c.checkIn(gateway)
	wantRejected(t, err, "is valid from")
	c.wantRenewed(c.join(c.token(profile("m4", "gateway")), gateway.dir), false)
}

func TestParseToken(t *testing.T) {
	t.Parallel()
	want := Token{Secret: "secret", Fingerprint: "f", Servers: []string{"10.0.0.1:5555", "[fd00::1]:5555"}}
	text := want.String()
	if got, err := ParseToken(" " + text + "\r\n"); err != nil || !reflect.DeepEqual(got, want) {
		t.Errorf("got %#v, %v", got, err)
	}
	for _, bad := range []string{"", text[1:], text[:len(text)-3], Token{Secret: "s", Fingerprint: "f", Servers: []string{"host"}}.String()} {
		if _, err := ParseToken(bad); err == nil {
			t.Errorf("%q was accepted", bad)
		}
	}
}
