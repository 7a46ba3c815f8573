package balancer

import (
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/localsnap/localsnap/integration/testkit/polltest"
)

// pidFile has the ID of the master process of HAProxy or nginx.
const pidFile = "master.pid"

// A Service is a balancer that can reload, as it does under systemd. HAProxy and nginx then have a master process
// and workers.
type Service struct{ files writer }

// Service writes the configuration. The caller starts [Service.Command], in any network namespace, and ends that
// process. Workers that outlive it are killed when the test ends.
func (s Setup) Service(t testing.TB) *Service {
	t.Helper()
	dir, err := os.MkdirTemp("", "balancer") // the path of t.TempDir can be too long for a Unix socket
	if err != nil {
		t.Fatal(err)
	}
	service := &Service{writer{Setup: s, t: t, dir: dir, reloads: true}}
	t.Cleanup(func() {
		for _, pid := range service.processes() {
			_ = syscall.Kill(pid, syscall.SIGKILL) // it may have just exited
		}
		if err := os.RemoveAll(dir); err != nil {
			t.Error(err)
		}
	})

	service.files.configure()
	return service
}

// Command returns the command that runs the balancer.
func (s *Service) Command() *exec.Cmd { return s.files.command() }

// Reload lists other servers, or the same ones, and returns once the running balancer has loaded its files again.
func (s *Service) Reload(servers []string) {
	t := s.files.t
	t.Helper()
	s.files.Servers = servers
	s.files.configure()

	switch s.files.Kind {
	case HAProxy:
		s.replaceWorkers(syscall.SIGUSR2)
	case Nginx:
		s.replaceWorkers(syscall.SIGHUP)
	case Caddy:
		reload := exec.CommandContext(t.Context(), Caddy.path(t), "reload", "--force", "--config", s.files.path("Caddyfile"))
		if out, err := reload.CombinedOutput(); err != nil {
			t.Fatalf("reload Caddy: %v: %s", err, out)
		}
	}
}

// Signal sends a signal to all of the balancer's processes.
func (s *Service) Signal(signal syscall.Signal) {
	for _, pid := range s.processes() {
		_ = syscall.Kill(pid, signal) // it may have just exited
	}
}

// replaceWorkers signals the master process until it has started a new worker. HAProxy ignores the signal while it
// is still busy with its start or with an earlier reload.
func (s *Service) replaceWorkers(signal syscall.Signal) {
	t := s.files.t
	t.Helper()
	var master int
	polltest.AwaitWithin(t, time.Minute, "the balancer's first worker", func() bool {
		text, _ := os.ReadFile(s.files.path(pidFile)) // empty until the master has started
		master, _ = strconv.Atoi(strings.TrimSpace(string(text)))
		return master > 0 && slices.ContainsFunc(s.processes(), func(pid int) bool { return pid != master })
	})

	before := s.processes()
	var signaled time.Time
	polltest.AwaitWithin(t, time.Minute, "the balancer's new worker", func() bool {
		if slices.ContainsFunc(s.processes(), func(pid int) bool { return !slices.Contains(before, pid) }) {
			return true
		}
		if time.Since(signaled) > 3*time.Second {
			signaled = time.Now()
			if err := syscall.Kill(master, signal); err != nil {
				t.Fatalf("reload %s: %v", s.files.Kind, err)
			}
		}
		return false
	})
}

// processes returns the IDs of the processes that work in the service's directory, as all its workers do.
func (s *Service) processes() (pids []int) {
	links, _ := filepath.Glob("/proc/[0-9]*/cwd") // the pattern is valid
	for _, link := range links {
		if dir, _ := os.Readlink(link); dir == s.files.dir {
			pid, _ := strconv.Atoi(filepath.Base(filepath.Dir(link)))
			pids = append(pids, pid)
		}
	}
	return pids
}
