package integration

import (
	"context"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/localsnap/localsnap/integration/internal/pages"
	"github.com/localsnap/localsnap/internal/launch"
)

// A trialCheckout has the files that make cluster needs, and ports of its own.
type trialCheckout struct {
	t    *testing.T
	ctx  context.Context
	dir  string
	port int
}

func newTrialCheckout(t *testing.T) *trialCheckout {
	need(t, "haproxy", "curl", "jq")
	t.Parallel()
	port, err := FreePorts()
	if err != nil {
		t.Fatal(err)
	}

	c := &trialCheckout{t: t, ctx: testContext(t, 4*time.Minute), dir: t.TempDir(), port: port}
	const populate = `mkdir bin deploy; cp "$1" bin/localsnap; cp "$2"/cluster "$2"/haproxy* deploy`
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
	cmd.Dir, cmd.Env = c.dir, append(os.Environ(), "CLUSTER_PORT="+strconv.Itoa(c.port))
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
	if !free(c.port) {
		t.Error("a process of the cluster has survived Ctrl-C")
	}

	c.start()
	c.follow(pages.Example{Script: `curl 'http://127.0.0.1:6600/api/ListFile?User=ann&File=/vol'
		test "$(deploy/cluster admin cluster status --json | jq -j '.Servers[].ID')" = n2n3n4`})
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
