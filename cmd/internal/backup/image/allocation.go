package image

import (
	"context"
	"sort"

	"golang.org/x/sync/errgroup"

	"github.com/localsnap/localsnap/cmd/internal/backup"
	"github.com/localsnap/localsnap/cmd/internal/backup/nbdserve"
)

const (
	// window is the range of one query for allocated ranges. It bounds the size of the reply.
	window = 1 << 30
	// windowsAtOnce is the number of such queries in flight. Each can take a round trip to a distant cluster.
	windowsAtOnce = 16
	// maxMappedRanges bounds the memory of a mappedDisk to 16 MiB.
	maxMappedRanges = 1 << 20
)

// eachRange calls visit in order for the allocated ranges of a disk.
func eachRange(ctx context.Context, d nbdserve.Disk, visit func(backup.Range) error) error {
	for off := int64(0); off < d.Size(); off += windowsAtOnce * window {
		windows, err := queryWindows(ctx, d, off)
		if err != nil {
			return err
		}

		for _, ranges := range windows {
			for _, r := range ranges {
				if err := visit(r); err != nil {
					return err
				}
			}
		}
	}
	return nil
}

// queryWindows returns the allocated ranges of consecutive windows. Those beyond the disk's end are empty.
func queryWindows(ctx context.Context, d nbdserve.Disk, from int64) ([][]backup.Range, error) {
	windows := make([][]backup.Range, windowsAtOnce)
	queries, ctx := errgroup.WithContext(ctx)
	for i := range windows {
		off := from + int64(i)*window
		if off >= d.Size() {
			break
		}
		queries.Go(func() (err error) {
			windows[i], err = d.Allocated(ctx, off, min(window, d.Size()-off))
			return err
		})
	}
	return windows, queries.Wait()
}

// measure sets the total of p to the allocated bytes of a disk. It returns the same disk with the ranges that it
// has found, so that the copy need not query them again.
func (p *Progress) measure(ctx context.Context, d nbdserve.Disk) (nbdserve.Disk, error) {
	mapped := &mappedDisk{Disk: d, end: d.Size()}
	var total int64
	err := eachRange(ctx, d, func(r backup.Range) error {
		total += r.Length
		mapped.add(r)
		return nil
	})

	p.total.Store(total)
	return mapped, err
}

// A mappedDisk answers queries for allocated ranges from memory. It passes on those that reach beyond its map.
type mappedDisk struct {
	nbdserve.Disk
	ranges []backup.Range // in order
	end    int64          // ranges is complete up to this offset
}

// add appends the disk's next range. If the map is full, it ends before that range.
func (m *mappedDisk) add(r backup.Range) {
	if len(m.ranges) < maxMappedRanges {
		m.ranges = append(m.ranges, r)
	} else {
		m.end = min(m.end, r.Offset)
	}
}

func (m *mappedDisk) Allocated(ctx context.Context, off, n int64) (found []backup.Range, err error) {
	if off+n > m.end {
		return m.Disk.Allocated(ctx, off, n)
	}

	first := sort.Search(len(m.ranges), func(i int) bool { return m.ranges[i].Offset+m.ranges[i].Length > off })
	for _, r := range m.ranges[first:] {
		begin, end := max(r.Offset, off), min(r.Offset+r.Length, off+n)
		if begin >= end {
			break
		}
		found = append(found, backup.Range{Offset: begin, Length: end - begin})
	}
	return found, nil
}
