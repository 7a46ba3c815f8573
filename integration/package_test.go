package integration

import (
	"context"
	"fmt"
	"os/exec"
	"strings"
	"testing"
	"time"

	"github.com/localsnap/localsnap/integration/internal/source"
	"github.com/localsnap/localsnap/integration/testkit/tier"
)

// TestPackageUpgrade upgrades the package of a release whose configuration files were edited. dpkg
// asks nothing, the settings stay, and no role restarts.
func TestPackageUpgrade(t *testing.T) {
	if !*withMachines || *previous == "" {
		t.Skip("runs with make chaos")
	}
	ctx := testContext(t, 10*time.Minute)
	m := &manual{t, newBooted(t)}
	m.copyPackages(ctx)
	m.on(ctx, "10.0.0.1", `
		apt-get install -y ./old.deb
		for file in /etc/localsnap/*.conf; do echo '# edited' >>"$file"; done
		sha256sum /etc/localsnap/*.conf >sums
		systemctl enable --now localsnap-server
		before=$(systemctl show -p MainPID localsnap-server)

		for attempt in upgrade reinstall; do
			apt-get install -y --reinstall ./localsnap_*.deb </dev/null # a question would fail
			sha256sum -c sums
		done
		test "$(systemctl show -p MainPID localsnap-server)" = "$before"
		if ls /etc/localsnap/*.dpkg-*; then exit 1; fi
		test -s /etc/localsnap/node.conf
		systemctl restart localsnap-server
		localsnap cluster status

		apt-get purge -y localsnap
		test ! -e /etc/localsnap

		apt-get install -y ./localsnap_*.deb
		localsnap backup key /etc/localsnap/backup.key
		apt-get purge -y localsnap | tr -d '\r' | grep -x /etc/localsnap/backup.key # apt runs dpkg in a terminal
		test "$(ls /etc/localsnap)" = backup.key`)
}

// A purge deletes the settings and the machine's certificates. It keeps all other files and names them, because
// data cannot be read without its keys.
func TestPurgeKeepsKeys(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	const script = `
		config=$DPKG_ROOT/etc/localsnap
		mkdir -p "$config/tls" "$config/drives" "$config/keys" "$DPKG_ROOT/bin"
		touch "$config/tls/key.pem" "$config/drives/1" "$config/chunkserver2.conf"
		cp conf/* "$config"
		for file; do touch "$config/$file"; done
		ln -s /bin/true "$DPKG_ROOT/bin/systemctl"
		PATH=$DPKG_ROOT/bin:$PATH sh postremove.sh purge
		find "$DPKG_ROOT/etc" -mindepth 1 -printf 'left: %P\n'`
	for _, kept := range [][]string{nil, {"keys/db", "repositories.conf", "backup.conf", "my backup.key"}} {
		root := t.TempDir()
		out, err := run(t.Context(), "../deploy", "env", append([]string{"DPKG_ROOT=" + root, "sh", "-ec", script, "sh"}, kept...)...)
		if err != nil {
			t.Fatal(err)
		}
		if len(kept) == 0 && out != "" || len(kept) > 0 && strings.Count(out, "left: ") != len(kept)+2 { // with the two directories
			t.Errorf("with the files %q, the purge leaves:\n%s", kept, out)
		}
		if len(kept) > 0 {
			checkSample(t, "install/uninstall.md", "apt purge", out)
		}
		for _, file := range kept {
			top, _, _ := strings.Cut(file, "/")
			if !strings.Contains(out, "left: localsnap/"+file) || !strings.Contains(out, root+"/etc/localsnap/"+top) {
				t.Errorf("the purge does not keep and name %s:\n%s", file, out)
			}
		}
	}
}

// The package exempts all its services from needrestart, and retains the other exemptions.
func TestNeedrestartSparesUnits(t *testing.T) {
	t.Parallel()
	need(t, "perl")
	const script = `
		use strict;
		my %nrconf = (override_rc => {qr(^dbus) => 0});
		eval qx(cat needrestart.conf);
		die $@ if $@;
		my $rules = $nrconf{override_rc};
		for my $unit ('dbus.service', 'cron.service', map { s{.*/}{}r } glob 'systemd/*.service') {
			print $unit if !grep { $unit =~ $_ && !$rules->{$_} } keys %$rules;
		}`
	if restarted, err := run(t.Context(), "../deploy", "perl", "-e", script); err != nil || restarted != "cron.service" {
		t.Errorf("needrestart would restart %q, %v; want only cron.service", restarted, err)
	}
}

// TestNodesUpgrade upgrades a cluster of nodes, one at a time. It then has the lists of nodes and
// drives without any step, and takes a drive and a rolling restart.
func TestNodesUpgrade(t *testing.T) {
	if !*withMachines || *previous == "" {
		t.Skip("runs with make chaos")
	}
	needTools(t)
	o := &operator{manual: manual{t, newBooted(t)}, ctx: testContext(t, 10*time.Minute)}
	o.copyPackages(o.ctx)
	const volume = " 'nbd+unix:////disk?socket=/run/localsnap-gateway/nbd.sock'"
	o.admin(`for i in 1 2 3; do ssh root@10.0.0.$i apt-get install -y ./old.deb; done
		localsnap cert ca --out ca
		localsnap cert user root --admin --ca ca --out admin
		localsnap cert issuer --ca ca | ssh root@10.0.0.1 localsnap node init m1 --address 10.0.0.1
		for i in 2 3; do ssh root@10.0.0.1 localsnap node token m$i --address 10.0.0.$i | ssh root@10.0.0.$i localsnap node join; done
		localsnap volume create /disk 1G`)
	o.awaitAdmin("localsnap cluster status | grep 'One more server may fail'; localsnap copyset list --wait")
	o.on(o.ctx, "10.0.0.1", "qemu-io -f raw -c 'write -P 7 0 64M'"+volume)

	o.admin("for i in 1 2 3; do ssh root@10.0.0.$i 'apt-get install -y ./localsnap_*.deb' </dev/null; done")
	if *previous == "bdad5f0" { // its nodes cannot restart themselves
		o.admin("(localsnap cluster restart 2>&1 || true) | grep 'systemctl restart localsnap-node'")
		for _, host := range []string{"10.0.0.3", "10.0.0.1", "10.0.0.2"} { // the leader is old at first, and may be new before the end
			o.on(o.ctx, host, "systemctl restart localsnap-node; localsnap copyset list --wait")
			o.on(o.ctx, host, "qemu-io -f raw -c 'read -P 7 0 64M' -c 'write 64M 1M'"+volume)
		}
	} else {
		o.admin("localsnap cluster restart --backup before-upgrade")
	}
	o.awaitHealth()

	// The node has started the timer, whose service leaves a file that only root can write.
	o.on(o.ctx, "10.0.0.3", `systemctl is-active localsnap-smart.timer
		systemctl start localsnap-smart
		cd /var/lib/localsnap
		test "$(stat -c %U:%a . smart smart/drives.json | xargs)" = 'root:755 root:755 root:644'`)

	o.handle("insert 3 sdb")
	o.on(o.ctx, "10.0.0.3", "localsnap drive replace m3:1 /dev/sdb")
	o.do(o.ctx, "operate/upgrade.md", "Restart the cluster")
	o.awaitHealth()
	o.on(o.ctx, "10.0.0.3", "qemu-io -f raw -c 'read -P 7 0 64M'"+volume+"; localsnap copyset verify")
}

// copyPackages puts this version's package on three machines, and that of the previous one as old.deb.
func (m *manual) copyPackages(ctx context.Context) {
	m.t.Helper()
	old := m.t.TempDir()
	if err := source.Extract(ctx, *previous, old); err != nil {
		m.t.Fatal(err)
	}
	build := exec.CommandContext(ctx, "make", "-C", old, "package", "VERSION=0.0.0-1")
	if out, err := build.CombinedOutput(); err != nil {
		m.t.Fatalf("build the package of %s: %v\n%s", *previous, err, out)
	}
	m.on(ctx, yours, fmt.Sprintf(`for i in 1 2 3; do
		ssh root@10.0.0.$i 'cat >old.deb' <%s/bin/localsnap_*.deb
		scp bin/localsnap_*.deb root@10.0.0.$i:
	done`, old))
}
