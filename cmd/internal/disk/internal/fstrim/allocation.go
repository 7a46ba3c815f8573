package fstrim

import (
	"context"
	"slices"

	"golang.org/x/sync/errgroup"

	"github.com/localsnap/localsnap/chunkserver/nbd"
)

const (
	// window is how many bytes one block status request covers.
	window = 1 << 31
	// openWindows limits the block status requests in flight.
	openWindows = 64
)

// An Export is an open NBD export, such as an *nbd.Remote.
type Export interface {
	Info() nbd.Info
	Extents(ctx context.Context, off, n int64, limit int) ([]nbd.Extent, error)
}

// Allocated returns the sorted ranges of an export that it does not report as holes. It calls progress after each reply.
func Allocated(ctx context.Context, export Export, progress func()) ([]Range, error) {
	size := export.Info().Size
	found := make([][]Range, (size+window-1)/window)

	requests, ctx := errgroup.WithContext(ctx)
	requests.SetLimit(openWindows)
	for i := range found {
		start := int64(i) * window
		requests.Go(func() (err error) {
			found[i], err = allocatedIn(ctx, export, Range{start, min(size, start+window)}, progress)
			return err
		})
	}

	if err := requests.Wait(); err != nil {
		return nil, err
	}
	return slices.Concat(found...), nil
}

func allocatedIn(ctx context.Context, export Export, r Range, progress func()) (allocated []Range, err error) {
	for at := r.Start; at < r.End; {
		extents, err := export.Extents(ctx, at, r.End-at, nbd.MaxExtents)
		if err != nil {
			return nil, err
		}
		progress()

		for _, e := range extents {
			end := min(at+e.Length, r.End) // the last extent of a reply may exceed the request
			if isHole := e.Hole && e.Zero; !isHole && at < end {
				allocated = append(allocated, Range{at, end})
			}
			at = end
		}
	}
	return allocated, nil
}
