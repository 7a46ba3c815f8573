package integration

import (
	"fmt"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/localsnap/localsnap/integration/testkit/testneed"
	"github.com/localsnap/localsnap/internal/launch"
)

// Nodes that are known by DNS names restart with new addresses, all at once, as pods do. The gateway
// keeps running. Its resolver has the old addresses for a few seconds: one now belongs to another node,
// and the others drop all packets.
func TestAllAddressesChange(t *testing.T) {
	need(t, "ip", "mount", "qemu-io")
	testneed.Root(t)
	t.Parallel()
	if !isolate(t) {
		return
	}
	ctx, dir := testContext(t, 3*time.Minute), t.TempDir()
	log := filepath.Join(dir, "log")
	shell := func(format string, args ...any) {
		t.Helper()
		prelude := fmt.Sprintf(`PATH=$PATH:/usr/sbin; localsnap() { ip netns exec hub %q "$@"; }; `, binary)
		if _, err := run(ctx, dir, "sh", "-ec", prelude+fmt.Sprintf(format, args...)); err != nil {
			t.Fatalf("%v\n%s", err, Tail(log))
		}
	}
	start := func(namespace, args string) *launch.Process {
		cmd := exec.Command("sh", "-c", fmt.Sprintf(`PATH=$PATH:/usr/sbin; exec ip netns exec %s %q %s --tls machine`, namespace, binary, args))
		cmd.Dir = dir
		return launch.Command(t, cmd, log)
	}
	const servers = " --servers n1.pods.test:5555,n2.pods.test:5555,n3.pods.test:5555"
	shell(`mount -t tmpfs test /run; touch hosts; mount --bind hosts /etc/hosts
		ip netns add hub; ip -n hub link set lo up; ip -n hub link add pods up type bridge; ip -n hub addr add 10.0.0.254/24 dev pods
		localsnap cert ca --out ca; localsnap cert user root --admin --ca ca --out admin
		localsnap cert node pods --ca ca --role server,chunkserver,gateway --host '*.pods.test' --out machine`)
	startNodes := func(first string, addresses ...int) (nodes []*launch.Process) {
		shell(": >hosts")
		for i, address := range addresses {
			shell(`ip netns add p%[1]d-%[2]d; ip -n hub link add p%[1]d-%[2]d master pods up type veth peer name eth0 netns p%[1]d-%[2]d
				ip -n p%[1]d-%[2]d addr add 10.0.0.%[2]d/24 dev eth0; ip -n p%[1]d-%[2]d link set eth0 up; ip -n p%[1]d-%[2]d link set lo up
				echo 10.0.0.%[2]d n%[1]d.pods.test >>hosts`, i+1, address)
		}
		for i, address := range addresses {
			name := fmt.Sprint("n", i+1)
			beginSmall(t, filepath.Join(dir, name, "chunkserver"))
			args := strings.ReplaceAll("node --role server,chunkserver --id @ --host @ --data @ --address @.pods.test", "@", name)
			nodes, first = append(nodes, start(fmt.Sprint("p", i+1, "-", address), args+servers+first)), ""
		}
		return nodes
	}
	const admin = " --tls admin --timeout 1m" + servers

	nodes := startNodes(" --bootstrap", 1, 2, 3)
	start("hub", "gateway --data gateway"+servers)
	shell("localsnap copyset list --wait %[1]s; localsnap volume create /v 1G %[1]s", admin)
	image := nbdImage("/v", filepath.Join(dir, "gateway", "nbd.sock"))
	shell("qemu-io -c 'write -P 7 0 1M' '%s'", image)

	shell("for i in 1 2 3; do ip -n hub link del p$i-$i; done") // no peer sees its connections close
	for _, node := range nodes {
		node.Kill()
	}
	startNodes("", 2, 12, 13)
	shell("localsnap copyset list --wait %s", admin)
	if err := wait(ctx, "the gateway", func() (bool, error) {
		_, err := run(ctx, dir, "qemu-io", "-c", "read -P 7 0 1M", "-c", "write -P 8 1M 1M", image)
		return err == nil, nil
	}); err != nil {
		t.Fatalf("%v\n%s", err, Tail(log))
	}
	shell("localsnap copyset verify %s", admin)
}
