package agent

import (
	"bytes"
	"log/slog"
	"net/netip"
	"os"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/uuid"

	"github.com/localsnap/localsnap/chunkserver/inventory"
	"github.com/localsnap/localsnap/chunkserver/wire/identity"
	"github.com/localsnap/localsnap/cmd/internal/node/balancer"
)

var (
	ownSubnet = netip.MustParsePrefix("10.0.0.1/24")
	curve     = netip.MustParsePrefix("10.0.0.20/32")
)

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// newAgent returns the agent of a node with the issuer.
func newAgent(t *testing.T) *Agent {
	const year = 365 * 24 * time.Hour
	dir := t.TempDir()
	ca, tls := filepath.Join(dir, "ca"), filepath.Join(dir, "tls")
	must(t, identity.NewAuthority(ca, 2*year))
	must(t, identity.Issue(ca, tls, identity.Holder{Name: "m1", Roles: []identity.Role{identity.Server}}, []string{"10.0.0.1"}, year))
	issuer, err := identity.NewIssuer(ca, year)
	must(t, err)
	must(t, os.WriteFile(filepath.Join(tls, "issuer.pem"), issuer.PEM(), 0o600))

	log := slog.New(slog.DiscardHandler)
	id, err := identity.Open(tls, log)
	must(t, err)
	return New(Config{Name: "m1", Dir: dir, Identity: id, Log: log, RequestFile: filepath.Join(dir, "request")})
}

func planWith(hash string, hosts ...string) *inventory.BalancerPlan {
	return &inventory.BalancerPlan{
		Cluster: uuid.Max.String(), IP: netip.MustParseAddr("10.0.0.50"), Hosts: hosts, Version: 7,
		Members: []inventory.BalancerMember{{Name: "m1", Address: "10.0.0.1:5555"}}, Clients: map[netip.Prefix]string{curve: hash},
	}
}

// requestFor returns the request that the agent writes for a plan.
func requestFor(t *testing.T, a *Agent, plan *inventory.BalancerPlan) balancer.Request {
	t.Helper()
	a.adopt(plan)
	must(t, a.updateRequest(t.Context(), ownSubnet, false))
	must(t, a.store())

	r, _, err := balancer.Read[balancer.Request](a.RequestFile)
	must(t, err)
	return r
}

func TestTokenIsUsedOnlyWhileThePlanConfirmsIt(t *testing.T) {
	a := newAgent(t)
	if r := requestFor(t, a, planWith("")); len(r.Tokens) > 0 || r.Version != 0 {
		t.Fatalf("an unconfirmed token gives %d tokens and version %d", len(r.Tokens), r.Version)
	}

	hash := a.offeredHashes()[curve]
	if r := requestFor(t, a, planWith(hash)); hashOf(r.Tokens[curve]) != hash || r.Version != 7 || len(a.offers) > 0 {
		t.Fatal("the confirmed token is not in use")
	}

	if r := requestFor(t, a, planWith("")); len(r.Tokens) > 0 || a.offeredHashes()[curve] == hash {
		t.Fatal("the revoked token is still used or offered")
	}

	// The node dies after the leader has recorded its offer.
	recorded, successor := a.offeredHashes()[curve], New(a.Config)
	successor.load()
	if r := requestFor(t, successor, planWith(recorded)); len(r.Tokens) > 0 || len(successor.offers) != 1 {
		t.Fatal("the node does not replace the token whose secret it has lost")
	}
}

func TestClientWithoutItsTokenGetsNoWiderOne(t *testing.T) {
	a, network := newAgent(t), netip.MustParsePrefix("10.0.0.16/28")
	plan := planWith("")
	plan.Clients[network] = ""
	requestFor(t, a, plan)

	plan.Clients[network] = a.offeredHashes()[network]
	if r := requestFor(t, a, plan); r.Tokens[curve] != noToken || r.Version != 0 {
		t.Errorf("the client has the token %q in version %d", r.Tokens[curve], r.Version)
	}
}

func TestLastSettings(t *testing.T) {
	a := newAgent(t)
	requestFor(t, a, planWith(""))
	before := requestFor(t, a, planWith(a.offeredHashes()[curve]))

	restarted := New(a.Config)
	restarted.load()
	after := requestFor(t, restarted, restarted.settings.Plan)
	if !bytes.Equal(after.Certificate, before.Certificate) || after.Tokens[curve] != before.Tokens[curve] {
		t.Error("a restart has changed the certificate or the token")
	}

	restarted.adopt(nil)
	must(t, restarted.updateRequest(t.Context(), ownSubnet, false))
	must(t, restarted.store())
	for _, path := range []string{a.RequestFile, filepath.Join(a.Dir, settingsFile)} {
		if _, err := os.Stat(path); err == nil {
			t.Errorf("%s outlives the plan", path)
		}
	}
}

func TestRenewal(t *testing.T) {
	a := newAgent(t)
	first := requestFor(t, a, planWith("")).Certificate
	named := requestFor(t, a, planWith("", "disks.example.com")).Certificate
	if bytes.Equal(first, named) {
		t.Error("a new name has not changed the certificate")
	}

	for _, c := range []struct {
		days   time.Duration
		renews bool
	}{{29, false}, {31, true}} {
		must(t, a.renewCertificate(time.Now().Add(c.days*24*time.Hour)))
		if renewed := !bytes.Equal(named, a.settings.Certificate); renewed != c.renews {
			t.Errorf("renewed after %d days: %v", c.days, renewed)
		}
	}
}

// The root unit repeats this check on a file that the node can write.
func TestInvalidRequests(t *testing.T) {
	a := newAgent(t)
	issuer, err := a.Identity.Issuer()
	must(t, err)
	server, err := issuer.SignNewKey(identity.Holder{Name: "m1", Roles: []identity.Role{identity.Balancer, identity.Server}}, []string{"10.0.0.50"}, time.Now().Add(time.Hour))
	must(t, err)

	wildcard, err := issuer.SignNewKey(identity.Holder{Name: "m1", Roles: []identity.Role{identity.Balancer}}, []string{"10.0.0.50", "*.example.com"}, time.Now().Add(time.Hour))
	must(t, err)

	zoned := netip.AddrPortFrom(netip.MustParseAddr("fd00::1").WithZone("a\nb"), 5555)
	for name, change := range map[string]func(*balancer.Request){
		"a line in a name":       func(r *balancer.Request) { r.Servers[0].Name = "m1\nglobal" },
		"a variable in a name":   func(r *balancer.Request) { r.Servers[0].Name = "${HOME}" },
		"a line in a zone":       func(r *balancer.Request) { r.Servers[0].Address = zoned },
		"a line in a token":      func(r *balancer.Request) { r.Tokens = map[netip.Prefix]string{curve: hashOf("") + "\n"} },
		"a server's address":     func(r *balancer.Request) { r.Servers[0].Address = netip.AddrPortFrom(r.IP, 5555) },
		"the node's address":     func(r *balancer.Request) { r.Self = r.IP },
		"no servers":             func(r *balancer.Request) { r.Servers = nil },
		"no CA":                  func(r *balancer.Request) { r.Authorities = nil },
		"a pattern as a host":    func(r *balancer.Request) { r.Certificate = wildcard },
		"a server's certificate": func(r *balancer.Request) { r.Certificate = server },
	} {
		r := requestFor(t, a, planWith(""))
		change(&r)
		if r.Check() == nil {
			t.Errorf("accepted %s", name)
		}
	}

	link := filepath.Join(a.Dir, "link")
	must(t, os.Symlink(a.RequestFile, link))
	if _, _, err := balancer.Read[balancer.Request](link); err == nil {
		t.Error("followed a link")
	}
}

func TestNeighbors(t *testing.T) {
	const table = `IP address HW type Flags HW address        Mask Device
10.0.0.2   0x1     0x2   02:00:00:00:00:02 *    eth0
10.0.0.50  0x1     0x2   02:00:00:00:00:02 *    eth0
10.0.0.51  0x1     0x0   00:00:00:00:00:00 *    eth0
10.0.0.254 0x1     0x2   02:00:00:00:00:fe *    eth0
`
	nodes := []netip.Addr{ownSubnet.Addr(), ownSubnet.Addr().Next()}
	for ip, want := range map[string]bool{"10.0.0.50": false, "10.0.0.51": false, "10.0.0.52": false, "10.0.0.254": true} {
		if got := hasNeighbor(table, inventory.Probe{IP: netip.MustParseAddr(ip), Nodes: nodes}); got != want {
			t.Errorf("a machine at %s: %v", ip, got)
		}
	}
}

func TestOnlyProgressHastensTheReport(t *testing.T) {
	a := New(Config{})
	ip, offers := netip.MustParseAddr("10.0.0.50"), map[netip.Prefix]string{curve: "hash"}
	for _, step := range []struct {
		name     string
		report   inventory.Balancer
		progress bool
	}{
		{"another fault", inventory.Balancer{Fault: "try 2 has failed"}, false},
		{"keepalived runs", inventory.Balancer{Fault: "try 3 has failed", Serves: ip}, true},
		{"it is ready", inventory.Balancer{Serves: ip}, true},
		{"it offers a token", inventory.Balancer{Serves: ip, Offers: offers}, true},
		{"the same offer", inventory.Balancer{Serves: ip, Offers: offers}, false},
		{"a new version is applied", inventory.Balancer{Serves: ip, Offers: offers, Version: 7}, true},
	} {
		a.publish(&step.report)
		if got := len(a.Progressed()) > 0; got != step.progress {
			t.Fatalf("%s: progress is %v", step.name, got)
		}
		if step.progress {
			<-a.Progressed()
		}
	}
}

func TestStatusIsReadOftenOnlyWhileASettingIsNew(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a := New(Config{})
		expect := func(when string, report inventory.Balancer, want time.Duration) {
			t.Helper()
			a.adopt(planWith(""))
			a.publish(&report)
			if got := a.period(); got != want {
				t.Errorf("%s: the period is %v, want %v", when, got, want)
			}
		}

		expect("an older version", inventory.Balancer{Version: 6}, applyPeriod)
		expect("not ready yet", inventory.Balancer{Version: 7, Fault: "starting"}, applyPeriod)
		expect("applied", inventory.Balancer{Version: 7}, balancer.Heartbeat)

		time.Sleep(applyTime)
		expect("a lasting fault", inventory.Balancer{Version: 6, Fault: "broken"}, balancer.Heartbeat)
	})
}
