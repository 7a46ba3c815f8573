package localdisk

import (
	"cmp"
	"context"
	"iter"
	"sync"

	"golang.org/x/sync/errgroup"
	"golang.org/x/sync/semaphore"

	"github.com/localsnap/localsnap/chunkserver/buffer"
	"github.com/localsnap/localsnap/chunkserver/nbd"
	"github.com/localsnap/localsnap/cmd/internal/disk/internal/overlay"
)

const (
	// No request of an upload crosses a multiple of these sizes.
	maxWrite = 1 << 20
	maxZero  = 1 << 30

	// These bound the requests in flight, and their data.
	uploadRequests = 120
	uploadBytes    = 16 << 20
)

// A change is one request of an upload. No two changes overlap, so their order and their repeats do not matter.
type change struct {
	off, length int64
	state       overlay.State
}

// payload returns the number of bytes that the change sends.
func (c change) payload() int64 {
	if c.state == overlay.Zeroed {
		return 0
	}
	return c.length
}

// Upload makes the volume in the cluster equal to the disk, and flushes it. The disk stays readable, but takes no
// further change. After an error, the volume holds a part of the changes, and must be discarded.
//
// Upload calls progress at its start and after each request, with numbers of bytes. Those calls do not overlap.
func (d *Disk) Upload(ctx context.Context, progress func(sent, total int64)) error {
	d.Seal()
	d.cache.Close()

	err := d.sendChanges(ctx, progress)
	if err == nil {
		err = d.upstream.do(ctx, func(ctx context.Context, remote *nbd.Remote) error { return remote.Flush(ctx) })
	}
	return cmp.Or(context.Cause(d.Life()), err)
}

func (d *Disk) sendChanges(ctx context.Context, progress func(sent, total int64)) error {
	var sent, total int64
	for c := range d.changes() {
		total += c.payload()
	}
	progress(0, total)

	var counting sync.Mutex
	memory := semaphore.NewWeighted(uploadBytes)
	requests, ctx := errgroup.WithContext(ctx)
	requests.SetLimit(uploadRequests)
	for c := range d.changes() {
		if err := memory.Acquire(ctx, c.payload()); err != nil {
			return cmp.Or(requests.Wait(), err)
		}

		requests.Go(func() error {
			defer memory.Release(c.payload())
			if err := d.send(ctx, c); err != nil {
				return err
			}

			counting.Lock()
			defer counting.Unlock()
			sent += c.payload()
			progress(sent, total)
			return nil
		})
	}
	return requests.Wait()
}

func (d *Disk) changes() iter.Seq[change] {
	return func(yield func(change) bool) {
		for off := int64(0); off < d.size; {
			state, end := d.SpanAt(off, min(d.size, off-off%maxWrite+maxWrite))
			if state != overlay.Written {
				_, end = d.SpanAt(off, min(d.size, off-off%maxZero+maxZero))
			}

			if state != overlay.Unchanged && !yield(change{off, end - off, state}) {
				return
			}
			off = end
		}
	}
}

func (d *Disk) send(ctx context.Context, c change) error {
	if c.state == overlay.Zeroed {
		return d.upstream.do(ctx, func(ctx context.Context, remote *nbd.Remote) error { return remote.Zero(ctx, c.off, c.length, true) })
	}

	data := buffer.Take(int(c.length))
	defer buffer.Give(data)
	if err := d.ReadAt(ctx, data, c.off); err != nil {
		return err
	}
	return d.upstream.do(ctx, func(ctx context.Context, remote *nbd.Remote) error { return remote.WriteAt(ctx, data, c.off) })
}
