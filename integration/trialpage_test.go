package integration

import (
	"context"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/localsnap/localsnap/integration/testkit/pages"
	"github.com/localsnap/localsnap/internal/launch"
)

// A trialCheckout has the files that make cluster needs, and ports of its own.
type trialCheckout struct {
	t    *testing.T
	ctx  context.Context
	dir  string
	port int
	env  []string // further variables of the script
}

func newTrialCheckout(t *testing.T) *trialCheckout {
	need(t, "haproxy", "curl", "jq")
	t.Parallel()
	port, err := launch.FreePorts()
	if err != nil {
		t.Fatal(err)
	}

	c := &trialCheckout{t: t, ctx: testContext(t, 4*time.Minute), dir: t.TempDir(), port: port}
	const populate = `mkdir bin deploy; cp "$1" bin/localsnap; cp "$2"/cluster "$2"/haproxy* deploy; cp "$2"/../Makefile .`
	if _, err := run(c.ctx, c.dir, "sh", "-ec", populate, "-", binary, absolute(t, "../deploy")); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _, _ = run(context.Background(), c.dir, "bash", "deploy/cluster", "stop") })
	return c
}

// start does what make cluster does after the build, and waits until the cluster is ready.
func (c *trialCheckout) start() *launch.Process {
	c.t.Helper()
	const start = "ulimit -n 4096; exec bash deploy/cluster run" // the kernel's default hard limit, which only root can raise
	cmd, log := exec.Command("bash", "-c", start), filepath.Join(c.t.TempDir(), "output")
	cmd.Dir, cmd.Env = c.dir, slices.Concat(os.Environ(), c.env, []string{"CLUSTER_PORT=" + strconv.Itoa(c.port)})
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	script := launch.Command(c.t, cmd, log)

	err := wait(c.ctx, "the cluster", func() (bool, error) {
		return !script.Running() || strings.Contains(Tail(log), "http://"+loopback(c.port)), nil
	})
	if err != nil || !script.Running() {
		c.t.Fatalf("the cluster has not started: %v\n%s", err, Tail(log))
	}
	return script
}

// follow runs examples as in a second terminal.
func (c *trialCheckout) follow(steps ...pages.Example) {
	c.t.Helper()
	page := pages.Join(steps)
	script := `curl() { command curl -sS --fail-with-body "$@"; }` + "\n" + strings.ReplaceAll(page.Script, "127.0.0.1:6600", loopback(c.port))

	out, err := run(c.ctx, c.dir, "bash", "-euo", "pipefail", "-c", script)
	if err != nil {
		c.t.Fatal(err)
	}
	if err := page.Check(out); err != nil {
		c.t.Error(err)
	}
}

// TestMakeCluster follows README's section on make cluster, ends that cluster, and starts it again.
func TestMakeCluster(t *testing.T) {
	c := newTrialCheckout(t)
	script := c.start()
	if out, err := run(c.ctx, c.dir, "bash", "deploy/cluster", "run"); err == nil || !strings.Contains(out, "already running") {
		t.Errorf("a second cluster in the same directory: %v\n%s", err, out)
	}
	c.follow(examples(t, "../README.md", "Run the HA cluster")...)

	if err := syscall.Kill(-script.Pid(), interrupt()); err != nil {
		t.Fatal(err)
	}
	if err := wait(c.ctx, "the script to end", func() (bool, error) { return !script.Running(), nil }); err != nil {
		t.Fatal(err)
	}
	if !launch.IsFree(c.port) {
		t.Error("a process of the cluster has survived Ctrl-C")
	}

	c.start()
	c.follow(pages.Example{Script: `curl 'http://127.0.0.1:6600/api/ListFile?User=ann&File=/vol'
		test "$(deploy/cluster admin cluster status --json | jq -j '.Servers[].ID')" = n2n3n4`})
}

// TestTrialSaysWhatHappens checks the reports of the trial cluster about a join, elections and a lost quorum. It then
// deletes the data under the running cluster, which must not strand its processes.
func TestTrialSaysWhatHappens(t *testing.T) {
	need(t, "make")
	c := newTrialCheckout(t)
	c.start()
	c.follow(pages.Example{Script: `
		says() { grep -qE "$1" said || { echo "want $1:"; cat said; exit 1; }; }
		noted() { for _ in {1..100}; do deploy/cluster admin events >said; grep -qE "$1" said && break; sleep 0.2; done; says "$1"; }

		deploy/cluster join >said; says 'n4 has joined'
		deploy/cluster join >said; says 'n4 is already a member'
		noted 'note +- +1 +server n4 has joined'
		deploy/cluster kill-leader
		noted 'note .* a leader was elected +Server n. leads now, after .* without a leader'

		deploy/cluster kill-leader
		for _ in {1..100}; do curl http://127.0.0.1:6600/quorum >said || true; grep -q missing said && break; sleep 0.2; done
		status=0
		deploy/cluster admin cluster status --timeout 8s 2>said || status=$?
		says 'warning: the cluster has no leader'
		test $status = 3
		command curl -s http://127.0.0.1:6600/ >said
		says 'start its process'
		if grep systemctl said; then exit 1; fi

		if deploy/cluster stauts 2>said; then exit 1; fi
		says 'unknown command: stauts'

		until rm -r cluster-data; do sleep 0.1; done
		make clean`})

	if !launch.IsFree(c.port) {
		t.Error("a process of the cluster has survived make clean")
	}
}

// TestTrialWithoutNodes checks that a command does not wait for a server while only the balancer runs.
func TestTrialWithoutNodes(t *testing.T) {
	c := newTrialCheckout(t)
	c.start()
	c.follow(pages.Example{Script: `
		for log in $(find /proc/[0-9]*/fd/2 -maxdepth 0 -lname "$(pwd -P)/cluster-data/n?.log" 2>/dev/null); do
			process=${log%/fd/2}
			kill -KILL "${process#/proc/}"
			while grep -qsE '^State:\s+[RSD]' "$process"/task/*/status; do sleep 0.1; done
		done

		if deploy/cluster status 2>said; then exit 1; fi
		grep 'all nodes are down' said
		deploy/cluster restart`})
}

// HAProxy works in the directory of its file while it reads that file. On a busy machine this takes long, and the
// script must not conclude that HAProxy has exited.
func TestTrialWaitsForASlowBalancer(t *testing.T) {
	c := newTrialCheckout(t)
	const slowHAProxy = `#!/bin/sh
		sleep 1; cd deploy; sleep 1; cd ..
		PATH=${PATH#*:} exec haproxy "$@"`
	programs := t.TempDir()
	if err := os.WriteFile(filepath.Join(programs, "haproxy"), []byte(slowHAProxy), 0o700); err != nil {
		t.Fatal(err)
	}

	c.env = []string{"PATH=" + programs + ":" + os.Getenv("PATH")}
	c.start()
	c.follow(pages.Example{Script: "curl http://127.0.0.1:6600/readyz"})
}

// interrupt returns the signal of Ctrl-C. A test that runs in the background of a shell passes that signal on as
// ignored, and a script cannot trap it then.
func interrupt() syscall.Signal {
	if signal.Ignored(syscall.SIGINT) {
		return syscall.SIGTERM
	}
	return syscall.SIGINT
}

// TestTrialPage follows the page "A trial cluster behind a load balancer".
func TestTrialPage(t *testing.T) {
	c := newTrialCheckout(t)
	c.start()
	c.follow(examples(t, "install/trial.md", "")...)
}
