package main

import (
	"context"
	"fmt"
	"strconv"
	"strings"
	"time"

	"github.com/localsnap/localsnap/api/client"
)

const (
	writethrough = "qemu-nbd writethrough"
	writeback    = "qemu-nbd writeback"
	ceph         = "Ceph RBD"
	vitastor     = "Vitastor"
	bareDisk     = "the disk itself"
	plainVolume  = "plain volume" // one without snapshots or parent
)

// manyVolumes is the number of volumes in a job that uses several at once.
const manyVolumes = 8

// job is a fio workload that runs on localsnap and on its peers.
type job struct {
	name string
	args []string
	// goals is the target ratio for nodes, by peer name. The job runs only with those peers, and
	// between deployments if Vitastor is among them.
	goals  map[string]float64
	beside []string // arguments of an unmeasured background fio job
	many   bool     // run it on manyVolumes volumes at once
	rotate bool     // create and delete snapshots meanwhile, except on peers other than localsnap
	// prepare creates the volume that the job runs on, instead of /vol.
	prepare func(context.Context, target) (string, error)
}

func (j job) writes() bool { return strings.HasSuffix(j.args[0], "write") }

func (j job) unit() string {
	if strings.Contains(strings.Join(j.args, " "), "--bs=1m") {
		return "MiB/s"
	}
	return "IOPS"
}

// jobs returns the jobs for volumes of size MiB. The order matters: reads follow the random writes that
// fragment the volume.
func jobs(span time.Duration, size int) []job {
	half := strconv.Itoa(size/2) + "m"
	timed := func(rw, bs string, depth int, more ...string) []string {
		return append([]string{"--rw=" + rw, "--bs=" + bs, "--iodepth=" + strconv.Itoa(depth),
			"--time_based", fmt.Sprintf("--runtime=%dms", span.Milliseconds())}, more...)
	}
	// Small writes fill the journal slowly, so they run longer to reach a checkpoint.
	times := func(n int64) string { return fmt.Sprintf("--runtime=%dms", n*span.Milliseconds()) }
	type goals = map[string]float64
	return []job{
		{name: "4k random write QD1", args: timed("randwrite", "4k", 1, times(4)), goals: goals{writethrough: 0.65, ceph: 5, vitastor: 1.1, bareDisk: 0.7}},
		{name: "4k random write QD32", args: timed("randwrite", "4k", 32, times(2)), goals: goals{writethrough: 2.8, ceph: 10, vitastor: 1.1, bareDisk: 0.7}},
		{name: "16k random write QD8", args: timed("randwrite", "16k", 8), goals: goals{vitastor: 1.1, bareDisk: 0.7}},
		{name: "4k random read QD1", args: timed("randread", "4k", 1), goals: goals{writethrough: 0.65, ceph: 3, vitastor: 1.5}},
		{name: "4k random read QD32", args: timed("randread", "4k", 32), goals: goals{writethrough: 0.8, ceph: 3, vitastor: 1.5}},
		{name: "1m sequential read QD8, aged", args: timed("read", "1m", 8), goals: goals{writeback: 1, ceph: 1.5, vitastor: 1.5}},
		{name: "1m sequential write QD8", args: timed("write", "1m", 8, "--end_fsync=1"), goals: goals{writeback: 0.5, ceph: 2, vitastor: 1.1, bareDisk: 0.7}},
		{name: "4k random write QD4, eight volumes", args: timed("randwrite", "4k", 4, times(2)), many: true, goals: goals{vitastor: 1.1}},
		{name: "4k random write QD32, rotating snapshots", args: timed("randwrite", "4k", 32), prepare: baseVolume, rotate: true, goals: goals{vitastor: 1.1, plainVolume: 0.9}},
		{name: "4k random write QD1, beside 1m writes QD8", args: timed("randwrite", "4k", 1, "--size="+half, "--ramp_time=1"),
			beside: []string{"--rw=write", "--bs=1m", "--iodepth=8", "--offset=" + half, "--size=" + half},
			goals:  goals{writethrough: 0.65, ceph: 2, vitastor: 1.1}},
		{name: "4k first write QD1, fresh clone", args: timed("randwrite", "4k", 1), prepare: freshClone, goals: goals{plainVolume: 0.9, ceph: 50}},
		{name: "4k first write QD1, after a snapshot", args: timed("randwrite", "4k", 1), prepare: freshSnapshot, goals: goals{plainVolume: 0.9}},
		{name: "4k random read QD32, fresh clone", args: timed("randread", "4k", 32), prepare: freshClone, goals: goals{plainVolume: 0.9, ceph: 4}},
	}
}

// base creates the volume that is snapshotted and cloned, so that /vol never has snapshots.
func (l *localsnap) base(ctx context.Context) (string, error) {
	return "/base", l.fill(ctx, "/base", l.size)
}

func baseVolume(ctx context.Context, t target) (string, error) {
	if l, ok := t.(*localsnap); ok {
		return l.base(ctx)
	}
	return "/vol", nil
}

// rotateSnapshots snapshots the base volume twice a second, and retains the last four, until stop is
// called.
func (l *localsnap) rotateSnapshots(ctx context.Context) (stop func() error) {
	const period, retain = 500 * time.Millisecond, 4
	stopping, ended := make(chan struct{}), make(chan error, 1)
	rotate := func() error {
		tick := time.NewTicker(period)
		defer tick.Stop()
		for {
			volume, name, err := l.snapshot(ctx)
			l.rotating = append(l.rotating, name)
			if err == nil && len(l.rotating) > retain {
				err = l.api.DeleteSnapshot(ctx, client.DeleteSnapshotRequest{User: user, File: volume, Name: l.rotating[0]})
				l.rotating = l.rotating[1:]
			}
			if err != nil {
				return err
			}
			select {
			case <-stopping:
				return nil
			case <-tick.C:
			}
		}
	}
	go func() { ended <- rotate() }()
	return func() error {
		close(stopping)
		return <-ended
	}
}

func freshSnapshot(ctx context.Context, t target) (string, error) {
	volume, _, err := t.(*localsnap).snapshot(ctx)
	return volume, err
}

func freshClone(ctx context.Context, t target) (string, error) {
	return t.(interface {
		clone(context.Context) (string, error)
	}).clone(ctx)
}

// clone creates a clone of the base volume.
func (l *localsnap) clone(ctx context.Context) (string, error) {
	base, name, err := l.snapshot(ctx)
	if err != nil {
		return "", err
	}
	clone := "/clone-" + name
	_, err = l.api.Clone(ctx, client.CloneRequest{User: user, File: base, Name: name, Destination: clone})
	return clone, err
}

// snapshot creates a uniquely named snapshot of the base volume.
func (l *localsnap) snapshot(ctx context.Context) (volume, name string, err error) {
	if volume, err = l.base(ctx); err != nil {
		return "", "", err
	}
	l.snapshots++
	name = "s" + strconv.Itoa(l.snapshots)
	_, err = l.api.CreateSnapshot(ctx, client.CreateSnapshotRequest{User: user, File: volume, Name: name})
	return volume, name, err
}

// command is a management operation with a latency goal.
type command struct {
	name string
	goal time.Duration
	// run executes the operation several times and returns each duration.
	run func(context.Context, *localsnap) ([]time.Duration, error)
}

func commands() []command {
	return []command{
		{"snapshot, under 4k random writes QD8", 10 * time.Millisecond, snapshotUnderLoad},
		{"snapshot of 1 TiB", 10 * time.Millisecond, onHuge(func(ctx context.Context, l *localsnap, volume, name string) error {
			_, err := l.api.CreateSnapshot(ctx, client.CreateSnapshotRequest{User: user, File: volume, Name: name})
			return err
		})},
		{"clone of 1 TiB", 10 * time.Millisecond, onHuge(func(ctx context.Context, l *localsnap, volume, name string) error {
			_, err := l.api.Clone(ctx, client.CloneRequest{User: user, File: volume, Name: "first", Destination: "/" + name})
			return err
		})},
		{"rollback of 1 TiB", 20 * time.Millisecond, onHuge(func(ctx context.Context, l *localsnap, volume, name string) error {
			_, err := l.api.Recover(ctx, client.RecoverRequest{User: user, File: volume, Name: "first"})
			return err
		})},
		{"flatten of a full clone", 5 * time.Second, flattenFull},
	}
}

const hugeGiB = 1024

// onHuge times do on a 1 TiB volume that has a snapshot named "first".
func onHuge(do func(ctx context.Context, l *localsnap, volume, name string) error) func(context.Context, *localsnap) ([]time.Duration, error) {
	return func(ctx context.Context, l *localsnap) ([]time.Duration, error) {
		l.hugeVolumes++
		volume := "/huge-" + strconv.Itoa(l.hugeVolumes)
		if err := l.api.CreateFile(ctx, client.CreateFileRequest{User: user, File: volume, Size: hugeGiB}); err != nil {
			return nil, err
		}
		if _, err := l.api.CreateSnapshot(ctx, client.CreateSnapshotRequest{User: user, File: volume, Name: "first"}); err != nil {
			return nil, err
		}
		var took []time.Duration
		for i := range 20 {
			began := time.Now()
			if err := do(ctx, l, volume, fmt.Sprintf("of-huge-%d-%d", l.hugeVolumes, i)); err != nil {
				return nil, err
			}
			took = append(took, time.Since(began))
		}
		return took, nil
	}
}

func snapshotUnderLoad(ctx context.Context, l *localsnap) ([]time.Duration, error) {
	volume, err := l.base(ctx)
	if err != nil {
		return nil, err
	}
	where, err := l.open(ctx, volume)
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	ended := make(chan error, 1)
	go func() {
		_, err := runFio(ctx, l, append(where, "--rw=randwrite", "--bs=4k", "--iodepth=8", fmt.Sprintf("--size=%dm", l.size), "--time_based", "--runtime=3600"))
		ended <- err
	}()
	var took []time.Duration
	for range 100 {
		select {
		case err := <-ended:
			return nil, fmt.Errorf("the writer exited: %w", err)
		case <-time.After(50 * time.Millisecond):
		}
		began := time.Now()
		if _, _, err := l.snapshot(ctx); err != nil {
			return nil, err
		}
		took = append(took, time.Since(began))
	}
	cancel()
	<-ended
	return took, nil
}

func flattenFull(ctx context.Context, l *localsnap) ([]time.Duration, error) {
	var took []time.Duration
	for range 3 {
		clone, err := l.clone(ctx)
		if err != nil {
			return nil, err
		}
		began := time.Now()
		if err := l.api.Flatten(ctx, client.FlattenRequest{User: user, File: clone}); err != nil {
			return nil, err
		}
		for done := false; !done; time.Sleep(10 * time.Millisecond) {
			files, err := l.api.ListFile(ctx, client.ListFileRequest{User: user, File: clone})
			if err != nil {
				return nil, err
			}
			done = len(files.FileInfos) == 1 && files.FileInfos[0].Status == client.FileDone
		}
		took = append(took, time.Since(began))
	}
	return took, nil
}
