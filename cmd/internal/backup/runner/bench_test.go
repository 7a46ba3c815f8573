package runner_test

import (
	"context"
	"flag"
	"fmt"
	"log/slog"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/chunkserver/nbd"
	"github.com/localsnap/localsnap/cmd/internal/backup"
	"github.com/localsnap/localsnap/cmd/internal/backup/place"
	"github.com/localsnap/localsnap/integration"
	"github.com/localsnap/localsnap/internal/launch"
)

var runnerVolumes = flag.Int("volumes", 1000, "number of volumes in BenchmarkRunner")

const retainedBackups = 23

// BenchmarkRunner measures the CPU time and peak memory of a runner for one run of a job over unchanged
// volumes, with checking off and an encrypted repository. The goal is 10 s of CPU time for 1,000 volumes.
// The repository retains 23 backups of each volume, as --keep 7d,4w,12mo does after a year. Each run adds one
// and prunes one. The figures are those of the last run.
func BenchmarkRunner(b *testing.B) {
	ctx, dir := b.Context(), b.TempDir()
	c := startCluster(b, dir)
	var group errgroup.Group
	group.SetLimit(8)
	api := c.Client()
	for i := range *runnerVolumes {
		group.Go(func() error {
			volume := fmt.Sprint("/volume-", i)
			if err := api.CreateFile(ctx, client.CreateFileRequest{User: "ann", File: volume, Size: 10}); err != nil {
				return err
			}
			disk, err := nbd.Client{Address: c.gateway}.Open(ctx, volume)
			if err != nil {
				return err
			}
			defer disk.Close(true)
			return disk.WriteAt(ctx, fmt.Appendf(nil, "%4096d", i), 0)
		})
	}
	if err := group.Wait(); err != nil {
		b.Fatal(err)
	}
	key, repository := filepath.Join(dir, "key"), b.TempDir()
	list := "--repositories=" + filepath.Join(dir, "repositories.conf")
	c.must(b, "backup", "key", key)
	c.must(b, "backup", "job", "set", "nightly", repository, list, "--init", "--key", key, "--check=never", fmt.Sprint("--keep=", retainedBackups), "--min-keep=1d")
	// Each run has a runner of its own, whose whole life counts.
	run := func() (cpu, peak float64) {
		cmd := c.command(ctx, "backup", "runner", list)
		runner := launch.Command(b, cmd, filepath.Join(dir, "runner.log"))
		result := c.must(b, "backup", "job", "run", "nightly")
		status, err := os.ReadFile(fmt.Sprintf("/proc/%d/status", runner.Pid()))
		_, field, _ := strings.Cut(string(status), "VmHWM:")
		if _, missing := fmt.Sscan(field, &peak); err != nil || missing != nil {
			b.Fatal(err, missing)
		}
		if err := runner.Signal(syscall.SIGTERM); err != nil || runner.Wait() != nil || !strings.Contains(result, fmt.Sprint(*runnerVolumes, " backed up")) {
			b.Fatalf("%v: %s", err, result)
		}
		cpu, peak = (cmd.ProcessState.UserTime() + cmd.ProcessState.SystemTime()).Seconds(), peak/1024
		b.Logf("%.1f s of CPU time and %.0f MiB: %s", cpu, peak, strings.TrimSpace(result[strings.LastIndex(result, "run "):]))
		return cpu, peak
	}
	run()
	ageRepository(b, repository, key)
	var cpu, peak float64
	for b.Loop() {
		cpu, peak = run()
	}
	b.ReportMetric(cpu, "CPU-s/run")
	b.ReportMetric(peak, "MiB")
}

// A cluster is a running "localsnap dev", with the program that has started it.
type cluster struct {
	*integration.Cluster
	binary, gateway string
}

func startCluster(b *testing.B, dir string) cluster {
	c := cluster{binary: filepath.Join(dir, "localsnap"), gateway: filepath.Join(dir, "data", "nbd.sock")}
	err := integration.Build(c.binary)
	if err == nil {
		c.Cluster, err = integration.Start(b.Context(), c.binary, dir)
	}
	if err != nil {
		b.Fatal(err)
	}
	b.Cleanup(c.Kill)
	return c
}

func (c cluster) command(ctx context.Context, args ...string) *exec.Cmd {
	cmd := exec.CommandContext(ctx, c.binary, args...)
	cmd.Env = append(os.Environ(), "LOCALSNAP_SERVERS="+c.Server(0), "LOCALSNAP_GATEWAY="+c.gateway, "LOCALSNAP_USER=ann")
	return cmd
}

// must runs a command that must succeed, and returns its output.
func (c cluster) must(b *testing.B, args ...string) string {
	b.Helper()
	out, err := c.command(b.Context(), args...).CombinedOutput()
	if err != nil {
		b.Fatalf("localsnap %s: %v\n%s", strings.Join(args, " "), err, out)
	}
	return string(out)
}

// ageRepository gives each backup predecessors from earlier days, up to retainedBackups for each volume.
func ageRepository(b *testing.B, dir, keyFile string) {
	check := func(err error) {
		if err != nil {
			b.Fatal(err)
		}
	}
	text, err := os.ReadFile(keyFile)
	check(err)
	key, err := backup.ParseKey(string(text))
	check(err)
	backend, err := place.Open(dir, nil)
	check(err)
	r, err := backup.Open(b.Context(), backend, key, time.Minute, slog.New(slog.DiscardHandler))
	check(err)
	all, err := r.List(b.Context())
	check(err)
	var group errgroup.Group
	group.SetLimit(8)
	for _, earlier := range all {
		group.Go(func() error {
			for range retainedBackups - 1 {
				earlier.Time = earlier.Time.AddDate(0, 0, -1)
				if _, err := r.Create(b.Context(), earlier, unchangedSource{}, new(backup.Work)); err != nil {
					return err
				}
			}
			return nil
		})
	}
	check(group.Wait())

	manifests, err := filepath.Glob(filepath.Join(dir, "backups", "*", "*"))
	check(err)
	for _, file := range manifests { // a job prunes no upload of the last 24 hours
		check(os.Chtimes(file, time.Time{}, time.Now().AddDate(0, 0, -2)))
	}
}

// unchangedSource is a snapshot that equals the volume's latest backup. A backup does not read it.
type unchangedSource struct{ backup.Source }

func (unchangedSource) Knows(context.Context, string) (bool, error) { return true, nil }

func (unchangedSource) Changed(context.Context, string, int64, int64) ([]backup.Range, error) {
	return nil, nil
}
