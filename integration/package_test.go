package integration

import (
	"fmt"
	"os/exec"
	"testing"
	"time"
)

// TestPackageUpgrade upgrades the package of a release whose configuration files were edited. dpkg
// asks nothing, the settings stay, and no role restarts.
func TestPackageUpgrade(t *testing.T) {
	if !*withMachines || *previous == "" {
		t.Skip("runs with make chaos")
	}
	ctx := testContext(t, 10*time.Minute)
	lab := newBooted(t)
	m := &manual{t, lab}
	old := t.TempDir()
	build := exec.CommandContext(ctx, "bash", "-o", "pipefail", "-c",
		`git -C .. archive "$0" | tar -x -C "$1" && make -C "$1" package VERSION=0.0.0-1`, *previous, old)
	if out, err := build.CombinedOutput(); err != nil {
		t.Fatalf("build the package of %s: %v\n%s", *previous, err, out)
	}
	m.on(ctx, yours, fmt.Sprintf("ssh root@10.0.0.1 'cat >old.deb' <%s/bin/localsnap_*.deb; scp bin/localsnap_*.deb root@10.0.0.1:", old))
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
		test ! -e /etc/localsnap`)
}
