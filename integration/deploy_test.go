package integration

import (
	"bytes"
	"flag"
	"fmt"
	"io/fs"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"runtime"
	"strings"
	"testing"
	"time"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/integration/testkit/testneed"
	"github.com/localsnap/localsnap/integration/testkit/tier"
	"github.com/localsnap/localsnap/internal/launch"
)

// systemd accepts the units, and a role notifies it of readiness.
func TestUnits(t *testing.T) {
	need(t, "systemd-analyze")
	if _, err := os.Stat("/run/systemd"); err != nil {
		testneed.Root(t) // systemd-analyze creates that directory
	}
	t.Parallel()
	dir := t.TempDir()
	units, err := filepath.Glob("../deploy/systemd/*")
	if err != nil || len(units) == 0 {
		t.Fatalf("%q, %v", units, err)
	}
	for _, unit := range units {
		text, err := os.ReadFile(unit)
		if err != nil {
			t.Fatal(err)
		}
		// The binary is not installed at its packaged path.
		text = bytes.ReplaceAll(text, []byte("/usr/bin/localsnap"), []byte(binary))
		copied := filepath.Join(dir, filepath.Base(unit))
		if err := os.WriteFile(copied, text, 0o644); err != nil {
			t.Fatal(err)
		}
		if out, err := exec.Command("systemd-analyze", "verify", "--man=no", copied).CombinedOutput(); err != nil || strings.Contains(string(out), filepath.Base(unit)) {
			t.Errorf("%s: %v\n%s", unit, err, out)
		}
	}
	manager, err := net.ListenUnixgram("unixgram", &net.UnixAddr{Name: filepath.Join(dir, "notify"), Net: "unixgram"})
	if err != nil {
		t.Fatal(err)
	}
	defer manager.Close()
	port, err := launch.FreePorts()
	if err != nil {
		t.Fatal(err)
	}
	cmd := exec.Command(binary, "server", "--id=s1", "--data="+filepath.Join(dir, "s1"), fmt.Sprintf("--server=s1=127.0.0.1:%d", port))
	cmd.Env = append(os.Environ(), "NOTIFY_SOCKET="+manager.LocalAddr().String())
	server := launch.Command(t, cmd, "")
	for _, want := range []string{"READY=1", "STOPPING=1"} {
		manager.SetReadDeadline(time.Now().Add(startLimit))
		told := make([]byte, 64)
		n, err := manager.Read(told)
		if err != nil || string(told[:n]) != want {
			t.Fatalf("received %q, %v, want %s", told[:n], err, want)
		}
		server.Signal(os.Interrupt)
	}
}

// Logins wait for remote-fs.target, so nothing that waits for the cluster may precede it at boot.
func TestUnitsDoNotDelayLogins(t *testing.T) {
	t.Parallel()
	units, err := filepath.Glob("../deploy/systemd/*.service")
	if err != nil || len(units) == 0 {
		t.Fatalf("%q, %v", units, err)
	}
	delays := regexp.MustCompile(`(?m)^((Wants|Requires)=.*(remote-fs|localsnap-roles)|Before=.*(remote-fs|local-fs|user-sessions)).*`)
	for _, unit := range units {
		text, err := os.ReadFile(unit)
		if err != nil {
			t.Fatal(err)
		}
		if line := delays.Find(text); line != nil {
			t.Errorf("%s delays logins with %s", unit, line)
		}
	}
}

// Every file of the package exists, and its pages have no dead links.
func TestPackageIsComplete(t *testing.T) {
	t.Parallel()
	config, err := os.ReadFile("../deploy/nfpm.yaml")
	if err != nil {
		t.Fatal(err)
	}
	if bytes.Contains(config, []byte("dst: /etc/localsnap")) {
		t.Error("the package has a file in /etc/localsnap, so dpkg may ask about it during an upgrade")
	}
	packaged := make(map[string]string) // where each file and directory comes from
	for _, entry := range regexp.MustCompile(`src: ([^,]+), dst: ([^,}]+)`).FindAllStringSubmatch(string(config), -1) {
		if strings.HasPrefix(entry[1], "bin/") {
			continue // not built yet
		}
		if filepath.IsAbs(entry[1]) { // a symbolic link
			if packaged[entry[1]] == "" {
				t.Errorf("%s links to %s, which is not in the package", entry[2], entry[1])
			}
			continue
		}
		source := filepath.Join("..", entry[1])
		if err := filepath.WalkDir(source, func(path string, _ fs.DirEntry, err error) error {
			packaged[entry[2]+strings.TrimPrefix(path, source)] = path
			return err
		}); err != nil {
			t.Error(err)
		}
	}
	links := 0
	for page, source := range packaged {
		if filepath.Ext(page) != ".md" {
			continue
		}
		text, err := os.ReadFile(source)
		if err != nil {
			t.Fatal(err)
		}
		for _, l := range regexp.MustCompile(`\]\(([^):#]*)#?([^):]*)\)`).FindAllStringSubmatch(string(text), -1) {
			links++
			to := page
			if l[1] != "" {
				to = filepath.Join(filepath.Dir(page), l[1])
			}
			if packaged[to] == "" || l[2] != "" && !headings(t, packaged[to])[l[2]] {
				t.Errorf("%s: dead link %s", page, l[0])
			}
		}
	}
	if links < 20 {
		t.Errorf("there are %d links", links)
	}
}

// headings returns the anchors of a page.
func headings(t *testing.T, page string) map[string]bool {
	t.Helper()
	text, err := os.ReadFile(page)
	if err != nil {
		t.Fatal(err)
	}
	names := make(map[string]bool)
	for _, h := range regexp.MustCompile(`(?m)^#+ (.*)$`).FindAllStringSubmatch(string(text), -1) {
		name := regexp.MustCompile(`[^a-z0-9 -]`).ReplaceAllString(strings.ToLower(h[1]), "")
		names[strings.ReplaceAll(name, " ", "-")] = true
	}
	return names
}

var withContainers = flag.Bool("containers", false, "start a cluster of containers; needs Docker")

// The containers come up as a cluster, which keeps what is written through it
// when they are all restarted. Its API survives the death of any server.
func TestContainers(t *testing.T) {
	if !*withContainers {
		t.Skip("runs with make test-containers")
	}
	if err := exec.Command("docker", "info").Run(); err != nil {
		t.Fatalf("there is no Docker here: %v", err)
	}
	need(t, "docker-compose", "haproxy", "curl")
	needTools(t)
	t.Parallel()
	ctx := testContext(t, 3*time.Minute)
	port, err := launch.FreePorts()
	if err != nil {
		t.Fatal(err)
	}
	build := t.TempDir()
	project := fmt.Sprint("localsnap-test-", port)
	must := func(tool string, args ...string) {
		t.Helper()
		if _, err := run(ctx, build, tool, args...); err != nil {
			t.Fatal(err)
		}
	}
	if err := Build(filepath.Join(build, "localsnap")); err != nil {
		t.Fatal(err)
	}
	must(absolute(t, "../deploy/release/image"), "image.tar", project+":latest", runtime.GOARCH, "localsnap")
	must("docker", "load", "-i", "image.tar")
	t.Cleanup(func() { exec.Command("docker", "rmi", "-f", project).Run() })
	must("bash", "-euo", "pipefail", "-c", importHAProxy, "-", project+"-balancer")
	t.Cleanup(func() { exec.Command("docker", "rmi", "-f", project+"-balancer").Run() })
	compose := func(args ...string) *exec.Cmd {
		cmd := exec.Command("docker-compose", append([]string{"-p", project, "-f", absolute(t, "../deploy/docker/docker-compose.yml")}, args...)...)
		cmd.Env = append(os.Environ(), "LOCALSNAP_IMAGE="+project, fmt.Sprint("LOCALSNAP_API_PORT=", port), fmt.Sprint("LOCALSNAP_NBD_PORT=", port+nbdOffset))
		cmd.Env = append(cmd.Env, "LOCALSNAP_BALANCER_IMAGE="+project+"-balancer")
		return cmd
	}
	up := func() {
		t.Helper()
		if out, err := compose("up", "-d", "--no-build").CombinedOutput(); err != nil {
			t.Fatalf("up: %v\n%s", err, out)
		}
	}
	t.Cleanup(func() {
		if t.Failed() {
			logs, _ := compose("logs", "--tail=20").CombinedOutput()
			t.Logf("%s", logs)
		}
		compose("down", "-v", "-t", "1").Run()
	})
	up()
	api := client.New(fmt.Sprintf("127.0.0.1:%d", port))
	ready := func() {
		t.Helper()
		if err := wait(ctx, "the cluster to be ready", func() (bool, error) {
			err := api.CreateFile(ctx, client.CreateFileRequest{User: user, File: "/v", Size: 1})
			return err == nil || client.Refused(err, client.Exists), nil // after the restart, the volume has data
		}); err != nil {
			t.Fatal(err)
		}
	}
	ready()
	rebound := fmt.Sprintf("curl -sS -H 'Host: page.example.test' http://127.0.0.1:%d/api/DeleteFile -d 'User=%s&File=/v'", port, user)
	must("sh", "-c", rebound+` | grep '"Code":"-7"'`)
	image, copied := filepath.Join(build, "image"), filepath.Join(build, "copy")
	uri := fmt.Sprintf("nbd://127.0.0.1:%d//v", port+nbdOffset)
	must("cp", binary, image)
	must("truncate", "-s", "1G", image)
	must("nbdcopy", "--flush", image, uri)
	if out, err := compose("down", "-t", "10").CombinedOutput(); err != nil {
		t.Fatalf("down: %v\n%s", err, out)
	}
	up()
	ready()
	must("nbdcopy", uri, copied)
	must("cmp", image, copied)

	for _, server := range []string{"server1", "server2", "server3"} {
		err := wait(ctx, "the cluster to tolerate a failure", func() (bool, error) {
			reply, err := api.ListServers(ctx, client.ListServersRequest{})
			return reply.MayFail > 0, err
		})
		if err != nil {
			t.Fatal(err)
		}
		if out, err := compose("kill", server).CombinedOutput(); err != nil {
			t.Fatalf("kill %s: %v\n%s", server, err, out)
		}
		must("curl", "--fail-with-body", "-sS", fmt.Sprintf("http://127.0.0.1:%d/api/CreateDir", port), "-d", "User=ann&File=/"+server)
		up()
	}
}

// importHAProxy builds the image $1 from this machine's HAProxy and its libraries, so that the test needs no registry.
const importHAProxy = `program=$(PATH=$PATH:/usr/sbin command -v haproxy)
tar -ch "$program" $(ldd "$program" | grep -o '/[^ ]*') | docker import --change 'USER 99' - "$1"`

func absolute(t *testing.T, path string) string {
	t.Helper()
	path, err := filepath.Abs(path)
	if err != nil {
		t.Fatal(err)
	}
	return path
}

// Each shell that is there completes a command with what localsnap says.
func TestShellsComplete(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	dir := t.TempDir()
	if err := os.Symlink(binary, filepath.Join(dir, "localsnap")); err != nil {
		t.Fatal(err)
	}
	for shell, script := range map[string]string{
		"bash": `eval "$(localsnap completion bash)"; COMP_WORDS=(localsnap volume cr); COMP_CWORD=2; _localsnap; echo "$COMPREPLY"`,
		"zsh": `compdef() {}; compadd() { print -l -- ${(P)2} }; eval "$(localsnap completion zsh)"
			words=(localsnap volume cr); CURRENT=3; _localsnap`,
		"fish": `localsnap completion fish | source; complete -C "localsnap volume cr"`,
	} {
		path, err := exec.LookPath(shell)
		if err != nil && shell != "bash" {
			t.Logf("%s is not installed", shell)
			continue
		}
		cmd := exec.Command(path, "-c", script)
		cmd.Env = append(os.Environ(), "PATH="+dir+":"+os.Getenv("PATH"), "HOME="+dir)
		if out, err := cmd.CombinedOutput(); err != nil || string(out) != "create\n" {
			t.Errorf("%s completes it as %q, %v", shell, out, err)
		}
	}
}

// A damaged system disk must not reach the memory of a metadata server.
func TestUnitsOfServersForbidSwap(t *testing.T) {
	t.Parallel()
	for _, unit := range []string{"localsnap-node.service", "localsnap-server.service"} {
		text, err := os.ReadFile(filepath.Join("../deploy/systemd", unit))
		if !bytes.Contains(text, []byte("\nMemorySwapMax=0\n")) {
			t.Errorf("%s allows swap: %v", unit, err)
		}
	}
}

// Other workloads must not starve a process that sends heartbeats.
func TestUnitsOfRolesHaveOneCPUWeight(t *testing.T) {
	t.Parallel()
	for _, role := range []string{"node", "server", "chunkserver", "gateway", "balancer"} {
		text, err := os.ReadFile("../deploy/systemd/localsnap-" + role + ".service")
		if !bytes.Contains(text, []byte("\nCPUWeight=1000\n")) {
			t.Errorf("the unit of the %s has another weight: %v", role, err)
		}
	}
}
