package store

import (
	"context"
	"runtime"
	"testing"

	"github.com/localsnap/localsnap/chunkserver/chunk"
)

// BenchmarkMemory measures the process memory, including uncollected garbage, of a store whose
// metadata far exceeds its cache.
func BenchmarkMemory(b *testing.B) {
	const cache, chunks = 24 << 20, 2500
	for range b.N {
		opts := full()
		opts.CacheBytes = cache
		c := &client{Store: mustOpen(b, b.TempDir(), opts)}
		runtime.GC()
		before := inUse()
		data := filled(1, 7)
		for index := range uint32(chunks) {
			var entries []chunk.Entry
			for part := range chunk.Blocks / chunk.PartBlocks {
				c.lsn++
				entries = append(entries, chunk.Entry{LSN: c.lsn, Op: writeOp(chunk.Ref{Volume: 1, Index: index}, 1, part*chunk.PartBlocks, data)})
			}
			durable := make(chan error, 1)
			must(b, c.Append(context.Background(), entries, func(err error) { durable <- err }))
			must(b, <-durable)
			if index%200 == 199 {
				c.Committed(0, c.lsn)
				must(b, c.Checkpoint(context.Background()))
			}
		}
		most := uint64(0)
		block := make([]byte, chunk.BlockSize)
		view := chunk.NewView(1, chunk.NewLineage(), nil)
		for index := range uint32(2 * chunks) {
			must(b, c.ReadAt(view, chunk.Ref{Volume: 1, Index: index % chunks}, block, 0))
			if index%10 == 0 {
				most = max(most, inUse()-before)
			}
		}
		b.ReportMetric(float64(most)/cache, "x-of-its-limit")
		b.ReportMetric(1.25, "limit")
	}
}

// inUse returns the heap size in bytes.
func inUse() uint64 {
	var m runtime.MemStats
	runtime.ReadMemStats(&m)
	return m.HeapInuse
}
