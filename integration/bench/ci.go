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

	"github.com/localsnap/localsnap/api/client"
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
		if err := r.store(ctx, row.content); err != nil {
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

// runCIRow prints the lines of a row. A baseline takes the place of the runner's binary, and uses the same cluster.
func (b *bench) runCIRow(ctx context.Context, r *runner, row ciRow) error {
	var names []string
	var commands [][]string
	for _, binary := range append([]string{b.binary}, b.baselines...) {
		path, err := filepath.Abs(binary)
		if err != nil {
			return err
		}
		names, commands = append(names, filepath.Base(binary)), append(commands, r.onDisk(path, row))
	}
	names, commands = append(names, "tar and zstd"), append(commands, r.onArchive(row))

	r.link.setRoundTrip(row.roundTrip)
	runs := make([][]ciResult, len(commands))
	for _, i := range turns(b.rounds, len(commands)) {
		result, err := r.measure(ctx, commands[i])
		if err != nil {
			return fmt.Errorf("%s: %w", names[i], err)
		}
		runs[i] = append(runs[i], result)
	}

	printCIRow(row, names, runs)
	return nil
}

// A runner is the machine of the jobs, together with the servers that it uses.
type runner struct {
	cluster      *cluster
	cache        goCache // zero if no row needs it
	home         string  // all users can enter it, because PostgreSQL does not run as root
	link         *longLink
	stopArchives func() error

	images map[*content]string // VOLUME@NAME
}

func (r *runner) namespace() string { return r.cluster.network.name + "-runner" }

// workDir returns the directory in which a job finds its content.
func (r *runner) workDir() string { return filepath.Join(r.home, "work") }

// start connects the runner to its cluster. The caller must call close, even after an error.
func (r *runner) start(ctx context.Context) (err error) {
	r.images = make(map[*content]string)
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
	return finish(r.command(ctx, []string{r.cluster.binary, "volume", "mkdir", imageDir})) // it retries until HAProxy listens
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

// store saves each generation of a content as an image, and the last one also as an archive. It does so only once.
func (r *runner) store(ctx context.Context, c *content) error {
	if r.images[c] != "" {
		return nil
	}

	volume := imageDir + "/" + c.name
	save := []string{r.cluster.binary, "run", volume, "--mount", r.workDir(), "--size=20G", "--save", "--"}
	for _, script := range c.generations {
		cmd := r.command(ctx, slices.Concat(save, shell("cd work", script)))
		if c.input != nil {
			input, err := c.input()
			if err != nil {
				return err
			}
			cmd.Stdin = input
		}
		if err := finish(cmd); err != nil {
			return err
		}
	}

	files, err := r.cluster.api.ListFile(ctx, client.ListFileRequest{User: user, File: volume})
	if err != nil {
		return err
	}
	r.images[c] = volume + "@" + files.FileInfos[0].Image.Newest

	describe := `echo "` + c.name + `: $(find . -type f | wc -l) files, $(du -sm | cut -f1) MiB"`
	read := []string{r.cluster.binary, "run", volume, "--mount", r.workDir(), "--"}
	cmd := r.command(ctx, slices.Concat(read, shell("cd work", saveArchive(c.name), describe)))
	cmd.Stdout, cmd.Stderr = os.Stdout, os.Stderr
	return cmd.Run()
}

// timed returns a script that runs a row's script, and records that script's duration for measure.
func timed(script string) string {
	return "began=$(date +%s%N)\n(" + script + "\n)\necho $(($(date +%s%N) - began))ns >\"$HOME/took\""
}

// onDisk returns the command line that runs a row's job with localsnap. All rounds begin with the same image.
func (r *runner) onDisk(binary string, row ciRow) []string {
	run := []string{binary, "run", r.images[row.content], "--mount", r.workDir()}
	if row.saves {
		run = append(run, "--save", "--keep=1000")
	}
	return slices.Concat(run, []string{"--"}, shell("cd work", timed(row.script)))
}

// onArchive returns the command line that runs a row's job in a local directory.
func (r *runner) onArchive(row ciRow) []string {
	scripts := []string{"mkdir work", "cd work", restoreArchive(row.content.name), timed(row.script)}
	if row.saves {
		scripts = append(scripts, saveArchive("saved"))
	}
	return shell(scripts...)
}

// A ciResult holds the measurements of one job.
type ciResult struct {
	job, script time.Duration
	down, up    int64 // bytes on the link
}

// measure runs a job, while the cluster's data and the archives are not in the page cache. It does not count the
// removal of the job's local files.
func (r *runner) measure(ctx context.Context, job []string) (result ciResult, err error) {
	if err := os.RemoveAll(r.workDir()); err != nil {
		return result, err
	}
	if err := dropCache(r.cluster.dir); err != nil {
		return result, err
	}

	began, down, up := time.Now(), r.link.down.carried.Load(), r.link.up.carried.Load()
	if err := finish(r.command(ctx, job)); err != nil {
		return result, err
	}
	result = ciResult{job: time.Since(began), down: r.link.down.carried.Load() - down, up: r.link.up.carried.Load() - up}

	took, err := os.ReadFile(filepath.Join(r.home, "took"))
	if err != nil {
		return result, err
	}
	result.script, err = time.ParseDuration(strings.TrimSpace(string(took)))
	return result, err
}
