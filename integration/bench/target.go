package main

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"time"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/internal/poll"
)

// user owns the volumes.
const user = "bench"

// target is a storage system that fio can benchmark.
type target interface {
	// open prepares the volume and returns the fio arguments that select it.
	open(ctx context.Context, volume string) ([]string, error)
	// cpu returns the total CPU time of the target's server processes.
	cpu() (time.Duration, error)
	stop()
}

// localsnap is a cluster whose volumes are filled on first use.
type localsnap struct {
	*cluster
	size int // MiB

	filled                 map[string]bool // by volume
	snapshots, hugeVolumes int             // number created so far
	rotating               []string        // the snapshots that rotateSnapshots retains
}

func (b *bench) startLocalsnap(ctx context.Context, d deployment) (*localsnap, error) {
	c, err := d.start(ctx, b.dir)
	if err != nil {
		return nil, err
	}
	return &localsnap{cluster: c, size: b.size, filled: make(map[string]bool)}, nil
}

// fill creates a volume and writes its first size MiB, unless that has been done.
func (l *localsnap) fill(ctx context.Context, volume string, size int) error {
	if l.filled[volume] {
		return nil
	}
	l.filled[volume] = true
	if err := l.api.CreateFile(ctx, client.CreateFileRequest{User: user, File: volume, Size: uint64(size+1023) / 1024}); err != nil {
		return err
	}
	if err := fill(ctx, size, l.options(volume)); err != nil || len(l.filled) > 1 {
		return err
	}
	// Large writes bypass the journal. A new store zeroes each of its segments before the first use,
	// which would be measured as a cost of small writes.
	return fill(ctx, size, append(l.options(volume), "--bs=64k", "--iodepth=32", "--io_size="+journalCycle))
}

// journalCycle is the amount of small writes after which a store reuses its journal segments.
const journalCycle = "768m"

// options returns the fio arguments that select a volume.
func (l *localsnap) options(volume string) []string {
	return []string{"--ioengine=nbd", "--uri=" + l.uri(volume)}
}

func (l *localsnap) open(ctx context.Context, volume string) (options []string, err error) {
	if volume == "/vol" {
		err = l.fill(ctx, volume, l.size)
	}
	return l.options(volume), err
}

// plain is localsnap's /vol, the baseline for jobs that run on a snapshotted or cloned volume.
type plain struct{ *localsnap }

func (plain) stop() {}

// qemu serves one plain file with qemu-nbd.
type qemu struct {
	image               string // source of the file's contents
	file, socket, cache string
	cmd                 *exec.Cmd // nil before the first open
}

func newQemu(dir, image, cache string) *qemu {
	return &qemu{image: image, file: filepath.Join(dir, "raw-"+cache), socket: filepath.Join(dir, "qemu-"+cache+".sock"), cache: cache}
}

func (q *qemu) open(ctx context.Context, _ string) ([]string, error) {
	where := []string{"--ioengine=nbd", "--uri=nbd+unix:///?socket=" + q.socket}
	if q.cmd != nil {
		return where, nil
	}
	if out, err := exec.CommandContext(ctx, "cp", "--reflink=never", q.image, q.file).CombinedOutput(); err != nil {
		return nil, fmt.Errorf("copy the image: %w\n%s", err, out)
	}
	q.cmd = exec.Command("qemu-nbd", "--persistent", "--format=raw", "--cache="+q.cache, "--shared=4", "--socket="+q.socket, q.file)
	if err := q.cmd.Start(); err != nil {
		return nil, err
	}
	listening := func() (bool, error) {
		_, err := os.Stat(q.socket)
		return err == nil, nil
	}
	if err := poll.Until(ctx, 10*time.Millisecond, listening); err != nil {
		return nil, err
	}
	return where, nil
}

func (q *qemu) cpu() (time.Duration, error) { return cpuOf(q.cmd.Process.Pid) }

func (q *qemu) stop() {
	if q.cmd != nil {
		q.cmd.Process.Kill()
		q.cmd.Wait()
	}
	os.Remove(q.file)
}

// rbd is an image of a running Ceph cluster, and its clones.
type rbd struct {
	conf   string
	clones []string
}

const (
	rbdImage    = "localsnap-bench"
	rbdSnapshot = "rbd/" + rbdImage + "@parent"
)

func newRBD(ctx context.Context, conf, image string) (*rbd, error) {
	r := &rbd{conf: conf}
	return r, r.run(ctx, []string{"import", image, "rbd/" + rbdImage}, uncached(rbdImage))
}

// uncached returns the rbd arguments that disable an image's cache, so that it acknowledges
// only durable writes, as localsnap does.
func uncached(image string) []string {
	return []string{"config", "image", "set", "rbd/" + image, "rbd_cache", "false"}
}

func (r *rbd) run(ctx context.Context, commands ...[]string) error {
	for _, args := range commands {
		if out, err := exec.CommandContext(ctx, "rbd", append([]string{"--conf", r.conf}, args...)...).CombinedOutput(); err != nil {
			return fmt.Errorf("rbd %s: %w\n%s", strings.Join(args, " "), err, out)
		}
	}
	return nil
}

// clone creates a clone of the image. All clones share the snapshot taken for the first one.
func (r *rbd) clone(ctx context.Context) (string, error) {
	if len(r.clones) == 0 {
		if err := r.run(ctx, []string{"snap", "create", rbdSnapshot}, []string{"snap", "protect", rbdSnapshot}); err != nil {
			return "", err
		}
	}
	name := rbdImage + "-" + strconv.Itoa(len(r.clones)+1)
	r.clones = append(r.clones, name)
	return name, r.run(ctx, []string{"clone", rbdSnapshot, "rbd/" + name}, uncached(name))
}

func (r *rbd) open(_ context.Context, volume string) ([]string, error) {
	if volume == "/vol" {
		volume = rbdImage
	}
	return []string{"--ioengine=rbd", "--clientname=admin", "--pool=rbd", "--rbdname=" + volume}, os.Setenv("CEPH_CONF", r.conf)
}

func (r *rbd) cpu() (time.Duration, error) { return cpuOfAll("ceph-osd") }

// cpuOfAll returns the total CPU time of all local processes with the given name.
func cpuOfAll(name string) (time.Duration, error) {
	out, err := exec.Command("pidof", name).Output()
	if err != nil {
		return 0, fmt.Errorf("find processes of %s: %w", name, err)
	}
	var pids []int
	for _, field := range strings.Fields(string(out)) {
		pid, err := strconv.Atoi(field)
		if err != nil {
			return 0, err
		}
		pids = append(pids, pid)
	}
	return cpuOf(pids...)
}

func (r *rbd) stop() {
	var commands [][]string
	for _, name := range r.clones {
		commands = append(commands, []string{"rm", "rbd/" + name})
	}
	if len(r.clones) > 0 {
		commands = append(commands, []string{"snap", "unprotect", rbdSnapshot}, []string{"snap", "purge", "rbd/" + rbdImage})
	}
	commands = append(commands, []string{"rm", "rbd/" + rbdImage})
	if err := r.run(context.Background(), commands...); err != nil {
		fmt.Fprintln(os.Stderr, "bench: cannot remove the RBD images:", err)
	}
}

// cpuOf returns the total user and system time of the processes, from proc(5).
func cpuOf(pids ...int) (sum time.Duration, err error) {
	for _, pid := range pids {
		text, err := os.ReadFile(fmt.Sprintf("/proc/%d/stat", pid))
		if err != nil {
			return 0, err
		}
		// The command, in parentheses, may contain anything; fields 14 and 15
		// are utime and stime in ticks of 10 ms.
		fields := strings.Fields(string(text[strings.LastIndexByte(string(text), ')')+1:]))
		user, err1 := strconv.Atoi(fields[11])
		system, err2 := strconv.Atoi(fields[12])
		if err1 != nil || err2 != nil {
			return 0, fmt.Errorf("/proc/%d/stat: %q", pid, text)
		}
		sum += time.Duration(user+system) * 10 * time.Millisecond
	}
	return sum, nil
}
