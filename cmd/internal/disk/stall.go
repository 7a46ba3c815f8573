package disk

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/localsnap/localsnap/internal/sleep"
)

// During an outage, a system call that waits for a disk ignores contexts and signals. Only a disconnect ends it before
// the disk's Patience does.

// stallChecks is how often a stallWatch looks for progress within its limit.
const stallChecks = 10

// A stallWatch disconnects a disk that completes no writes.
type stallWatch struct {
	limit   time.Duration // zero turns the watch off
	excused atomic.Bool
}

// excuse counts as progress. A caller that waits for something other than the disk calls it repeatedly.
func (w *stallWatch) excuse() { w.excused.Store(true) }

// run calls do, and fails if d stalls meanwhile.
func (w *stallWatch) run(ctx context.Context, d Disk, do func(context.Context) error) error {
	if w.limit == 0 {
		return do(ctx)
	}
	device, _ := d.transport().find(d) // do reports a missing device

	var watching sync.WaitGroup
	defer watching.Wait()
	ctx, end := context.WithCancelCause(ctx)
	defer end(nil)
	watching.Go(func() { end(w.await(ctx, d, device)) })

	return interruptible(ctx, func() error { return do(ctx) }, func() error { return d.transport().disconnect(d) })
}

// await returns an error when the device has stalled, or when ctx ends.
func (w *stallWatch) await(ctx context.Context, d Disk, device string) error {
	var before uint64
	for moved := time.Now(); time.Since(moved) < w.limit; {
		now, err := d.host().progress(device)
		advanced := err == nil && now.Completed != before
		if w.excused.Swap(false) || advanced {
			before, moved = now.Completed, time.Now()
		}
		if err := sleep.For(ctx, w.limit/stallChecks); err != nil {
			return err
		}
	}
	return fmt.Errorf("its disk has made no progress for %v, because %s", w.limit, d.stallCauses())
}

// stallCauses lists what can keep the disk's requests waiting.
func (d Disk) stallCauses() string {
	const ofCluster = "the pool is full or the cluster is unreachable"
	if d.writesLocally() {
		return fmt.Sprintf("the drive of %s hangs, %s", d.Local.Dir, ofCluster)
	}
	return ofCluster
}

// interruptible calls do. If ctx ends first, it calls disconnect, and fails with the context's cause.
func interruptible(ctx context.Context, do, disconnect func() error) error {
	disconnected := make(chan error, 1)
	stop := context.AfterFunc(ctx, func() { disconnected <- disconnect() })

	err := do()
	if stop() {
		return err
	}
	if cause := context.Cause(ctx); !errors.Is(err, cause) {
		err = cause
	}
	return errors.Join(err, <-disconnected)
}
