package integration

import (
	"path/filepath"
	"testing"
	"time"

	"github.com/localsnap/localsnap/integration/testkit/tier"
)

// TestDrives follows the page on drives, with directories in the place of devices. It then tries the
// commands on stores that they must not erase or adopt.
func TestDrives(t *testing.T) {
	tier.Long(t) // starts three machines
	needTools(t)
	t.Parallel()
	ctx, site := testContext(t, 5*time.Minute), newPretended(t)
	m := &manual{t, site}
	for _, name := range []string{"c", "d"} {
		beginSmall(t, filepath.Join(site.machine("10.0.0.3"), pretendedDevice+name))
	}
	m.install(ctx)
	const volume = "'nbd+unix:////disk?socket=/run/localsnap-gateway/nbd.sock'"
	m.await(ctx, "10.0.0.1", "qemu-io -f raw -c 'write -P 7 0 1M' "+volume)
	fails := func(host, command, want string) {
		t.Helper()
		m.on(ctx, host, "if localsnap "+command+" >out 2>&1 </dev/null; then cat out; exit 1; fi; cat out; grep -q '"+want+"' out")
	}

	m.check(ctx, "operate/drives.md", "Add a drive")
	m.do(ctx, "operate/drives.md", "Add a drive") // can be repeated
	m.check(ctx, "operate/drives.md", "Replace a drive")
	m.do(ctx, "operate/drives.md", "Replace a drive")
	m.check(ctx, "operate/drives.md", "Remove a drive")
	m.on(ctx, "10.0.0.3", "localsnap drive list | tee out; test $(grep -c ^m3: out) = 1")
	fails("10.0.0.3", "drive add /dev/sdc", "which was removed")
	m.on(ctx, "10.0.0.2", "cp -a ../10.0.0.3//dev/sdc /dev/sdc")
	fails("10.0.0.2", "drive add /dev/sdc", "which was removed")
	fails("10.0.0.3", "drive add /dev/sdc --wipe", "add --yes")
	fails("10.0.0.3", "drive replace m2:1 /dev/sdc --wipe --yes", "has no drive m2:1")
	fails("10.0.0.3", "drive replace m3:1 /var/lib/localsnap/chunkserver --wipe --yes", "which works")

	// A store that cannot start is refilled, but only while the other replicas are in sync.
	const refill = "drive replace m3:1 /var/lib/localsnap/chunkserver --wipe --yes"
	// The stand-in for systemctl waits for the chunkserver's port, so it runs in the background.
	const lose = "systemctl stop localsnap-node; mv /var/lib/localsnap/chunkserver/format .; systemctl start localsnap-node >/dev/null 2>&1 &"
	for _, host := range []string{"10.0.0.3", "10.0.0.2", "10.0.0.1"} {
		m.on(ctx, host, lose)
	}
	m.await(ctx, "10.0.0.1", "test $(localsnap drive list | grep -c ' missing ') = 3")
	fails("10.0.0.3", refill, "was not changed")
	m.on(ctx, "10.0.0.3", "test -e /var/lib/localsnap/chunkserver/index")
	for _, host := range []string{"10.0.0.1", "10.0.0.2"} {
		m.on(ctx, host, "mv format /var/lib/localsnap/chunkserver")
	}
	m.await(ctx, "10.0.0.1", "qemu-io -f raw -c 'write -P 7 0 1M' "+volume)
	m.await(ctx, "10.0.0.3", "localsnap "+refill)
	m.on(ctx, "10.0.0.3", "localsnap copyset list --wait; localsnap drive list | tee out; grep '^m3:4 .* ok' out; test $(grep -c ^m3: out) = 1")
	m.on(ctx, "10.0.0.3", "qemu-io -f raw -c 'read -P 7 0 1M' "+volume)

	// The first machine of another cluster rejects this one's store, and then needs no default directory.
	m.on(ctx, "10.0.0.4", "rm -r /var/lib/localsnap/chunkserver; mv ../10.0.0.3//dev/sdc /dev/sdc")
	const create = "node init --address 10.0.0.4 --new-ca cluster --drive /dev/sdc"
	fails("10.0.0.4", create, "store of another cluster")
	m.on(ctx, "10.0.0.4", "test ! -e cluster; localsnap "+create+" --wipe --yes -- --zone=z | grep 'https://.*#'; test ! -e /var/lib/localsnap/chunkserver")
	fails("10.0.0.4", "doctor", "CA is still on this machine")
	m.on(ctx, "10.0.0.4", "rm -r cluster/ca; ! (localsnap doctor || true) | grep 'CA is still'")
}
