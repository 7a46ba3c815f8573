package integration

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/internal/launch"
)

// TestDockerVolumes uses volumes through a real Docker engine, and kills the
// plugin between steps.
func TestDockerVolumes(t *testing.T) {
	e := newEngine(t, "docker")
	e.startDaemon()
	e.importImage()
	c := e.cluster

	volume := e.name + "-db"
	e.docker("volume", "create", "-d", e.name, "-o", "size=1G", "-o", "fs=xfs", volume) // xfs grows without CAP_SYS_RESOURCE
	t.Cleanup(func() { exec.Command("docker", "volume", "rm", "-f", volume, volume+"-copy").Run() })
	pageNames := strings.NewReplacer(volume+"-copy", "monday", volume, "db", e.name, "localsnap")
	checkSample(t, "use/docker.md", "docker volume ls", pageNames.Replace(e.docker("volume", "ls")))
	e.restart()
	e.run(volume, "echo first >/data/file")
	e.restart()
	if got := e.run(volume, "cat /data/file"); got != "first" {
		t.Errorf("the second container reads %q", got)
	}

	// While the cluster rejects the plugin, a container fails to start. It does not
	// get an empty local volume, and unrelated local volumes still work.
	e.restart("--user=stranger")
	e.fails("stranger", "run", "--rm", "--network", "none", "-v", volume+":/data", e.name, "/bin/sh", "-c", "true")
	e.docker("run", "--rm", "--network", "none", "-v", "/anonymous", e.name, "/bin/sh", "-c", "true")
	e.restart()
	if got := e.docker("volume", "inspect", "-f", "{{.Driver}}", volume); got != e.name {
		t.Fatalf("after an outage the volume's driver is %q, want %q", got, e.name)
	}

	// Two containers share the volume while the plugin restarts.
	e.docker("run", "-d", "--name", e.name+"-long", "--network", "none", "-v", volume+":/data", e.name, "/bin/sh", "-c",
		"while ! test -e /data/stop; do sleep 0.1; done; echo stopped >/data/file")
	t.Cleanup(func() { exec.Command("docker", "rm", "-f", e.name+"-long").Run() })
	e.restart()
	e.run(volume, "touch /data/stop")
	e.docker("wait", e.name+"-long")
	e.docker("rm", e.name+"-long")
	if got := e.run(volume, "cat /data/file"); got != "stopped" {
		t.Errorf("after two containers the file has %q", got)
	}

	// A larger clone of a snapshot.
	snapshot, err := e.command("snapshot", "create", "/docker/"+volume+"@then").CombinedOutput()
	if err != nil {
		t.Fatalf("%v\n%s", err, snapshot)
	}
	e.run(volume, "echo later >/data/file")
	clone := e.docker("volume", "create", "-d", e.name, "-o", "from=/docker/"+volume+"@then", "-o", "size=2G", volume+"-copy")
	checkSample(t, "use/docker.md", "localsnap snapshot create", pageNames.Replace(string(snapshot)+clone))
	if got := e.run(volume+"-copy", "cat /data/file; df -m /data | awk 'END { print ($2 > 1500) }'"); got != "stopped\n1" {
		t.Errorf("the copy has %q", got)
	}
	if got := e.docker("volume", "ls", "-q", "-f", "driver="+e.name); got != volume+"\n"+volume+"-copy" {
		t.Errorf("docker volume ls = %q, want the volume and its copy", got)
	}
	e.fails("10G", "volume", "create", "-d", e.name, "-o", "size=much", e.name+"-invalid")

	// Removing the volumes leaves no state on this machine.
	e.docker("volume", "rm", volume+"-copy")
	api := c.Client()
	e.until("its snapshot to be gone", func() bool {
		err := api.DeleteSnapshot(t.Context(), client.DeleteSnapshotRequest{User: "docker", File: "/docker/" + volume, Name: "then"})
		left, listErr := api.GetFileSnapshotInfo(t.Context(), client.SnapshotInfoRequest{User: "docker", File: "/docker/" + volume})
		return (err == nil || client.Refused(err, client.NotExist)) && listErr == nil && left.TotalCount == 0
	})
	e.docker("volume", "rm", volume)
	if files, _ := filepath.Glob(filepath.Join(e.dir, "docker", "*.json")); len(files) > 0 {
		t.Errorf("mounts files remain: %q", files)
	}
}

// TestPodmanVolumes uses a volume through Podman, which detects errors only by
// their HTTP status.
func TestPodmanVolumes(t *testing.T) {
	e := newEngine(t, "podman")
	conf := filepath.Join(e.dir, "containers.conf")
	if err := os.WriteFile(conf, fmt.Appendf(nil, podmanConf, e.name, e.socket()), 0o600); err != nil {
		t.Fatal(err)
	}
	t.Setenv("CONTAINERS_CONF", conf)
	e.client = append(e.client, "--storage-driver=vfs", "--root="+filepath.Join(e.dir, "podman"),
		"--runroot="+filepath.Join(e.dir, "run"), "--tmpdir="+filepath.Join(e.dir, "tmp"))
	e.importImage()
	run := func(script string) []string {
		return []string{"run", "--rm", "--network", "none", "-v", "db:/data", e.name, "/bin/sh", "-c", script}
	}

	e.fails("10G", "volume", "create", "--driver", e.name, "-o", "size=much", "db")
	e.docker("volume", "create", "--driver", e.name, "-o", "size=1G", "db")
	e.docker(run("echo first >/data/file")...)
	e.restart("--user=stranger")
	e.fails("stranger", run("true")...)
	e.docker("volume", "reload")
	e.restart()
	if got := e.docker(run("cat /data/file")...); got != "first" {
		t.Errorf("after an outage the file contains %q, want %q", got, "first")
	}
	e.docker("volume", "rm", "db")
	if _, err := e.cluster.Client().ListFile(t.Context(), client.ListFileRequest{User: "docker", File: "/docker/db"}); !client.Refused(err, client.NotExist) {
		t.Errorf("removed volume: got %v, want NotExist", err)
	}
}

// podmanConf is a containers.conf that works without systemd and without the
// right to raise resource limits. It takes the plugin's name and socket.
const podmanConf = `
[containers]
default_ulimits = ["nofile=1024:1024", "nproc=1024:1024"]
[engine]
cgroup_manager = "cgroupfs"
events_logger = "none"
volume_plugin_timeout = 120
[engine.volume_plugins]
%s = %q
`

// engine is a container engine of this machine, with the test's own cluster, plugin and image.
type engine struct {
	t       *testing.T
	client  []string // the engine's command and its global flags
	cluster *Cluster
	dir     string
	name    string // of the plugin and the image
	plugin  *launch.Process
}

// newEngine starts a cluster and a plugin for the engine whose command is program.
func newEngine(t *testing.T, program string) *engine {
	t.Helper()
	if !*withContainers {
		t.Skip("runs with make test-containers")
	}
	need(t, program, "busybox", "nbdfuse", "qemu-nbd", "mkfs.xfs")
	e := &engine{t: t, client: []string{program}, dir: t.TempDir(), name: fmt.Sprintf("localsnap-%s-%d", program, os.Getpid())}
	beginAllSmall(t, e.dir)
	var err error
	if e.cluster, err = Start(context.Background(), binary, e.dir); err != nil { // t.Context ends before volumes are removed
		t.Fatal(err)
	}
	t.Cleanup(e.cluster.Kill)
	t.Cleanup(func() { detachAll(t, e.command) })
	e.start()
	t.Cleanup(func() { e.kill(); os.Remove(e.socket()) })
	return e
}

func (e *engine) socket() string { return filepath.Join("/run/docker/plugins", e.name+".sock") }

// startDaemon starts a Docker daemon for this test. The machine's daemon would remember the plugin, and
// then wait 15 seconds for it at every lookup of a volume.
func (e *engine) startDaemon() {
	e.t.Helper()
	need(e.t, "dockerd", "unshare")
	at := func(name string) string { return filepath.Join(e.dir, name) }
	if err := os.WriteFile(at("daemon.json"), []byte("{}"), 0o600); err != nil {
		e.t.Fatal(err)
	}
	host := "unix://" + at("docker.sock")
	e.t.Setenv("DOCKER_HOST", host)
	// Without a network namespace, it would delete the bridge of the machine's daemon.
	cmd := exec.Command("unshare", "--net", "dockerd", "--host="+host, "--config-file="+at("daemon.json"), "--pidfile="+at("dockerd.pid"),
		"--data-root="+at("images"), "--exec-root="+at("run"), "--storage-driver=vfs", "--bridge=none", "--iptables=false")
	daemon := launch.Command(e.t, cmd, at("dockerd.log"))
	e.t.Cleanup(func() {
		daemon.Signal(syscall.SIGTERM) // so that it stops its containerd
		daemon.Wait()
		syscall.Unmount(at("run/netns/default"), syscall.MNT_DETACH)
	})
	e.until("the Docker daemon to respond", func() bool {
		_, err := e.try("version")
		return err == nil
	})
}

// importImage creates an image that contains only busybox.
func (e *engine) importImage() {
	e.t.Helper()
	script := fmt.Sprintf(`mkdir -p %[1]s/root/bin && cp "$(command -v busybox)" %[1]s/root/bin/ && for a in sh cat touch sleep test echo df awk; do ln -sf busybox %[1]s/root/bin/$a; done &&
		tar -C %[1]s/root -cf %[1]s/image.tar .`, e.dir)
	if out, err := exec.Command("sh", "-c", script).CombinedOutput(); err != nil {
		e.t.Fatalf("%v\n%s", err, out)
	}
	e.docker("import", filepath.Join(e.dir, "image.tar"), e.name)
	e.t.Cleanup(func() { e.try("image", "rm", "-f", e.name) })
}

func (e *engine) command(args ...string) *exec.Cmd {
	cmd := exec.Command(binary, args...)
	cmd.Env = append(os.Environ(), "LOCALSNAP_DISKS="+filepath.Join(e.dir, "disks"),
		"LOCALSNAP_USER=docker", "LOCALSNAP_SERVERS="+e.cluster.Server(0), "LOCALSNAP_GATEWAY="+filepath.Join(e.cluster.dir, "nbd.sock"))
	return cmd
}

func (e *engine) start(flags ...string) {
	e.t.Helper()
	cmd := e.command(append([]string{"docker", "--fuse", "--listen=" + e.socket(), "--data=" + filepath.Join(e.dir, "docker")}, flags...)...)
	plugin, err := launch.Start(cmd, filepath.Join(e.dir, "plugin.log"))
	if err != nil {
		e.t.Fatal(err)
	}
	e.plugin = plugin
	e.until("the plugin to listen", func() bool {
		_, err := os.Stat(e.socket())
		return err == nil
	})
}

func (e *engine) kill() { e.plugin.Kill() }

// restart kills the plugin and starts it again with additional flags.
func (e *engine) restart(flags ...string) {
	e.t.Helper()
	e.kill()
	os.Remove(e.socket())
	e.start(flags...)
}

// try runs a command of the engine and returns its output.
func (e *engine) try(args ...string) (string, error) {
	ctx, cancel := context.WithTimeout(context.Background(), 2*time.Minute)
	defer cancel()
	out, err := exec.CommandContext(ctx, e.client[0], slices.Concat(e.client[1:], args)...).CombinedOutput()
	return strings.TrimSpace(string(out)), err
}

// docker is like try for a command that must succeed.
func (e *engine) docker(args ...string) string {
	e.t.Helper()
	out, err := e.try(args...)
	if err != nil {
		e.t.Fatalf("%s %q: %v\n%s\n%s", e.client[0], args, err, out, Tail(filepath.Join(e.dir, "plugin.log")))
	}
	return out
}

// fails checks that a command fails with a message that contains want.
func (e *engine) fails(want string, args ...string) {
	e.t.Helper()
	if out, err := e.try(args...); err == nil || !strings.Contains(out, want) {
		e.t.Errorf("%s %q: got %q, %v; want an error with %q", e.client[0], args, out, err, want)
	}
}

// run runs a script in a container with the volume at /data, and returns its output.
func (e *engine) run(volume, script string) string {
	e.t.Helper()
	return e.docker("run", "--rm", "--network", "none", "--mount", "type=volume,volume-driver="+e.name+",source="+volume+",target=/data", e.name, "/bin/sh", "-c", script)
}

func (e *engine) until(what string, done func() bool) {
	e.t.Helper()
	for end := time.Now().Add(time.Minute); !done(); time.Sleep(pollInterval) {
		if time.Now().After(end) {
			e.t.Fatalf("timed out waiting for %s\n%s", what, Tail(filepath.Join(e.dir, "plugin.log")))
		}
	}
}
