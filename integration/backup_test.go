package integration

import (
	"context"
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/localsnap/localsnap/api/client"
)

// command returns a localsnap command that runs against this cluster as user ann.
func (c *Cluster) command(ctx context.Context, args ...string) *exec.Cmd {
	cmd := exec.CommandContext(ctx, c.binary, args...)
	cmd.Env = append(os.Environ(), "LOCALSNAP_SERVERS="+c.Server(0), "LOCALSNAP_GATEWAY="+filepath.Join(c.dir, "nbd.sock"),
		"LOCALSNAP_USER=ann", "LOCALSNAP_DISKS="+filepath.Join(c.dir, "disks"))
	return cmd
}

// must runs a localsnap command that must succeed, and returns its output.
func (c *Cluster) must(tb testing.TB, args ...string) string {
	tb.Helper()
	out, err := c.command(tb.Context(), args...).CombinedOutput()
	if err != nil {
		tb.Fatalf("localsnap %s: %v\n%s", strings.Join(args, " "), err, out)
	}
	return string(out)
}

// killed starts a localsnap command and kills it once ready returns true.
func (c *Cluster) killed(t *testing.T, ready func() bool, args ...string) {
	t.Helper()
	cmd := c.command(t.Context(), args...)
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	err := wait(ctx, "the moment to kill", func() (bool, error) { return ready(), nil })
	if err := errors.Join(err, cmd.Process.Kill()); err != nil {
		t.Fatal(err)
	}
	if err := cmd.Wait(); err == nil {
		t.Fatal("the command finished before it could be killed")
	}
}

// A backup and a restore into another cluster are killed and then resumed. The incomplete volume cannot be read.
func TestBackup(t *testing.T) {
	t.Parallel()
	needTools(t)
	from, to, place := start(t, t.TempDir()), start(t, t.TempDir()), t.TempDir()
	from.must(t, "volume", "create", "/db", "1G")
	image := filepath.Join(t.TempDir(), "image")
	script := `head -c 24M /dev/urandom >"$0" && truncate -s 1G "$0" && nbdcopy --flush "$0" "$1"`
	if out, err := exec.CommandContext(t.Context(), "bash", "-c", script, image, from.URI("/db")).CombinedOutput(); err != nil {
		t.Fatalf("%v\n%s", err, out)
	}

	arrived := func() bool {
		found, _ := filepath.Glob(filepath.Join(place, "pieces", "*", "*"))
		return len(found) >= 2
	}
	from.killed(t, arrived, "backup", "create", "/db", place, "--init", "--limit", "8M")
	if out := from.must(t, "backup", "list", place, "--json"); strings.TrimSpace(out) != "[]" {
		t.Errorf("a backup that was killed is listed: %s", out)
	}
	from.must(t, "backup", "create", "/db", place)

	api := to.Client()
	written := func() bool {
		found, err := api.ListFile(t.Context(), client.ListFileRequest{User: "ann", File: "/copy"})
		return err == nil && found.FileInfos[0].Mark == client.Restoring
	}
	to.killed(t, written, "backup", "restore", place, "/db", "/copy", "--limit", "8M")
	if out, err := run(t.Context(), "", "nbdinfo", to.URI("/copy")); err == nil {
		if _, err := run(t.Context(), "", "qemu-io", to.Image("/copy"), "-c", "read 0 4k"); err == nil {
			t.Errorf("the incomplete volume is readable:\n%s", out)
		}
	}
	// A newer backup exists now, but the repeated command resumes the original one.
	if out, err := run(t.Context(), "", "qemu-io", from.Image("/db"), "-c", "write -P 1 0 4k"); err != nil {
		t.Fatalf("%v\n%s", err, out)
	}
	from.must(t, "backup", "create", "/db", place)
	to.must(t, "backup", "restore", place, "/db", "/copy")
	if out, err := run(t.Context(), "", "qemu-img", "compare", "-f", "raw", image, to.Image("/copy")); err != nil {
		t.Errorf("the restored volume differs: %s", out)
	}
}

// BenchmarkBackup compares a backup with qemu-img convert of the entire volume: first a full backup, then an
// incremental one after scattered writes to 1% of the blocks.
func BenchmarkBackup(b *testing.B) {
	c, err := Start(b.Context(), binary, b.TempDir())
	if err != nil {
		b.Fatal(err)
	}
	b.Cleanup(c.Kill)
	c.must(b, "volume", "create", "/db", "1G")
	dir, place := b.TempDir(), b.TempDir()
	shell := func(script string) time.Duration {
		b.Helper()
		began := time.Now()
		cmd := exec.CommandContext(b.Context(), "bash", "-euo", "pipefail", "-c", script)
		cmd.Dir, cmd.Env = dir, append(os.Environ(), "DISK="+c.URI("/db"), "IMAGE="+c.Image("/db"))
		if out, err := cmd.CombinedOutput(); err != nil {
			b.Fatalf("%v\n%s", err, out)
		}
		return time.Since(began)
	}
	// Half of the data is compressible, like typical files.
	shell(`for i in $(seq 64); do head -c 4M /dev/urandom; head -c 4M /dev/zero | tr '\0' x; done >image; nbdcopy --flush image "$DISK"`)
	backup := func() time.Duration {
		began := time.Now()
		c.must(b, "backup", "create", "/db", place, "--init")
		return time.Since(began)
	}
	for _, step := range []struct{ name, before string }{
		{"first", "true"},
		{"after_1_%_was_written", `for i in $(seq 0 99 130000); do echo "write -P 9 $((i * 4))k 4k"; done | qemu-io "$IMAGE" >/dev/null`},
	} {
		b.Run(step.name, func(b *testing.B) {
			var ours, theirs time.Duration
			for b.Loop() {
				shell(step.before)
				ours += backup()
				theirs += shell(`qemu-img convert -O qcow2 -c -W -m 16 "$IMAGE" copy.qcow2 && sync copy.qcow2`)
			}
			b.ReportMetric(theirs.Seconds()/ours.Seconds(), "x-of-qemu-img-convert")
			b.ReportMetric(ours.Seconds()/float64(b.N), "s/backup")
		})
	}
}
