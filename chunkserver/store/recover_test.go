package store

import (
	"slices"
	"testing"
	"time"

	"github.com/localsnap/localsnap/integration/testkit/polltest"
)

// The backlog that calls for a checkpoint depends on the drive. An idle store saves it on any drive.
func TestReplayIsBounded(t *testing.T) {
	t.Parallel()
	for _, latency := range []time.Duration{consumerSSD, hardDisk} {
		r := newRig(t, withLatency(latency))
		write := func(from, to int) {
			for i := from; i < to; i++ {
				r.apply(writeOp(ref10, 1, i, stamped(1, 1)))
			}
		}
		write(0, 100)
		if r.muchToReplay(true) {
			t.Errorf("with a latency of %v, 100 writes call for a checkpoint", latency)
		}
		write(100, 2100)
		if due := r.muchToReplay(false); due != (latency == hardDisk) {
			t.Errorf("with a latency of %v, 2,100 writes call for a checkpoint: %t", latency, due)
		}

		var progress []int
		r.opts.Replayed = func(percent int) { progress = append(progress, percent) }
		r.losePower(1)
		if len(progress) != 100 || !slices.IsSorted(progress) || !r.muchToReplay(true) {
			t.Errorf("the replay reported %v, and left %d records unsaved", progress, r.unsaved.Load())
		}
	}
}

// A store takes that checkpoint by itself, although it would free no space.
func TestBacklogIsSaved(t *testing.T) {
	t.Parallel()
	r := newRig(t, func(o *Options) { o.CheckpointBytes, o.FreeEvery = 1<<30, time.Millisecond })
	r.save()
	for i := range maxIdleRecords + 100 {
		r.apply(writeOp(ref10, 1, i, stamped(1, 1)))
	}
	polltest.Await(t, "a checkpoint", func() bool { return r.unsaved.Load() <= maxIdleRecords })
}

// A patient checkpoint saves the buffered blocks too, whether its patience lasts or not.
func TestPatientCheckpoint(t *testing.T) {
	t.Parallel()
	for _, patience := range []time.Duration{time.Microsecond, time.Hour} {
		r := newRig(t, onHardDisk, func(o *Options) { o.FreeEvery = patience })
		r.apply(writeOp(ref10, 1, 0, distinct(1, 5)))
		r.patient.Store(true)
		r.save()
		r.losePower(1)
		r.expect(head(1), 0, 0, distinct(1, 5))
	}
}
