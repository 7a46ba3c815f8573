package image

import (
	"bytes"
	"context"
	"io"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/localsnap/localsnap/cmd/internal/backup"
)

// A depthGauge records how many requests were in flight at most. Each takes a second.
type depthGauge struct {
	mu        sync.Mutex
	now, most int
}

func (g *depthGauge) add(n int) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.now += n
	g.most = max(g.most, g.now)
}

func (g *depthGauge) serve(context.Context, []byte, int64) error {
	g.add(1)
	defer g.add(-1)
	time.Sleep(time.Second)
	return nil
}

// A gaugedDisk has count ranges of one length, with a hole after each.
type gaugedDisk struct {
	depthGauge
	count, length int64
}

func (d *gaugedDisk) Size() int64 { return d.count * (d.length + blockSize) }

func (d *gaugedDisk) ReadAt(ctx context.Context, p []byte, off int64) error {
	return d.serve(ctx, p, off)
}

func (d *gaugedDisk) Allocated(context.Context, int64, int64) (ranges []backup.Range, err error) {
	for i := range d.count {
		ranges = append(ranges, backup.Range{Offset: i * (d.length + blockSize), Length: d.length})
	}
	return ranges, nil
}

func TestDepthFollowsTheSizeOfTheReads(t *testing.T) {
	t.Parallel()
	discard := func(context.Context, []byte, int64) error { return nil }
	for name, read := range map[string]func(context.Context, *gaugedDisk) error{
		"copy":   func(ctx context.Context, d *gaugedDisk) error { return copySparse(ctx, d, discard, new(Progress)) },
		"stream": func(ctx context.Context, d *gaugedDisk) error { return Stream(ctx, d, io.Discard, new(Progress)) },
	} {
		for length, want := range map[int64]int{blockSize: readsAtOnce, chunkSize: chunksAtOnce} {
			synctest.Test(t, func(t *testing.T) {
				d := &gaugedDisk{count: 2 * int64(want), length: length}
				check(t, read(t.Context(), d))
				if d.most != want {
					t.Errorf("a %s had %d reads of %d bytes in flight, want %d", name, d.most, length, want)
				}
			})
		}
	}
}

func TestScatteredBlocksOfAChunkAreWrittenTogether(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		pair := make([]byte, 2*blockSize)
		pair[0] = 1

		var g depthGauge
		check(t, writeSparse(t.Context(), g.serve, bytes.Repeat(pair, 2*writesPerChunk), 0))
		if g.most != writesPerChunk || g.now != 0 {
			t.Errorf("%d writes were in flight, want %d; %d still are", g.most, writesPerChunk, g.now)
		}
	})
}
