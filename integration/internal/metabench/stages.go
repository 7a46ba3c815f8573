package main

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"hash/crc32"
	"os"
	"path/filepath"
	"time"

	"github.com/localsnap/localsnap/internal/durable"
)

const (
	// lifecycleTimeout limits one run of a lifecycle.
	lifecycleTimeout = 10 * time.Minute
	// changedPart is the divisor for the part of the data that is overwritten after the snapshot.
	changedPart = 4
)

// volumePrefix begins the name of each volume. It keeps them apart from the other images of Ceph's pool.
var volumePrefix = fmt.Sprintf("localsnap-bench-%d-", os.Getpid())

// A lifecycle takes new volumes of one shape through the stages.
type lifecycle struct {
	shape            shape
	original, change string    // files with the data from before and after the snapshot
	checksum         uint32    // of original
	settle           operation // precedes each timed operation
}

// timings holds the milliseconds of each run, by the name of the stage.
type timings map[string][]float64

// A specimen is the volume of one run, and its clone.
type specimen struct {
	*lifecycle
	side
	volume, clone string
}

// A stage is a timed operation, with the work before and after it.
type stage struct {
	name                  string
	prepare, timed, check func(context.Context, specimen) error // prepare may be nil
}

var stages = []stage{
	{
		name:  "create",
		timed: func(ctx context.Context, s specimen) error { return s.control.create(ctx, s.volume, s.shape.size) },
		check: func(ctx context.Context, s specimen) error {
			return s.expect(ctx, s.volume, description{Size: s.shape.size})
		},
	},
	{
		name:    "snapshot",
		prepare: func(ctx context.Context, s specimen) error { return s.inspector.write(ctx, s.volume, s.original) },
		timed:   func(ctx context.Context, s specimen) error { return s.control.snapshot(ctx, s.volume) },
		check: func(ctx context.Context, s specimen) error {
			return s.expect(ctx, s.volume, description{Size: s.shape.size, HasSnapshot: true})
		},
	},
	{
		name:    "clone",
		prepare: func(ctx context.Context, s specimen) error { return s.inspector.write(ctx, s.volume, s.change) },
		timed:   func(ctx context.Context, s specimen) error { return s.control.clone(ctx, s.volume, s.clone) },
		check: func(ctx context.Context, s specimen) error {
			return errors.Join(s.expect(ctx, s.clone, description{Size: s.shape.size, HasParent: true}), s.expectOriginal(ctx, s.clone))
		},
	},
	{
		name:  "flatten",
		timed: func(ctx context.Context, s specimen) error { return s.control.flatten(ctx, s.clone) },
		check: func(ctx context.Context, s specimen) error {
			return errors.Join(s.expect(ctx, s.clone, description{Size: s.shape.size}), s.expectOriginal(ctx, s.clone))
		},
	},
	{
		name: "rollback",
		// The clone goes first, so that the volume shares no blocks when it is deleted.
		prepare: func(ctx context.Context, s specimen) error { return s.inspector.delete(ctx, s.clone) },
		timed:   func(ctx context.Context, s specimen) error { return s.control.rollback(ctx, s.volume) },
		check:   func(ctx context.Context, s specimen) error { return s.expectOriginal(ctx, s.volume) },
	},
	{
		name:    "delete",
		prepare: func(ctx context.Context, s specimen) error { return s.inspector.deleteSnapshots(ctx, s.volume) },
		timed:   func(ctx context.Context, s specimen) error { return s.control.delete(ctx, s.volume) },
		check:   func(ctx context.Context, s specimen) error { return s.expect(ctx, s.volume, description{}) },
	},
}

// newLifecycle writes the random data of a shape to dir.
func newLifecycle(dir string, shape shape, settle operation) (*lifecycle, error) {
	original, change := make([]byte, shape.data), make([]byte, shape.data/changedPart)
	rand.Read(original)
	rand.Read(change)

	l := &lifecycle{
		shape:    shape,
		original: filepath.Join(dir, "original"),
		change:   filepath.Join(dir, "change"),
		checksum: crc32.ChecksumIEEE(original),
		settle:   settle,
	}
	return l, errors.Join(durable.WriteFile(l.original, original), durable.WriteFile(l.change, change))
}

// run takes one volume through all stages, and adds their times to took.
func (l *lifecycle) run(ctx context.Context, on side, took timings) error {
	ctx, cancel := context.WithTimeout(ctx, lifecycleTimeout)
	defer cancel()
	volume := fmt.Sprint(volumePrefix, serial.Add(1))
	s := specimen{lifecycle: l, side: on, volume: volume, clone: volume + "-clone"}

	for _, stage := range stages {
		elapsed, err := s.pass(ctx, stage)
		if err != nil {
			return fmt.Errorf("%s: %w", stage.name, err)
		}
		took[stage.name] = append(took[stage.name], elapsed.Seconds()*1000)
	}
	return nil
}

// pass runs a stage, and returns the time of its operation.
func (s specimen) pass(ctx context.Context, stage stage) (time.Duration, error) {
	if stage.prepare != nil {
		if err := stage.prepare(ctx, s); err != nil {
			return 0, fmt.Errorf("prepare: %w", err)
		}
	}
	if err := s.settle(ctx); err != nil {
		return 0, err
	}

	began := time.Now()
	if err := stage.timed(ctx, s); err != nil {
		return 0, err
	}
	elapsed := time.Since(began)

	if err := stage.check(ctx, s); err != nil {
		return 0, fmt.Errorf("check: %w", err)
	}
	return elapsed, nil
}

func (s specimen) expect(ctx context.Context, volume string, want description) error {
	got, err := s.inspector.describe(ctx, volume)
	if err == nil && got != want {
		return fmt.Errorf("%s is %+v, want %+v", volume, got, want)
	}
	return err
}

// expectOriginal returns an error unless a volume has the data from before the snapshot.
func (s specimen) expectOriginal(ctx context.Context, volume string) error {
	got, err := s.inspector.checksum(ctx, volume, s.shape.data)
	if err == nil && got != s.checksum {
		return fmt.Errorf("%s does not have the snapshot's data", volume)
	}
	return err
}
