package integration

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/localsnap/localsnap/integration/testkit/pages"
)

// addressSite is the cluster of the install page with its address, on machines with systemd.
type addressSite struct {
	operator
	clients []*addressClient
}

// newAddressSite returns the cluster without an address.
func newAddressSite(t *testing.T) *addressSite {
	if !*withMachines {
		t.Skip("runs with make chaos")
	}
	need(t, "haproxy", "keepalived", "nft", "curl", "qemu-img", "sudo")

	s := &addressSite{operator: operator{manual: manual{t, newBooted(t)}, ctx: testContext(t, 15*time.Minute)}}
	s.install(s.ctx)
	s.admin("ip address add 10.0.0.20/24 dev switch")
	return s
}

// addressTools are commands for the scripts of these tests. Machines have their numbers.
const addressTools = `
holders() { for i in 1 2 3 4; do if ip -n "$NET-$i" address | grep ' 10.0.0.50/' >/dev/null; then echo "$i"; fi; done; }
unplug() { ip -n "$NET-yours" link set "port$1" nomaster; } # the machine still has a carrier
replug() { ip -n "$NET-yours" link set "port$1" master switch; }
cut_power() { unplug "$1"; power_off "$1"; ip -n "$NET-$1" address flush to 10.0.0.50; }
freeze() { echo "$2" >"$(find /sys/fs/cgroup -maxdepth 3 -path "*/$NET-$1/cgroup.freeze")"; }
stall() { for i in 1 2 3; do ssh root@10.0.0.$i systemctl kill -s STOP localsnap-node; done; sleep 1; } # requests pile up
resume() { for i in 1 2 3; do if test "$i" != "$1"; then ssh root@10.0.0.$i systemctl kill -s CONT localsnap-node; fi; done; }
standbys() { seq 3 | grep -v "$h"; }
links() { local i=$1; shift; printf '%s\n' "$@" | ip -n "$NET-$i" -batch -; }
add_bridge() { links "$1" "${@:2}" 'link add br0 type bridge' 'link set eth0 master br0' "address add 10.0.0.$1/24 dev br0" 'link set br0 up'; }
move_to_bridge() { add_bridge "$1" "address delete 10.0.0.$1/24 dev eth0"; }
restart_bridge() { add_bridge "$1" 'link delete br0'; }
rename_bridge() { links "$1" 'link set br0 down' 'link set br0 name lan' 'link set lan up'; }
change_prefix() { links "$1" "address add 10.0.0.$1/23 dev lan" "address delete 10.0.0.$1/24 dev lan"; }
curve() { curl -sS -m 5 --interface "$1" "http://10.0.0.50:5556/SnapshotCloneService?Version=1.5&User=ann&Action=$2"; }
refused() { local text=$1 out; shift; if out=$("$@" 2>&1); then echo "accepted: $out"; return 1; fi; echo "$out"; grep -e "$text" <<<"$out"; }
`

// holder waits until the given number of nodes is ready and exactly one machine has the address, and returns its number.
func (s *addressSite) holder(ready int) string {
	s.t.Helper()
	s.awaitAdmin(addressTools + fmt.Sprintf(`localsnap cluster address show | tee shown
		test $(grep -c -E '^m. +(holder|ready)$' shown) = %d; test $(holders | wc -l) = 1; grep -E "^m$(holders) +holder" shown`, ready))

	out, err := s.output(s.ctx, yours, addressTools+"holders")
	if err != nil {
		s.t.Fatal(err)
	}
	return strings.TrimSpace(out)
}

// TestAddress follows the third step of the install page, and then the address through its life.
func TestAddress(t *testing.T) {
	s := newAddressSite(t)
	do := func(script string) { t.Helper(); s.admin(addressTools + script) }
	await := func(script string) { t.Helper(); s.awaitAdmin(addressTools + script) }

	// The command checks first, and undoes what does not work.
	do(`refused 'already answers' localsnap cluster address set 10.0.0.10
		refused 'already answers' localsnap cluster address set 10.0.0.2
		refused 'subnet of at least 2' localsnap cluster address set 10.0.1.50
		refused IPv6 localsnap cluster address set fd00::50
		ssh root@10.0.0.2 mv /usr/sbin/keepalived /root`)
	await(`refused 'm2.*apt install' localsnap cluster address set 10.0.0.10`)
	do(`ssh root@10.0.0.2 mv /root/keepalived /usr/sbin
		ssh root@10.0.0.3 "nft 'add table ip wall; add chain ip wall in { type filter hook input priority 0; }; add rule ip wall in ip protocol 112 drop'"
		ssh root@10.0.0.1 "nft 'add table ip wall; add chain ip wall in { type filter hook input priority 0; }; add rule ip wall in ip protocol 112 drop'"`)
	await(`refused 'already answers' localsnap cluster address set 10.0.0.10`)
	do(`refused 'protocol 112.*removed again' localsnap cluster address set 10.0.0.50
		for i in 1 3; do ssh root@10.0.0.$i nft delete table ip wall; done`)
	await(`test -z "$(holders)"`)

	// m1 already runs both programs for another purpose.
	s.on(s.ctx, "10.0.0.1", `printf 'vrrp_instance own {\ninterface eth0\nvirtual_router_id 51\nvirtual_ipaddress {\n10.0.0.60\n}\n}\n' >/etc/keepalived/keepalived.conf
		systemctl start haproxy keepalived; systemctl show -p MainPID haproxy keepalived >own`)

	s.check(s.ctx, "install/machines.md", "3. Set the address")
	s.on(s.ctx, "10.0.0.1", "systemctl show -p MainPID haproxy keepalived | cmp - own; ip address | grep 10.0.0.60")
	do(`curve 10.0.0.20 'CreateFile&File=/curve&Size=1' | grep '"Code":"0"'
		curve 10.0.0.100 'ListFile&Dir=/' | grep '"Code":"-7"'
		curve 10.0.0.20 ListTokens | grep '"Code":"-7"'
		curl -fsS --cacert admin/ca-cert.pem --resolve disks.example.com:5555:10.0.0.50 https://disks.example.com:5555/readyz
		curl -sS --cacert admin/ca-cert.pem https://10.0.0.50:5555/api/ListNodes | grep '"Code":"-7"'
		localsnap status | grep -E "address +10.0.0.50 .*held by m$(holders)"
		localsnap token create bob --login | grep https://disks.example.com:5555/login
		curl -fsS --cacert admin/ca-cert.pem --cert admin/client-cert.pem --key admin/client-key.pem https://10.0.0.$(holders):5560/metrics | grep '^localsnap_address_held.* 1$'
		ssh root@10.0.0.2 'test "$(ps -o user:32= -C haproxy | sort -u)" = localsnap-balancer; test $(cat /proc/sys/net/ipv4/ip_nonlocal_bind) = 0'`)

	// A node replaces a revoked token, and the operator locks a client out.
	do(`for hash in $(localsnap token list --json | jq -r '.. | select(.Name? == "plain-port") | .Hash'); do
		refused 'address deny 10.0.0.20' localsnap token revoke $hash; done`)
	await(`curve 10.0.0.20 'ListFile&File=/curve' | grep '"Code":"0"'`)
	do(`localsnap cluster address deny 10.0.0.20; curve 10.0.0.20 'ListFile&File=/curve' | grep '"Code":"-7"'`)

	// A client on a node counts as that node, also while it is the holder.
	do(`h=$(holders); ask() { ssh root@10.0.0.$h "curl -sS -m 5 'http://10.0.0.50:5556/SnapshotCloneService?Version=1.5&User=ann&Action=ListFile&File=/curve'"; }
		localsnap cluster address allow 10.0.0.48/28 --as ann; ask | grep '"Code":"-7"'
		localsnap cluster address allow 10.0.0.$h --as ann; ask | grep '"Code":"0"'`)

	// The plain port knows the names, and those stay until the operator removes them.
	do(`by_name() { curl -sS -m 5 -H "Host: $1:5556" 'http://10.0.0.50:5556/SnapshotCloneService?Version=1.5&User=ann&Action=ListFile&File=/curve'; }
		localsnap cluster address allow 10.0.0.100 --as ann
		localsnap cluster address set 10.0.0.50
		by_name disks.example.com | grep '"Code":"0"'; by_name other.example | grep 'DNS rebinding'
		localsnap cluster address set 10.0.0.50 --host none; by_name disks.example.com | grep 'DNS rebinding'
		refused 'write 10.0.0.50' localsnap cluster address set 10.0.0.50/24`)

	// The nodes do not take their own holder for another machine.
	do(`localsnap cluster address remove
		until localsnap cluster address set 10.0.0.50 2>refusal; do grep 'still releasing' refusal || exit 1; done`)

	// doctor names a node that could not take over.
	do(`ssh root@10.0.0.3 systemctl stop localsnap-balancer.path localsnap-balancer`)
	await(`(localsnap doctor || true) | grep 'm3.* could not take over'`)
	do(`ssh root@10.0.0.3 systemctl start localsnap-balancer.path`)
	s.holder(3)

	// A colleague sends the page's request with the files of a login.
	s.do(s.ctx, "install/machines.md", "4. Add users")
	do(`unset XDG_CONFIG_HOME; export HOME=$PWD/bob; localsnap login bob.invitation
		grep -w LOGIN '` + absolute(t, "../docs/install/machines.md") + `' | bash | grep '"Code":"0"'
		(env -u LOCALSNAP_TLS localsnap volume list --servers 10.0.0.50:5555 --timeout 2s 2>&1 || true) | grep 'your login has this address'`)

	s.runJobs()

	// Without a quorum, a machine that boots uses its last settings.
	s.handle(addressTools + "for i in 1 2 3; do cut_power $i; done; replug 2; boot 2")
	await(`curl -fsS -m 2 --cacert admin/ca-cert.pem https://10.0.0.50:5555/healthz`)
	s.handle(addressTools + "for i in 1 3; do replug $i; boot $i; done")

	// A machine that was retired while it was down deletes its last settings.
	do("localsnap node token m4 --address 10.0.0.4 | ssh root@10.0.0.4 localsnap node join --drive /dev/sdb")
	s.holder(4)
	s.handle(addressTools + "cut_power 3")
	await("localsnap node retire m3 --dead")
	s.handle(addressTools + "replug 3; boot 3")
	await("ssh root@10.0.0.3 'test ! -e /var/lib/localsnap/node/balancer.json && test ! -e /run/localsnap-balancer'")

	// An uninstallation passes the address on, and a removal releases it.
	leaving := s.holder(3)
	do("ssh root@10.0.0." + leaving + " apt remove -y localsnap; if holders | grep " + leaving + "; then exit 1; fi")
	s.holder(2)
	do("localsnap cluster address remove")
	await(`test -z "$(holders)"; for i in 1 2 4; do ssh root@10.0.0.$i '! systemctl is-active localsnap-balancer'; done`)
}

// runJobs makes the client machine a runner as the page on CI jobs does. A job then reads an image through the address,
// once with the login and once with the variables of the page's workflows. The machine cannot mount a disk, so
// TestRunPage in package nemesis runs the page's other jobs.
func (s *addressSite) runJobs() {
	s.t.Helper()
	const page = "use/ci.md"
	script := func(heading string) string { return pages.Join(examples(s.t, page, heading)).Script + "\n" }
	job := script("Jobs without root")
	path := absolute(s.t, "../docs/"+page)

	s.admin(`grep 'token create ci .*--invite' '` + path + `' | bash -e
		sed -n -E 's/^ +(LOCALSNAP_(SERVERS|TLS)): /export \1=/p' '` + path + `' >variables
		scp bin/localsnap_*.deb ci.invitation variables root@` + clientHost + `:`)
	s.on(s.ctx, clientHost, "apt install -y ./localsnap_*.deb\n"+script("Prepare a runner")+`
		localsnap volume create /ci/golden 1G; localsnap snapshot create /ci/golden@v1
		cp ~/.config/localsnap/login/token secret
		`+job+script("Keep the token in a secret"))
	s.on(s.ctx, clientHost, `. ./variables; export LOCALSNAP_TOKEN=$(cat secret)
		`+job)
}

// TestAddressOutages breaks the address while each node is ready. The webhook must report that within a minute.
func TestAddressOutages(t *testing.T) {
	s := newAddressSite(t)
	do := func(script string) { t.Helper(); s.admin(addressTools + script) }
	const (
		block   = `for i in 1 2 3; do ssh root@10.0.0.$i "nft 'add table ip wall; add chain ip wall in { type filter hook input priority 0; }; add rule ip wall in iifname eth0 ip daddr 10.0.0.50 drop'"; done`
		unblock = `for i in 1 2 3; do ssh root@10.0.0.$i nft delete table ip wall; done`
	)
	awaitMessage := func(text string) {
		t.Helper()
		began := time.Now()
		s.awaitAdmin(`ssh root@10.0.0.10 'grep "` + text + `" messages && : >messages'`)
		took := time.Since(began)
		t.Logf("the webhook got %q after %.0f s", text, took.Seconds())
		if took > time.Minute {
			t.Error("that took more than a minute")
		}
	}

	do("localsnap cluster address set 10.0.0.50")
	s.setUpWebhook()

	do(block)
	awaitMessage("does not work")
	do(`refused 'does not work: from node m., nothing answers.*from this machine' localsnap doctor; ` + unblock)
	awaitMessage("address works again")

	// Another cluster's balancer claims the address too.
	do(`localsnap cert ca --out other; localsnap cert node stranger --ca other --role balancer --host 10.0.0.50 --out stranger
		cat stranger/server-cert.pem stranger/server-key.pem | ssh root@10.0.0.10 'cat >stranger.pem'`)
	s.on(s.ctx, clientHost, `printf 'frontend f\nbind 0.0.0.0:5555 ssl crt %s/stranger.pem\n' "$PWD" >stranger.cfg; systemd-run haproxy -f "$PWD/stranger.cfg"
		printf 'vrrp_instance own {\ninterface eth0\nvirtual_router_id 51\ngarp_master_refresh 1\nvirtual_ipaddress {\n10.0.0.50\n}\n}\n' >/etc/keepalived/keepalived.conf
		systemctl restart keepalived`)
	awaitMessage("foreign machine answers")
	do(`refused 'certificate for "stranger"' localsnap doctor; ssh root@10.0.0.10 systemctl stop keepalived`)
	awaitMessage("address works again")

	// The holder's own request passes, so set must ask another node.
	do(block + `; refused 'node m. cannot use 10.0.0.50: nothing answers' ssh root@10.0.0.$(holders) localsnap cluster address set 10.0.0.50 --host disks`)
}

// An addressFault happens to the holder, whose number is $h in its scripts.
type addressFault struct {
	name       string
	begin, end string // end runs once the address has moved, or at once if it must stay
	moves      bool
	open       int // the most plain requests that may fail, because their connections are open
	readyAfter int // the number of nodes that are ready in the end
}

var addressFaults = []addressFault{
	{name: "loss of power", begin: "cut_power $h", end: "replug $h; boot $h", moves: true, open: 10, readyAfter: 3},
	{name: "same, servers busy", begin: "stall; cut_power $h; resume $h", end: "replug $h; boot $h", moves: true, open: 60, readyAfter: 3},
	{name: "partition", begin: "unplug $h", end: "replug $h", moves: true, open: 10, readyAfter: 3},
	{name: "frozen machine", begin: "unplug $h; freeze $h 1", end: "freeze $h 0; replug $h", moves: true, open: 10, readyAfter: 3},
	{name: "keepalived killed", begin: `ssh root@10.0.0.$h 'kill -9 $(cat /run/localsnap-balancer/*.pid)'`, moves: true, open: 10, readyAfter: 3},
	{name: "root unit killed", begin: "ssh root@10.0.0.$h systemctl kill -s KILL localsnap-balancer", moves: true, open: 10, readyAfter: 3},
	{name: "reload", begin: "admin localsnap cluster address allow 10.0.0.21 --as ann", readyAfter: 3},
	{name: "rolling restart", begin: "admin localsnap cluster restart", readyAfter: 3},
	{name: "maintenance", begin: "admin localsnap node maintenance m$h", end: "admin localsnap node maintenance m$h --end", moves: true, readyAfter: 3},
	// The address moves only if the standby nodes have followed the same change of their own interfaces.
	{name: "bridge: standbys", begin: "for i in $(standbys); do move_to_bridge $i; done", readyAfter: 3},
	{name: "bridge: holder", begin: "move_to_bridge $h", moves: true, open: 10, readyAfter: 3},
	{name: "restart: standbys", begin: "for i in $(standbys); do restart_bridge $i; done", readyAfter: 3},
	{name: "restart: holder", begin: "restart_bridge $h", moves: true, open: 10, readyAfter: 3},
	{name: "rename: standbys", begin: "for i in $(standbys); do rename_bridge $i; done", readyAfter: 3},
	{name: "rename: holder", begin: "rename_bridge $h", moves: true, open: 10, readyAfter: 3},
	{name: "prefix: standbys", begin: "for i in $(standbys); do change_prefix $i; done", readyAfter: 3},
	{name: "prefix: holder", begin: "change_prefix $h", moves: true, open: 10, readyAfter: 3},
	{name: "join", begin: "admin localsnap node token m4 --address 10.0.0.4 | ssh root@10.0.0.4 localsnap node join --drive /dev/sdb", readyAfter: 4},
	{name: "leave", begin: "admin localsnap node retire m$h", moves: true, readyAfter: 3},
}

// TestAddressFailover sends changes through the cluster's address during each fault, and logs the figures of
// docs/install/address.md.
func TestAddressFailover(t *testing.T) {
	s := newAddressSite(t)
	s.check(s.ctx, "install/machines.md", "3. Set the address")
	s.admin("mkdir trust; cp admin/ca-cert.pem trust; (umask 077; localsnap token create bob >bob.token)")

	lab := s.site.(*booted)
	s.clients = []*addressClient{lab.curveClient(), lab.commandClient()}
	var load sync.WaitGroup
	defer load.Wait()
	ctx, stop := context.WithCancel(s.ctx)
	defer stop()
	for _, c := range s.clients {
		load.Go(func() { c.run(ctx) })
	}

	var times []time.Time
	holder := s.holder(3)
	for _, fault := range addressFaults {
		times = append(times, time.Now())
		s.awaitTraffic() // so that the requests which the fault interrupts count for it
		holder = s.suffer(fault, holder)
	}
	times = append(times, time.Now())
	stop()
	load.Wait()

	for i, fault := range addressFaults {
		for _, c := range s.clients {
			s.judge(fault, c, c.figures(times[i], times[i+1]))
		}
	}
	s.admin(`localsnap events --json | tee events | grep 'address was set'; if grep -E 'address does not work|foreign machine' events; then exit 1; fi`)
}

// suffer causes a fault and ends it. It returns the holder afterward.
func (s *addressSite) suffer(fault addressFault, holder string) string {
	s.t.Helper()
	prelude := addressTools + commander + "h=" + holder + "\n" + `admin() { nsenter --net="/run/netns/$NET-yours" "$@"; }` + "\n"
	s.handle(prelude + fault.begin)

	successor := holder
	if fault.moves {
		s.awaitAdmin(prelude + `localsnap cluster address show --timeout 3s | grep -E '^m. +holder$' | grep -v "^m$h" | cut -c2 >successor; test -s successor`)
		out, _ := s.output(s.ctx, yours, "cat successor")
		successor = strings.TrimSpace(out)
		s.awaitTraffic()
	}

	s.handle(prelude + fault.end)
	s.holder(fault.readyAfter)
	s.awaitAdmin("localsnap copyset list --wait")
	if now := s.holder(fault.readyAfter); now != successor {
		s.t.Errorf("%s: m%s holds the address in place of m%s", fault.name, now, successor)
		return now
	}
	return successor
}

// awaitTraffic waits until each client has had some further successes.
func (s *addressSite) awaitTraffic() {
	s.t.Helper()
	began := time.Now()
	for _, c := range s.clients {
		if err := wait(s.ctx, "requests of client "+c.name, func() (bool, error) {
			f := c.figures(began, time.Now())
			return f.calls-f.running-len(f.failures) >= int(2*time.Second/c.period), nil
		}); err != nil {
			s.t.Fatal(err)
		}
	}
}

func (s *addressSite) judge(fault addressFault, c *addressClient, f addressFigures) {
	s.t.Logf("%-18s %-8s %d of %d failed, longest pause %.1f s, slowest request %.1f s", fault.name, c.name, len(f.failures), f.calls, f.pause.Seconds(), f.slowest.Seconds())

	allowed := 0
	if c.name == "plain" {
		allowed = fault.open
	}
	if len(f.failures) > allowed {
		s.t.Errorf("%s: client %s: %v", fault.name, c.name, errors.Join(f.failures...))
	}
}
