package image

import (
	"context"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/localsnap/localsnap/cmd/internal/backup"
)

// A stripedDisk has one allocated block at each multiple of period. Each query takes a second.
type stripedDisk struct {
	size, period int64
	queries      atomic.Int64
}

func (d *stripedDisk) Size() int64 { return d.size }

func (d *stripedDisk) ReadAt(_ context.Context, p []byte, _ int64) error {
	p[0] = 1
	return nil
}

func (d *stripedDisk) Allocated(_ context.Context, off, n int64) (ranges []backup.Range, err error) {
	d.queries.Add(1)
	time.Sleep(time.Second)

	for at := off / d.period * d.period; at < off+n; at += d.period {
		if begin, end := max(at, off), min(at+blockSize, off+n); begin < end {
			ranges = append(ranges, backup.Range{Offset: begin, Length: end - begin})
		}
	}
	return ranges, nil
}

func TestCopyQueriesEachWindowOnceAndSeveralAtATime(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		const windows = 100
		from := &stripedDisk{size: windows * window, period: window}
		var writes atomic.Int64
		count := func(context.Context, []byte, int64) error { writes.Add(1); return nil }

		began := time.Now()
		check(t, copySparse(t.Context(), from, count, new(Progress)))

		if queries, took := from.queries.Load(), time.Since(began); queries != windows || took > 7*time.Second {
			t.Errorf("%d windows took %d queries and %v", windows, queries, took)
		}
		if writes.Load() != windows {
			t.Errorf("%d of %d blocks were copied", writes.Load(), windows)
		}
	})
}

// The disk has more ranges than the map holds.
func TestMappedDiskAgreesWithItsDisk(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		const period = 2 * blockSize
		const mapEnd = maxMappedRanges * period
		d := &stripedDisk{size: mapEnd + 10*period, period: period}
		mapped, err := new(Progress).measure(t.Context(), d)
		check(t, err)

		for _, off := range []int64{0, 1, blockSize, window - 1, mapEnd - period, mapEnd - 1, mapEnd, mapEnd + period} {
			for _, n := range []int64{1, blockSize, period, period + 1, 3 * period} {
				want, _ := d.Allocated(t.Context(), off, n)
				if got, err := mapped.Allocated(t.Context(), off, n); err != nil || !slices.Equal(got, want) {
					t.Errorf("%d bytes at %d: %v, %v, want %v", n, off, got, err, want)
				}
			}
		}
	})
}
