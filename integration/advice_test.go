package integration

import (
	"encoding/json"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/localsnap/localsnap/api/doctor"
	"github.com/localsnap/localsnap/integration/testkit/polltest"
)

// TestAdviceForNodes causes each finding about nodes and drives on machines with systemd. It runs the
// command that doctor advises, where doctor says, and sees the finding go.
func TestAdviceForNodes(t *testing.T) {
	if !*withMachines {
		t.Skip("runs with make chaos")
	}
	needTools(t)
	t.Parallel()
	o := &operator{manual: manual{t, newBooted(t)}, ctx: testContext(t, 10*time.Minute)}
	o.install(o.ctx)
	o.on(o.ctx, "10.0.0.1", "qemu-io -f raw -c 'write 0 256M' 'nbd+unix:////disk?socket=/run/localsnap-gateway/nbd.sock'")

	o.on(o.ctx, "10.0.0.2", "systemctl stop localsnap-node")
	o.followAdvice("m2 (10.0.0.2) is down", "systemctl start")
	o.awaitHealth()
	o.admin("localsnap node maintenance m2")
	o.followAdvice("is in maintenance", "localsnap node maintenance")

	o.handle("insert 3 sdc; insert 3 sdd; insert 3 sde; power_off 3; disconnect 3 sdb; boot 3")
	o.awaitFinding("is missing", "connect the drive")
	o.handle("connect 3 sdb")
	o.awaitNoFinding("is missing")
	o.awaitHealth()

	o.admin(`localsnap chunkserver drain $(localsnap chunkserver list | awk '/10.0.0.3/ { print $1 }')`)
	o.followAdvice("too few others can accept replicas", "localsnap drive add", "DEVICE", "/dev/sdc")
	o.followAdvice("is drained", "localsnap drive remove")

	o.awaitHealth()
	o.loseDrive("sdc")
	o.followAdvice("m3:2", "localsnap drive replace", "DEVICE", "/dev/sdd")
	o.on(o.ctx, "10.0.0.3", "localsnap drive add /dev/sde; localsnap copyset list --wait")
	o.loseDrive("sde")
	o.followAdvice("m3:4", "localsnap drive remove")
	o.awaitHealth()

	o.admin("localsnap node token m4 --address 10.0.0.4 | ssh root@10.0.0.4 localsnap node join")
	o.followAdvice("on the system's own file system", "localsnap drive replace", "DEVICE", "/dev/sdb")
	o.awaitAdmin("test $(localsnap cluster status | grep -cE 'leader|voter') = 4; localsnap copyset list --wait")

	// At this rate, the jobs do not end before they are canceled.
	o.admin("localsnap chunkserver limit --rebalance 1M; localsnap drive remove m1:1 & until localsnap drive list | grep removing; do kill -0 $!; done; kill $!")
	o.followAdvice("is being removed", "localsnap drive remove")
	o.admin("localsnap node retire m1 & until localsnap node list | grep retiring; do kill -0 $!; done; kill $!")
	o.followAdvice("is being retired", "localsnap node retire")
	o.admin("localsnap chunkserver limit --none; localsnap copyset list --wait")

	o.handle("power_off 4")
	o.followAdvice("m4 (10.0.0.4) is down", "localsnap node retire")
	o.awaitHealth()

	o.handle("scrap 3; assemble 3; boot 3; insert 3 sdb")
	o.admin("scp bin/localsnap_*.deb root@10.0.0.3:; ssh root@10.0.0.3 'apt install ./localsnap_*.deb'")
	o.followAdvice("m3 (10.0.0.3) is down", "localsnap node token", "ADDRESS", "10.0.0.3 | ssh root@10.0.0.3 localsnap node join --drive /dev/sdb")
	o.awaitHealth()

	o.admin("localsnap node token app --address 10.0.0.10 --role gateway >token; scp bin/localsnap_*.deb root@10.0.0.10:")
	o.admin("ssh root@10.0.0.10 'apt install ./localsnap_*.deb'; ssh root@10.0.0.10 localsnap node join <token; localsnap node retire app")
	o.followAdvice("is retired, but still runs", "systemctl disable")
	o.awaitAdmin("localsnap doctor")
}

// TestAdviceForStoppedRestart takes five minutes, for which the leader waits for a node that does not return.
func TestAdviceForStoppedRestart(t *testing.T) {
	if !*withMachines {
		t.Skip("runs with make chaos")
	}
	needTools(t)
	t.Parallel()
	for name, advice := range map[string]string{"repeat": "localsnap cluster restart", "cancel": "localsnap cluster restart --cancel"} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			o := &operator{manual: manual{t, newBooted(t)}, ctx: testContext(t, 10*time.Minute)}
			o.install(o.ctx)
			o.awaitHealth()
			o.on(o.ctx, "10.0.0.2", "echo LOCALSNAP_ARGS=--mistyped >>/etc/localsnap/node.conf")
			o.admin("if localsnap cluster restart --backup first; then exit 1; fi")
			o.on(o.ctx, "10.0.0.2", "sed -i '$d' /etc/localsnap/node.conf")
			o.awaitHealth()
			o.followAdvice("the rolling restart has stopped", advice)
		})
	}
}

// loseDrive destroys a drive of m3, and writes, so that its chunkserver notices.
func (o *operator) loseDrive(name string) {
	o.t.Helper()
	o.handle("destroy 3 " + name)
	o.on(o.ctx, "10.0.0.1", `for i in $(seq 0 127); do echo write $((i * 16))M 4k; done |
		qemu-io -f raw 'nbd+unix:////disk?socket=/run/localsnap-gateway/nbd.sock'`)
}

// findings returns those of doctor's findings that contain what.
func (o *operator) findings(what string) (found []doctor.Finding) {
	o.t.Helper()
	o.admin("localsnap doctor --json >findings || true")
	text, err := os.ReadFile(filepath.Join(o.site.(*booted).dir, "findings"))
	var all []doctor.Finding
	if err == nil {
		err = json.Unmarshal(text, &all)
	}
	if err != nil {
		o.t.Fatal(err)
	}
	for _, f := range all {
		if strings.Contains(f.What, what) {
			found = append(found, f)
		}
	}
	return found
}

// awaitFinding waits for a finding with an action that contains advice, and returns that action.
func (o *operator) awaitFinding(what, advice string) (action doctor.Action) {
	o.t.Helper()
	polltest.Await(o.t, "the advice "+advice+" for "+what, func() bool {
		for _, f := range o.findings(what) {
			for _, action = range f.Actions {
				if strings.Contains(action.String(), advice) {
					return true
				}
			}
		}
		return false
	})
	return action
}

func (o *operator) awaitNoFinding(what string) {
	o.t.Helper()
	polltest.Await(o.t, "the end of the finding "+what, func() bool { return len(o.findings(what)) == 0 })
}

// followAdvice runs the advised command that begins with start, and waits until the finding is gone.
// operands are pairs of a placeholder and its value. A drive is added on m3 unless doctor names a node.
func (o *operator) followAdvice(what, start string, operands ...string) {
	o.t.Helper()
	action := o.awaitFinding(what, start)
	_, rest, _ := strings.Cut(action.String(), start)
	rest, _, _ = strings.Cut(strings.TrimSuffix(rest, ")"), ";")
	command := start + strings.NewReplacer(operands...).Replace(rest)
	o.t.Logf("%s: %v %s", what, action.On, command)
	switch {
	case len(action.On) > 0:
		o.on(o.ctx, strings.NewReplacer("app", clientHost, "m", "10.0.0.").Replace(action.On[0]), command)
	case action.Do == doctor.Add:
		o.on(o.ctx, "10.0.0.3", command)
	default:
		o.awaitAdmin(command) // the leader refuses to give up a node that has only just stopped
	}
	o.awaitNoFinding(what)
}
