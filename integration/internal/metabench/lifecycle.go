package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"

	"github.com/localsnap/localsnap/integration/internal/columns"
	"github.com/localsnap/localsnap/internal/bytesize"
)

const (
	// replicas is the number of copies that both systems must keep.
	replicas = 3
	// snapshotName is the name of each volume's snapshot.
	snapshotName = "before"
)

// A shape is the size of a volume, and the amount of data at its start, in bytes.
type shape struct{ size, data uint64 }

var shapes = []shape{{size: 1 << 30, data: 16 << 20}, {size: 100 << 30, data: 256 << 20}}

func (s shape) String() string { return bytesize.Text(s.data) + " in " + bytesize.Text(s.size) }

// A control is one interface of a system. Each method returns when its operation has ended.
type control interface {
	create(ctx context.Context, volume string, size uint64) error
	snapshot(ctx context.Context, volume string) error
	clone(ctx context.Context, volume, clone string) error
	flatten(ctx context.Context, clone string) error
	rollback(ctx context.Context, volume string) error
	delete(ctx context.Context, volume string) error
}

// An inspector does the work of a lifecycle that is not timed.
type inspector interface {
	// describe returns the zero value for a volume that does not exist.
	describe(ctx context.Context, volume string) (description, error)
	// write copies a file to the start of a volume, durably.
	write(ctx context.Context, volume, file string) error
	// checksum returns the IEEE CRC-32 of a volume's first bytes.
	checksum(ctx context.Context, volume string, length uint64) (uint32, error)
	delete(ctx context.Context, volume string) error
	deleteSnapshots(ctx context.Context, volume string) error
}

// A description is the metadata of a volume that a lifecycle checks.
type description struct {
	Size                   uint64
	HasSnapshot, HasParent bool
}

// A side is a system with one of its interfaces.
type side struct {
	title     string
	control   control
	inspector inspector
}

// A contest compares the same kind of interface of each system. Its first side is localsnap.
type contest struct {
	name  string
	sides []side
}

// measureLifecycles starts three nodes, runs the contests for each shape, and prints their table.
func (s *settings) measureLifecycles(ctx context.Context) (err error) {
	on, err := newStorage(ctx, s.dir, ownDisk)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, on.close()) }()

	ours := new(volumeService)
	defer ours.stop()
	if err := ours.start(ctx, on, s.binary); err != nil {
		return fmt.Errorf("start %s: %w", s.binary, err)
	}
	calls, commands := ours.contests()
	header := []string{"OPERATION", "VOLUME", "INTERFACE", "LOCALSNAP MS"}

	if s.ceph != "" {
		theirs, connectErr := connectCeph(ctx, s.ceph)
		if connectErr != nil {
			return fmt.Errorf("connect to Ceph: %w", connectErr)
		}
		defer func() { err = errors.Join(err, theirs.close()) }()

		calls.sides = append(calls.sides, side{"librbd", theirs, theirs})
		commands.sides = append(commands.sides, side{"rbd", rbdCommands{s.ceph}, theirs})
		header = append(header, "CEPH MS", "CEPH / LOCALSNAP")
	}

	fmt.Printf("Medians and ranges of %d rounds:\n", s.rounds)
	table := [][]string{header}
	defer func() { columns.Print(os.Stdout, table) }() // an interrupted run has some rows too
	for _, shape := range shapes {
		l, err := newLifecycle(on.dir, shape, ours.settle)
		if err != nil {
			return err
		}
		for _, c := range []contest{calls, commands} {
			rows, err := c.run(ctx, l, s.rounds)
			if err != nil {
				return fmt.Errorf("%v: %w", shape, err)
			}
			table = append(table, rows...)
		}
	}
	return nil
}

// run returns a table row for each operation. The sides take turns, and every other round reverses their order.
func (c contest) run(ctx context.Context, l *lifecycle, rounds int) (rows [][]string, err error) {
	took := make(map[string]timings)
	order := slices.Clone(c.sides)
	for _, side := range order {
		took[side.title] = make(timings)
	}

	for range rounds {
		for _, side := range order {
			if err := l.run(ctx, side, took[side.title]); err != nil {
				return nil, fmt.Errorf("%s: %w", side.title, err)
			}
		}
		slices.Reverse(order)
	}

	for _, stage := range stages {
		var samples [][]float64
		for _, side := range c.sides {
			samples = append(samples, took[side.title][stage.name])
		}
		rows = append(rows, append([]string{stage.name, l.shape.String(), c.name}, timeCells(samples)...))
	}
	return rows, nil
}

// timeCells formats the milliseconds of each side. The later sides also get their ratio to the first one.
func timeCells(samples [][]float64) (cells []string) {
	for i, ms := range samples {
		median := quantile(ms, 0.5)
		cells = append(cells, fmt.Sprintf("%.1f (%.1f to %.1f)", median, slices.Min(ms), slices.Max(ms)))
		if i > 0 {
			cells = append(cells, fmt.Sprintf("%.1f", median/quantile(samples[0], 0.5)))
		}
	}
	return cells
}
