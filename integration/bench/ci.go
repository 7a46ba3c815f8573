package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"
)

// The setup "ci" times whole jobs of a runner that has only an address and a token. A longLink joins the runner to
// HAProxy. Each job gets its directory from localsnap run, and for comparison from an archive behind the same HAProxy.

// ciBalancerConfig has the buffer size of deploy/haproxy.cfg. Its arguments are the addresses of the three servers.
const ciBalancerConfig = `global
    maxconn 100
    tune.bufsize 49152
defaults
    mode http
    timeout connect 5s
    timeout client 1h
    timeout server 1h
listen api
    bind ` + nearAddress + `:443 ssl crt api.pem
    use_backend archives if { path_beg /archives/ }
    balance leastconn
    default-server ssl verify required ca-file ca/ca-cert.pem
    server m0 %s:5555
    server m1 %s:5555
    server m2 %s:5555
backend archives
    server store unix@` + archiveSocket

// imageDir is the directory of the image volumes.
const imageDir = "/ci"

// runCI prints the table of the setup.
func (b *bench) runCI(ctx context.Context, s setup) (err error) {
	r := new(runner)
	if slices.ContainsFunc(b.ciRows, func(row ciRow) bool { return row.content == buildCache }) {
		if r.cache, err = openGoCache(ctx, b.goCache); err != nil {
			return err
		}
	}
	if r.cluster, err = b.startCluster(ctx, s, b.binary); err != nil {
		return err
	}
	defer func() { err = errors.Join(err, r.close()) }()
	if err := r.start(ctx); err != nil {
		return err
	}

	fmt.Println()
	for _, row := range b.ciRows {
		if err := r.store(ctx, row); err != nil {
			return fmt.Errorf("store the %s: %w", row.content.name, err)
		}
	}

	printCIHeader(s)
	for _, row := range b.ciRows {
		if err := b.runCIRow(ctx, r, row); err != nil {
			return fmt.Errorf("%s: %w", row.name, err)
		}
	}
	return nil
}

// runCIRow prints the lines of a row.
func (b *bench) runCIRow(ctx context.Context, r *runner, row ciRow) error {
	runs := make([][]ciResult, len(row.columns))
	for _, i := range turns(b.rounds, len(row.columns)) {
		column := row.columns[i]
		if err := r.reset(ctx, row, column); err != nil {
			return fmt.Errorf("%s: %w", column.name, err)
		}
		result, err := r.measure(ctx, row, column)
		if err != nil {
			return fmt.Errorf("%s: %w", column.name, err)
		}
		runs[i] = append(runs[i], result)
	}

	printCIRow(row, runs)
	return nil
}

// A runner is the machine of the jobs, together with the servers that it uses.
type runner struct {
	cluster      *cluster
	cache        goCache // zero if no row needs it
	home         string  // all users can enter it, because PostgreSQL does not run as root
	link         *longLink
	stopArchives func() error

	images map[*content]images
	warmed map[earlierJob]string // the local directory of each such job
}

func (r *runner) namespace() string { return r.cluster.network.name + "-runner" }

// workDir returns the directory in which a job finds its content.
func (r *runner) workDir() string { return filepath.Join(r.home, "work") }

// start connects the runner to its cluster. The caller must call close, even after an error.
func (r *runner) start(ctx context.Context) (err error) {
	r.images, r.warmed = make(map[*content]images), make(map[earlierJob]string)
	if r.home, err = os.MkdirTemp("", "localsnap-bench-"); err != nil {
		return err
	}
	if err := os.Chmod(r.home, 0o755); err != nil {
		return err
	}

	if err := execute(ctx, "ip", "netns", "add", r.namespace()); err != nil {
		return err
	}
	if r.link, err = newLongLink(ctx, r.cluster.outsideNamespace(), r.namespace()); err != nil {
		return err
	}

	if r.stopArchives, err = serveArchives(r.cluster.dir); err != nil {
		return err
	}
	if err := r.cluster.startHAProxy(ctx, nearAddress, fmt.Sprintf(ciBalancerConfig, address(0), address(1), address(2))); err != nil {
		return err
	}

	_, err = r.once("directory", func() (string, error) {
		return "", execute(ctx, r.cluster.binary, "volume", "mkdir", imageDir, "--user="+user, "--socket="+r.cluster.adminSocket())
	})
	if err != nil {
		return err
	}
	return r.runJob(ctx, []string{r.cluster.binary, "volume", "list", imageDir}) // it retries until HAProxy listens
}

func (r *runner) close() (err error) {
	if r.stopArchives != nil {
		err = r.stopArchives()
	}
	if r.link != nil {
		err = errors.Join(err, r.link.close())
	}

	exec.Command("ip", "netns", "delete", r.namespace()).Run() // it may not exist
	r.cluster.stop()
	return errors.Join(err, os.RemoveAll(r.home))
}

// command returns a command that runs on the runner. If ctx ends, it gets a signal that lets it remove its disk.
func (r *runner) command(ctx context.Context, args []string) *exec.Cmd {
	cmd := exec.CommandContext(ctx, "nsenter", append([]string{"--net=/run/netns/" + r.namespace()}, args...)...)
	cmd.Cancel = func() error { return cmd.Process.Signal(syscall.SIGTERM) }
	cmd.WaitDelay = time.Minute
	cmd.Dir = r.home
	cmd.Env = append(r.cache.environment(),
		"PATH=/usr/sbin:"+os.Getenv("PATH"), "HOME="+r.home, "SSL_CERT_FILE="+filepath.Join(r.cluster.dir, "ca/ca-cert.pem"),
		"LOCALSNAP_SERVERS=https://"+nearAddress, "LOCALSNAP_TOKEN_FILE="+filepath.Join(r.cluster.dir, "token"),
		"LOCALSNAP_DISKS="+filepath.Join(r.home, "disks"))
	return cmd
}

// shell returns the command line for scripts that run one after the other, until one fails.
func shell(scripts ...string) []string {
	return []string{"bash", "-e", "-o", "pipefail", "-c", strings.Join(scripts, "\n")}
}

// runJob runs a command line that must succeed. It also fails a job that has not used its local directory.
func (r *runner) runJob(ctx context.Context, args []string) error {
	out, err := r.command(ctx, args).CombinedOutput()
	if err == nil && strings.Contains(string(out), "does not write locally") {
		err = errors.New("the job has ignored --local-dir")
	}
	if err != nil {
		return fmt.Errorf("%w\n%s", err, out)
	}
	return nil
}

// timed returns a script that runs a row's script, and records that script's duration for measure.
func timed(script string) string {
	return "began=$(date +%s%N)\n(" + script + "\n)\necho $(($(date +%s%N) - began))ns >\"$HOME/took\""
}

// A ciResult holds the measurements of one job.
type ciResult struct {
	job, script time.Duration
	cpu         time.Duration // of the whole machine
	down, up    int64         // bytes on the link
	footprint
}

// reset prepares the runner for a job. It then evicts the cluster's data, the archives and the local directory from the page cache.
func (r *runner) reset(ctx context.Context, row ciRow, column ciColumn) error {
	r.link.setRoundTrip(0)
	defer r.link.setRoundTrip(row.roundTrip)

	if err := os.RemoveAll(r.workDir()); err != nil {
		return err
	}
	if err := r.resetLocalDir(ctx, row, column.warm); err != nil {
		return err
	}

	if err := execute(ctx, "sync", "--file-system", r.home); err != nil {
		return err
	}
	return errors.Join(dropCache(r.localDir()), dropCache(r.cluster.dir))
}

// measure runs a job. It does not count the removal of the files from an archive.
func (r *runner) measure(ctx context.Context, row ciRow, column ciColumn) (result ciResult, err error) {
	job, err := r.commandLine(row, column)
	if err != nil {
		return result, err
	}
	cpuBefore, err := busy()
	if err != nil {
		return result, err
	}

	stopWatching := watchFootprint(r.namespace(), filepath.Base(column.binary), "nbdfuse", "qemu-nbd")
	began, down, up := time.Now(), r.link.down.carried.Load(), r.link.up.carried.Load()
	err = r.runJob(ctx, job)
	result = ciResult{job: time.Since(began), down: r.link.down.carried.Load() - down, up: r.link.up.carried.Load() - up}
	result.footprint = stopWatching()
	if err != nil {
		return result, err
	}

	cpuAfter, err := busy()
	if err != nil {
		return result, err
	}
	result.cpu = cpuAfter - cpuBefore

	took, err := os.ReadFile(filepath.Join(r.home, "took"))
	if err != nil {
		return result, err
	}
	result.script, err = time.ParseDuration(strings.TrimSpace(string(took)))
	return result, err
}
