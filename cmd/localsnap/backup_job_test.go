package main

import (
	"context"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/cluster/address"
	"github.com/localsnap/localsnap/internal/launch"
)

// TestJobCommandsNameWhatIsLeft follows the advice of the commands that set, run and remove a job.
func TestJobCommandsNameWhatIsLeft(t *testing.T) {
	t.Parallel()
	dir, port := t.TempDir(), freePorts(t)
	dev := []string{"dev", "--data", filepath.Join(dir, "dev"), fmt.Sprint("--api-port=", port), fmt.Sprint("--nbd-port=", port+40)}
	launch.Run(t, func(ctx context.Context) error { return run(ctx, dev, io.Discard, io.Discard) })
	expect := func(code int, text string, args ...string) string {
		t.Helper()
		var out strings.Builder
		args = append(args, "--user=root", "--timeout=1m", "--servers="+address.Loopback(port).String())
		if got := execute(t.Context(), args, &out, &out); got != code || !strings.Contains(out.String(), text) {
			t.Fatalf("%q: exit code %d, want %d and %q: %s", args, got, code, text, &out)
		}
		return out.String()
	}
	original, copied, list := t.TempDir(), t.TempDir(), "--repositories="+filepath.Join(dir, "repositories.conf")
	expect(0, "", "copyset", "list", "--wait")
	expect(0, "", "volume", "create", "/v", "1G")
	expect(0, "", "backup", "create", "/v", original, "--init")
	expect(0, "", "backup", "job", "set", "local", original, list)
	expect(1, "no runner can serve job local", "backup", "job", "run", "local")

	if err := os.CopyFS(copied, os.DirFS(original)); err != nil {
		t.Fatal(err)
	}
	expect(1, "is a copy of", "backup", "job", "set", "offsite", copied, list)
	if err := os.Remove(filepath.Join(copied, "localsnap-backups")); err != nil {
		t.Fatal(err)
	}
	expect(0, "", "backup", "job", "set", "offsite", copied, list, "--init")

	removal := expect(0, "/v@backup-", "backup", "job", "remove", "local")
	_, command, _ := strings.Cut(removal, "  localsnap ")
	command, _, _ = strings.Cut(command, "\n")
	expect(0, "", strings.Fields(command)...)
}

func TestRetiringTheLastRunnerWarns(t *testing.T) {
	t.Parallel()
	var out strings.Builder
	a := new(access)
	a.err = &out
	warnOfLastRunner(a, []client.BackupJob{{Name: "alone", Runners: []string{"m1"}}, {Name: "spread", Runners: []string{"m1", "m2"}}}, "m1")
	if !strings.Contains(out.String(), "job alone") || strings.Contains(out.String(), "spread") {
		t.Errorf("the warnings are %q", &out)
	}
}

func TestAllowListSuppliesTheKey(t *testing.T) {
	dir, list := t.TempDir(), filepath.Join(t.TempDir(), "repositories.conf")
	t.Setenv("LOCALSNAP_REPOSITORIES", list)
	key := filepath.Join(t.TempDir(), "key")
	if err := run(t.Context(), []string{"backup", "key", key}, io.Discard, io.Discard); err != nil {
		t.Fatal(err)
	}
	if _, err := (repository{Key: key}).open(t.Context(), dir, true, nil); err != nil {
		t.Fatal(err)
	}
	if err := run(t.Context(), []string{"backup", "list", dir}, io.Discard, io.Discard); err == nil {
		t.Error("the repository opens without its key")
	}
	if err := os.WriteFile(list, fmt.Appendf(nil, "[%s]\nLOCALSNAP_BACKUP_KEY=%s\n", dir, key), 0o600); err != nil {
		t.Fatal(err)
	}
	if err := run(t.Context(), []string{"backup", "list", dir}, io.Discard, io.Discard); err != nil {
		t.Error(err)
	}
}
