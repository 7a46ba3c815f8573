package integration

import (
	"testing"
	"time"
)

// commander has the operator's commands find the cluster.
const commander = "export LOCALSNAP_TLS=$PWD/admin LOCALSNAP_SERVERS=10.0.0.1:5555,10.0.0.2:5555,10.0.0.3:5555\n"

// TestDisaster follows the manual: it installs a cluster, restarts its machines, recovers from
// the loss of two metadata servers and then of all three, and replaces a server. All data
// survives each step, including writes made after the backup.
func TestDisaster(t *testing.T) {
	needTools(t)
	need(t, "haproxy", "curl")
	t.Parallel()
	limit := 3 * time.Minute
	if *withMachines {
		limit = 10 * time.Minute
	}
	ctx := testContext(t, limit)
	m := &manual{t, newSite(t)}
	m.install(ctx)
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
	m.do(ctx, "upgrade.md", "Restart")
	compare()
	// Who uses the socket of that section notices nothing when the gateway is restarted, nor of what follows.
	m.on(ctx, "10.0.0.1", `(echo write -P 7 0 1M; systemctl restart localsnap-gateway; echo read -P 7 0 1M) |
		qemu-io -f raw 'nbd+unix:///?socket=/run/disk.sock'`)

	m.do(ctx, "scaling.md", "Add or replace a chunkserver")
	m.await(ctx, yours, commander+"test $(localsnap chunkserver list | grep -c connected) = 5")
	fill()
	m.do(ctx, "disaster-recovery.md", "Back up")
	fill()

	m.lose("server", "10.0.0.2", "10.0.0.3")
	m.do(ctx, "disaster-recovery.md", "One server is left")
	m.do(ctx, "disaster-recovery.md", "Add the other servers")
	compare()
	fill()

	m.lose("server", "10.0.0.1", "10.0.0.2", "10.0.0.3")
	m.do(ctx, "disaster-recovery.md", "Only a backup is left")
	m.do(ctx, "disaster-recovery.md", "Add the other servers")
	compare()
	fill()
	compare()
	m.await(ctx, yours, commander+"localsnap cluster status | grep 'One more server may fail'")

	m.do(ctx, "scaling.md", "Add or replace a metadata server")
	m.await(ctx, yours, commander+"test $(localsnap cluster status | grep -cE 'leader|voter') = 4")
	m.on(ctx, yours, commander+"localsnap cluster leave s1")
	m.await(ctx, "10.0.0.1", "test $(systemctl is-active localsnap-server) = inactive")
	fill()
	compare()
	m.on(ctx, "10.0.0.1", "qemu-io -f raw -c 'read -P 7 0 1M' 'nbd+unix:///?socket=/run/disk.sock'")
	m.await(ctx, "10.0.0.4", "localsnap cluster status | grep 'One more server may fail'")
	if *withMachines {
		m.on(ctx, "10.0.0.1", "apt-get purge -y localsnap")
		m.on(ctx, "10.0.0.1", "test -d /var/lib/localsnap/chunkserver2; ls /etc/localsnap && exit 1; systemctl list-units --all 'localsnap*' | grep running && exit 1; true")
	}
}
