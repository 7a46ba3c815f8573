package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"time"

	"github.com/localsnap/localsnap/integration/internal/modeldrive"
	"github.com/localsnap/localsnap/internal/sleep"
)

// modelSetups returns the setups with model drives: three nodes on 1 GbE.
func modelSetups() (all []setup) {
	for _, medium := range []string{"hdd", "ssd"} {
		for _, s := range []setup{
			{name: medium, fileSystem: "ext4"},
			{name: medium + "-tls", fileSystem: "ext4", tls: true},
			{name: medium + "-xfs", fileSystem: "xfs"},
			{name: medium + "-xfs-tls", fileSystem: "xfs", tls: true},
		} {
			s.medium, s.drives, s.gigabit = medium, 3, true
			all = append(all, s)
		}
	}
	return all
}

// modelDrives are the model drives of one target. They take time only during a measurement.
type modelDrives struct {
	model      modeldrive.Model
	fileSystem string // empty if the target uses the machine's own disk
	size       int64  // bytes
	mounted    []*modeldrive.Drive

	journalModel modeldrive.Model
	journals     []*modeldrive.Drive // their work is not counted
}

// newModelDrives returns the drives of a setup, none of which is mounted yet. A drive's size is its full
// stroke. It has 16 GiB, or as much more as the jobs need, so a larger volume has longer seeks.
func (b *bench) newModelDrives(s setup) modelDrives {
	const smallest, journalAndReserve = 16 << 30, 3 << 30
	data := int64(b.size) << 20
	if slices.ContainsFunc(b.jobs, job.hasNeighbor) {
		data *= 2
	}
	for _, j := range b.jobs {
		if j.fresh {
			data += int64(b.rounds) * min(int64(b.size)<<20, int64(gigabitPayload*b.span.Seconds()))
		}
	}
	m := modelDrives{model: modeldrive.Model{Flush: b.flush}, fileSystem: s.fileSystem, size: max(smallest, data*5/4+journalAndReserve)}
	m.journalModel = m.model
	if s.journal == protectedSSD {
		m.journalModel.Flush = protectedFlush
	}
	if s.medium == "hdd" {
		m.model = modeldrive.Model{RPM: b.rpm}
	}
	return m
}

// mount mounts another drive at dir, unless the target uses the machine's own disk.
func (m *modelDrives) mount(ctx context.Context, dir string) error {
	if m.fileSystem == "" {
		return nil
	}
	d, err := modeldrive.Mount(ctx, dir, m.fileSystem, m.size)
	if err == nil {
		m.mounted = append(m.mounted, d)
	}
	return err
}

// options returns the fio arguments for data that takes no memory in the drives.
func (m *modelDrives) options() []string {
	if len(m.mounted) == 0 {
		return nil
	}
	return []string{"--buffer_pattern=0x5a"}
}

// begin waits until the drives have finished the deferred work of earlier runs, and lets them take time.
func (m *modelDrives) begin(ctx context.Context) error {
	if len(m.mounted) == 0 {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, 5*time.Minute)
	defer cancel()
	var before work
	err := sleep.Until(ctx, 500*time.Millisecond, func() (bool, error) {
		now, err := workOf(m.mounted)
		rested := now == before
		before = now
		return rested, err
	})
	if err != nil {
		return fmt.Errorf("wait for the drives to rest: %w", err)
	}
	return errors.Join(m.use(m.model), use(m.journals, m.journalModel))
}

// end lets the drives take no time again.
func (m *modelDrives) end() error {
	return use(slices.Concat(m.mounted, m.journals), modeldrive.Model{})
}

func (m *modelDrives) use(model modeldrive.Model) error { return use(m.mounted, model) }

func use(drives []*modeldrive.Drive, model modeldrive.Model) (err error) {
	for _, d := range drives {
		err = errors.Join(err, d.Use(model))
	}
	return err
}

func (m *modelDrives) close() {
	for _, d := range slices.Concat(m.mounted, m.journals) {
		if err := d.Close(); err != nil {
			fmt.Fprintln(os.Stderr, "bench: remove a model drive:", err)
		}
	}
}

// work is the mean of the counters of some drives.
type work struct {
	requests, flushes, seeks float64
	busy                     float64 // seconds
}

func workOf(drives []*modeldrive.Drive) (w work, err error) {
	n := float64(len(drives))
	for _, d := range drives {
		c, err := d.Counters()
		if err != nil {
			return w, err
		}
		w.requests += float64(c.Requests) / n
		w.flushes += float64(c.Flushes) / n
		w.seeks += float64(c.Seeks) / n
		w.busy += c.Busy.Seconds() / n
	}
	return w, nil
}

// perOperation divides the work since before among n operations.
func (w work) perOperation(before work, n float64) work {
	return work{(w.requests - before.requests) / n, (w.flushes - before.flushes) / n, (w.seeks - before.seeks) / n, (w.busy - before.busy) / n}
}
