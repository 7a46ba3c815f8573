package integration

import (
	"context"
	"regexp"
	"testing"
	"time"

	"github.com/localsnap/localsnap/integration/testkit/tier"
)

// TestDisaster follows the manual: it installs a cluster, restarts its machines, recovers from
// the loss of two metadata servers and then of all three, and replaces a server. All data
// survives each step, including writes made after the backup.
func TestDisaster(t *testing.T) {
	tier.Long(t) // starts four machines, and restores them three times
	needTools(t)
	need(t, "haproxy", "curl")
	t.Parallel()
	limit := 5 * time.Minute
	if *withMachines {
		limit = 10 * time.Minute
	}
	ctx := testContext(t, limit)
	m := &manual{t, newSite(t)}
	m.install(ctx)
	// The nodes check in most often just after they start, so this is the quickest time for it.
	m.on(ctx, "10.0.0.3", "cp -r /etc/localsnap/tls /mnt/backup/stolen")
	m.do(ctx, "install/security.md", "Replace the issuer")
	m.on(ctx, "10.0.0.3", "(env -u LOCALSNAP_SOCKET localsnap volume list --servers 10.0.0.1:5555 --tls /mnt/backup/stolen 2>&1 || true) | grep 'issuer .* is revoked'")
	m.check(ctx, "install/security.md", "Tokens")
	m.do(ctx, "install/machines.md", "4. Add users")
	m.check(ctx, "install/client.md", "NBD over the network")
	m.on(ctx, yours, `export XDG_CONFIG_HOME=$PWD/bob
		localsnap login bob.invitation | grep 'as bob$'
		localsnap volume create /bobs 1G --json | grep '"User": "bob"'
		`+commander+`localsnap token list | grep bob # variables come first`)
	m.do(ctx, "install/balancer.md", "Add a load balancer")
	m.await(ctx, yours, "curl -fsS --cacert admin/ca-cert.pem https://10.0.0.10:5555/readyz")
	m.on(ctx, yours, commander+"localsnap volume create /kept 1G")
	const volume = "'nbd+unix:////kept?socket=/run/localsnap-gateway/nbd.sock'"
	fill := func() {
		t.Helper()
		m.on(ctx, "10.0.0.1", "head -c 4M /dev/urandom >/mnt/backup/image && truncate -s 1G /mnt/backup/image")
		m.await(ctx, "10.0.0.1", "nbdcopy --flush /mnt/backup/image "+volume)
	}
	compare := func() {
		t.Helper()
		m.await(ctx, "10.0.0.1", "qemu-img compare -f raw -F raw /mnt/backup/image "+volume)
	}
	fill()
	m.do(ctx, "operate/upgrade.md", "Restart by hand")
	m.do(ctx, "install/client.md", "NBD clients")
	compare()
	// Who uses the socket of that section notices nothing when the gateway is restarted, nor of what follows.
	m.on(ctx, "10.0.0.1", `(echo write -P 7 0 1M; systemctl restart localsnap-node; echo read -P 7 0 1M) |
		qemu-io -f raw 'nbd+unix:///?socket=/run/disk.sock'`)

	m.on(ctx, "10.0.0.1", "mkdir /var/lib/localsnap/chunkserver2") // stands for the mounted disk
	m.do(ctx, "operate/scaling.md", "Add a machine")
	m.do(ctx, "operate/drives.md", "Name drives in the node's flags")
	m.await(ctx, yours, commander+"test $(localsnap chunkserver list | grep -c connected) = 5")
	fill()
	m.do(ctx, "protect/backup.md", "Back up the metadata with a timer")
	fill()

	m.on(ctx, yours, commander+"localsnap node token early --address 10.0.0.10 | ssh root@10.0.0.2 'cat >/mnt/backup/token'")
	m.loseServers("10.0.0.2", "10.0.0.3")
	m.on(ctx, "10.0.0.2", "systemctl start localsnap-node") // waits for a cluster to join
	m.restore(ctx, "One server is left", 0)
	m.restore(ctx, "One server is left", 1)
	m.on(ctx, yours, commander+"! localsnap cluster accept-access </dev/null 2>suspended && grep ' bob ' suspended && grep 'last change' suspended")
	m.restore(ctx, "One server is left", 2)
	compare()
	m.on(ctx, yours, "XDG_CONFIG_HOME=$PWD/bob localsnap volume show /bobs")
	fill()

	m.on(ctx, "10.0.0.2", "(localsnap node join --config-dir early --no-start </mnt/backup/token 2>&1 || true) | grep 'before a cluster restore'")

	m.loseServers("10.0.0.1", "10.0.0.2", "10.0.0.3")
	m.on(ctx, "10.0.0.2", "systemctl start localsnap-node")
	m.on(ctx, "10.0.0.1", "cp /mnt/backup/localsnap metadata.db") // stands for the download
	m.restore(ctx, "Only a backup is left", 0)
	m.restore(ctx, "One server is left", 1)
	m.await(ctx, yours, commander+"localsnap cluster status | grep 'One more server may fail'")
	m.on(ctx, "10.0.0.1", "localsnap cluster backup older.db; (localsnap node restore older.db --yes 2>&1 || true) | grep 'on 10.0.0.2: systemctl stop'")
	m.on(ctx, "10.0.0.2", "systemctl stop localsnap-node")
	m.restore(ctx, "Restore another source", 0)
	m.restore(ctx, "Restore another source", 1)
	m.on(ctx, "10.0.0.2", "localsnap node restore --rejoin")
	m.restore(ctx, "One server is left", 1)
	m.restore(ctx, "One server is left", 2)
	compare()
	fill()
	compare()
	m.await(ctx, yours, commander+"localsnap cluster status | grep 'One more server may fail'")

	m.do(ctx, "operate/scaling.md", "Add or replace a metadata server")
	m.await(ctx, yours, commander+"test $(localsnap cluster status | grep -cE 'leader|voter') = 4")
	m.on(ctx, yours, commander+"localsnap cluster leave m1")
	m.await(ctx, "10.0.0.1", "test ! -e /var/lib/localsnap/server/admin.sock") // its other roles continue
	fill()
	compare()
	m.on(ctx, "10.0.0.1", "qemu-io -f raw -c 'read -P 7 0 1M' 'nbd+unix:///?socket=/run/disk.sock'")
	m.await(ctx, "10.0.0.4", "localsnap cluster status | grep 'One more server may fail'")
	m.on(ctx, yours, commander+"localsnap node revoke m1 2>&1 | grep 'Replace the issuer'; localsnap node list | grep 'm1 *revoked'")
	if *withMachines {
		m.on(ctx, "10.0.0.1", "apt-get purge -y localsnap")
		m.on(ctx, "10.0.0.1", "test -d /var/lib/localsnap/chunkserver2; ls /etc/localsnap && exit 1; systemctl list-units --all 'localsnap*' | grep running && exit 1; true")
	}
}

var asks = regexp.MustCompile(`(?m)^localsnap (node restore( \w+\.db)?|cluster accept-access)$`)

// restore runs one block below a heading of the page on lost metadata servers, as a script would: with --yes.
func (m *manual) restore(ctx context.Context, heading string, block int) {
	m.t.Helper()
	const page = "protect/lost-metadata-servers.md"
	e := examples(m.t, page, heading)[block]
	e.Script = asks.ReplaceAllString(e.Script, "$0 --yes")
	m.runExample(ctx, page, e)
}

// TestSeparateRoles follows the manual: it starts a process for each role, and then moves each machine
// to one process without losing data.
func TestSeparateRoles(t *testing.T) {
	needTools(t)
	t.Parallel()
	ctx := testContext(t, 5*time.Minute)
	m := &manual{t, newSite(t)}
	m.installPackage(ctx)
	for _, heading := range []string{"Create certificates", "Configure the roles", "Start"} {
		m.do(ctx, "reference/separate-roles.md", heading)
	}
	const volume = " 'nbd+unix:////disk?socket=/run/localsnap-gateway/nbd.sock'"
	m.on(ctx, "10.0.0.1", "qemu-io -f raw -c 'write -P 7 0 1M'"+volume)
	m.do(ctx, "reference/separate-roles.md", "Switch to one process")
	m.await(ctx, "10.0.0.1", "qemu-io -f raw -c 'read -P 7 0 1M'"+volume)
	m.on(ctx, yours, commander+"test $(localsnap chunkserver list | grep -c '10.0.0..:5585') = 3")
}
