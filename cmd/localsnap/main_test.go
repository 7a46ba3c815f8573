package main

import (
	"context"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"go.uber.org/goleak"

	"github.com/localsnap/localsnap/cluster/address"
)

// TestMain runs the tests in a private mount namespace, if it can create one. Otherwise a namespace
// that another package's test creates would copy their mounts and keep their disks busy.
func TestMain(m *testing.M) {
	const isolated = "LOCALSNAP_TEST_ISOLATED"
	if os.Getenv(isolated) == "" && os.Geteuid() == 0 {
		cmd := exec.Command(os.Args[0], os.Args[1:]...)
		cmd.Env, cmd.Stdout, cmd.Stderr = append(os.Environ(), isolated+"=1"), os.Stdout, os.Stderr
		cmd.SysProcAttr = &syscall.SysProcAttr{Unshareflags: syscall.CLONE_NEWNS, Pdeathsig: syscall.SIGKILL}
		if cmd.Start() == nil {
			_ = cmd.Wait()
			os.Exit(cmd.ProcessState.ExitCode())
		}
	}
	goleak.VerifyTestMain(m)
}

func TestParse(t *testing.T) {
	t.Parallel()
	c := new(commands)
	parser, err := newParser(c)
	if err != nil {
		t.Fatal(err)
	}
	_, err = parser.Parse(strings.Fields("server --id b --data d --server a=127.0.0.1:1 --server b=127.0.0.1:2 --log-level debug"))
	if err != nil {
		t.Fatal(err)
	}
	if len(c.Server.Server) != 2 || c.Server.Server[1].Server().API != "127.0.0.1:2" || c.Server.LogLevel.String() != "DEBUG" {
		t.Errorf("got %+v", c.Server)
	}
	_, err = parser.Parse(strings.Fields("chunkserver --data d --listen 127.0.0.1:9 --servers 127.0.0.1:1,127.0.0.1:2"))
	if err != nil {
		t.Fatal(err)
	}
	if diff := cmp.Diff([]string{"127.0.0.1:21", "127.0.0.1:22"}, address.Controls(c.Chunkserver.Serve.Servers)); diff != "" {
		t.Error(diff)
	}
}

// Invalid flags are rejected before the data directory is created.
func TestRefusals(t *testing.T) {
	t.Parallel()
	for _, tt := range []struct{ args, want string }{
		{"server --id s --data DIR --server s=10.0.0.1:5555", "--insecure"},
		{"server --id x --data DIR --server s=127.0.0.1:5555", "--id x"},
		{"chunkserver --data DIR --listen 10.0.0.1:5585 --servers 127.0.0.1:5555", "--insecure"},
		{"chunkserver --data DIR --listen 0.0.0.0:5585 --servers 127.0.0.1:5555 --insecure", "at which other processes reach"},
		{"chunkserver --data DIR --listen 127.0.0.1:5585 --servers 127.0.0.1:5555 --metrics 0.0.0.0:9100", "--insecure"},
		{"gateway --data DIR --nbd-host 0.0.0.0 --servers 127.0.0.1:5555", "--insecure"},
		{"gateway --data DIR --nbd-host example.org --servers 127.0.0.1:5555", "--insecure"},
		{"gateway --data DIR --servers 10.0.0.1:5555", "--tls"},
		{"chunkserver --data DIR --listen 127.0.0.1:5585 --servers 127.0.0.1:5555,10.0.0.1:5555", "--tls"},
		{"server --id s --data DIR --server s=127.0.0.1:5555 --server t=10.0.0.1:5555", "--tls"},
		{"server --id s --data DIR --server s=10.0.0.1:5555 --tls DIR", "ca-cert.pem"},
		{"server --id s --data DIR --server s=127.0.0.1:5555 --join 10.0.0.1:5555", "--tls"},
		{"gateway --data DIR --servers 127.0.0.1:none", "port must be a number"},
		{"dev --data DIR --api-port 65530", "--api-port"},
		{"dev --data DIR --log-level loud", "loud"},
		{"nothing", "--help"},
	} {
		dir := filepath.Join(t.TempDir(), "data")
		err := run(t.Context(), strings.Fields(strings.ReplaceAll(tt.args, "DIR", dir)), io.Discard, io.Discard)
		if err == nil || !strings.Contains(err.Error(), tt.want) {
			t.Errorf("%s: got %v, want an error that mentions %q", tt.args, err, tt.want)
		}
		if _, err := os.Stat(dir); err == nil {
			t.Errorf("%s: the data directory was created", tt.args)
		}
	}
}

func TestInterrupted(t *testing.T) {
	t.Parallel()
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	var stderr strings.Builder
	if code := execute(ctx, []string{"volume", "list", "--servers=127.0.0.1:1"}, io.Discard, &stderr); code != exitFailed || strings.Contains(stderr.String(), errUnreachable.Error()) {
		t.Errorf("exit code %d: %s", code, &stderr)
	}
}

func TestGuard(t *testing.T) {
	t.Parallel()
	for host, ok := range map[string]bool{
		"127.0.0.1": true, "127.8.8.8": true, "::1": true, "localhost": true,
		"": false, "0.0.0.0": false, "::": false, "192.168.1.1": false, "localhost.example": false,
	} {
		if err := (network{}).guard("--listen", address.HostPort{Host: host, Port: 1}); (err == nil) != ok {
			t.Errorf("%q: %v", host, err)
		}
		for _, n := range []network{{Insecure: true}, {TLS: "certificates"}} {
			if err := n.guard("--listen", address.HostPort{Host: host, Port: 1}); err != nil {
				t.Errorf("%q with %+v: %v", host, n, err)
			}
		}
	}
}

func TestBanner(t *testing.T) {
	t.Parallel()
	servers := []address.Server{{HostPort: address.Loopback(6000)}, {HostPort: address.Loopback(6002)}}
	text := banner(1234567*time.Microsecond, "/opt/localsnap", servers, 7000, "d/nbd.sock")
	for _, want := range []string{"1.235s", "http://127.0.0.1:6002", "--servers 127.0.0.1:6000", "  /opt/localsnap volume create /welcome", "nbd://127.0.0.1:7000//welcome", "d/nbd.sock"} {
		if !strings.Contains(text, want) {
			t.Errorf("the banner lacks %q:\n%s", want, text)
		}
	}
}

// The banner's command works in another terminal, also if the program is not in PATH.
func TestOwnCommand(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "my projects")
	if err := os.Mkdir(dir, 0o700); err != nil {
		t.Fatal(err)
	}
	t.Chdir(dir)

	for invoked, want := range map[string]string{"localsnap": "localsnap", "bin/localsnap": "'" + dir + "/bin/localsnap'"} {
		if got := ownCommand(invoked); got != want {
			t.Errorf("%s becomes %s, want %s", invoked, got, want)
		}
	}
}

// A user who has followed the banner can still follow the manual.
func TestManualLeavesTheBannerItsVolume(t *testing.T) {
	t.Parallel()
	pages, err := filepath.Glob("../../docs/*/*.md")
	if err != nil || len(pages) == 0 {
		t.Fatalf("pages: %v, %v", pages, err)
	}

	for _, page := range append(pages, "../../README.md") {
		text, err := os.ReadFile(page)
		if err != nil {
			t.Fatal(err)
		}
		if strings.Contains(string(text), bannerVolume) {
			t.Errorf("%s uses %s too", page, bannerVolume)
		}
	}
}
