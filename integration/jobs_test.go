package integration

import (
	"context"
	"sync"
	"testing"
	"time"

	"github.com/localsnap/localsnap/integration/testkit/tier"
	"github.com/localsnap/localsnap/internal/sleep"
)

// TestNodeJobs follows the manual: it replaces a dead machine of three, puts one in maintenance, restarts
// the cluster, adds a machine and retires another. Commands are killed half way, and no data is lost.
func TestNodeJobs(t *testing.T) {
	tier.Long(t)
	needTools(t)
	t.Parallel()
	ctx := testContext(t, 10*time.Minute)
	m := &manual{t, newSite(t)}
	operate := func(script string) { t.Helper(); m.on(ctx, yours, commander+script) }
	await := func(script string) { t.Helper(); m.await(ctx, yours, commander+script) }
	refused := func(command, why string) {
		t.Helper()
		await("if localsnap " + command + " 2>refusal; then false; fi; cat refusal >&2; grep -e '" + why + "' refusal")
	}
	const volume = " 'nbd+unix:////kept?socket=/run/localsnap-gateway/nbd.sock'"
	m.install(ctx)
	await("localsnap volume create /kept 1G")
	m.await(ctx, "10.0.0.2", "qemu-io -f raw -c 'write -P 7 0 1M'"+volume)
	await(`test $(localsnap drive list | grep -c '^m.:1 .* ok ') = 3`)
	refused("drive remove m3:1", "first add a drive of class default to m3")
	refused("node retire m3", "first add a drive of class default to a new machine")
	refused("node token m3 --replace --address 10.0.0.3", "m3 is not dead")

	if err := m.kill("10.0.0.3", "node"); err != nil {
		t.Fatal(err)
	}
	diagnosis := examples(t, "operate/operations.md", "Run doctor")[0]
	m.expect(ctx, yours, commander+`localsnap() { ! command localsnap "$@"; }; `, diagnosis) // doctor must exit with 1
	refused("node maintenance m2", "no quorum: first start or replace m3")
	refused("node retire m3 --dead", "localsnap node token m3 --replace")
	m.on(ctx, "10.0.0.3", "rm -r /var/lib/localsnap/* /etc/localsnap/tls/*")
	if p, ok := m.site.(*pretended); ok {
		beginSmall(t, p.machine("10.0.0.3")+"/var/lib/localsnap/chunkserver")
	}
	m.check(ctx, "operate/scaling.md", "Replace a dead machine")
	await("localsnap cluster status | grep 'One more server may fail'; test $(localsnap drive list | grep -c ^m) = 3; localsnap copyset list --wait")

	operate("localsnap cluster transfer --to m2")
	m.check(ctx, "operate/upgrade.md", "Maintenance")
	operate("localsnap cluster status | grep '^m2 .* voter'")

	stopManaging := m.manage(ctx, "10.0.0.1", "10.0.0.2", "10.0.0.3")
	operate("localsnap cluster restart --backup killed & until localsnap node list | grep restarting; do kill -0 $!; sleep 0.1; done; kill -9 $!; test -s killed")
	m.do(ctx, "operate/upgrade.md", "Restart the cluster") // resumes, so it saves no backup
	m.check(ctx, "operate/upgrade.md", "Restart the cluster")
	stopManaging()

	m.check(ctx, "operate/scaling.md", "Add a machine")
	refused("node retire m1", "2 metadata servers would remain")
	m.check(ctx, "operate/scaling.md", "Add or replace a metadata server")
	await("test $(localsnap cluster status | grep -cE 'leader|voter') = 4")
	operate("localsnap cluster transfer --to m1")
	operate("localsnap node retire m1 & until localsnap node list | grep retiring; do kill -0 $!; sleep 0.1; done; kill -9 $!")
	m.check(ctx, "operate/scaling.md", "Retire a machine")
	operate("localsnap node list | grep '^m1 *revoked'; test $(localsnap cluster status | grep -cE 'leader|voter') = 3; test $(localsnap drive list | grep -c ^m) = 3")
	m.await(ctx, "10.0.0.4", "qemu-io -f raw -c 'read -P 7 0 1M'"+volume)
}

// manage starts the nodes of pretended machines again when they exit, as systemd does, until stop is called.
func (m *manual) manage(ctx context.Context, hosts ...string) (stop func()) {
	if *withMachines {
		return func() {}
	}
	managing, cancel := context.WithCancel(ctx)
	var manager sync.WaitGroup
	manager.Go(func() {
		_ = sleep.Until(managing, 500*time.Millisecond, func() (bool, error) {
			for _, host := range hosts {
				// A node that does not start fails the restart.
				_ = m.run(ctx, host, `test "$(systemctl is-active localsnap-node)" = active || systemctl start localsnap-node`)
			}
			return false, nil
		})
	})
	stop = func() { cancel(); manager.Wait() }
	m.t.Cleanup(stop)
	return stop
}
