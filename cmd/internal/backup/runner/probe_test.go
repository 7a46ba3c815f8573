package runner

import (
	"os"
	"path/filepath"
	"syscall"
	"testing"
	"time"

	"github.com/localsnap/localsnap/cmd/internal/backup/allowlist"
	"github.com/localsnap/localsnap/integration/testkit/polltest"
)

// An empty directory is not initialized, and a repository that hangs is reported without blocking the others.
func TestProbes(t *testing.T) {
	t.Parallel()
	good, empty, pipe := allowlist.Entry{Location: t.TempDir()}, allowlist.Entry{Location: t.TempDir()}, filepath.Join(t.TempDir(), "pipe")
	hung := allowlist.Entry{Location: t.TempDir(), Settings: map[string]string{allowlist.VarKeyFile: pipe}}
	if err := syscall.Mkfifo(pipe, 0o600); err != nil {
		t.Fatal(err)
	}
	repository, err := good.Open(t.Context(), allowlist.OpenOptions{Create: true})
	if err != nil {
		t.Fatal(err)
	}
	repository.Close()
	r := &Runner{probes: make(map[string]*probe)}
	r.refreshProbes(t.Context(), &allowlist.List{Repositories: []allowlist.Entry{hung, empty, good}})
	defer os.WriteFile(pipe, nil, 0o600) // ends the hang
	polltest.Await(t, "the probes that can end", func() bool {
		opened, _ := r.probes[good.Location].status()
		absent, _ := r.probes[empty.Location].status()
		return opened.ID == repository.ID() && absent.ID == "" && absent.Trouble != errUnprobed.Error()
	})
	if entries, _ := os.ReadDir(empty.Location); len(entries) > 0 {
		t.Errorf("the empty directory now has %v", entries)
	}
	p := r.probes[hung.Location]
	p.began = time.Now().Add(-2 * probeTimeout)
	if status, _ := p.status(); status.Trouble != errHung.Error() {
		t.Errorf("the hung repository is reported as %+v", status)
	}
}
