package image

import (
	"context"

	"golang.org/x/sync/semaphore"
)

const (
	// chunkSize is the size of the largest read.
	chunkSize = 4 << 20
	// chunksAtOnce bounds the memory of the reads in flight, in chunks.
	chunksAtOnce = 8
	// readsAtOnce bounds their number. It is what one NBD connection carries.
	readsAtOnce = 128
	// writesPerChunk bounds the concurrent writes for a chunk whose data is scattered among zeros.
	writesPerChunk = readsAtOnce / chunksAtOnce
)

// A readBudget admits a few large reads or many small ones, so that a fragmented disk also keeps the cluster busy.
type readBudget struct{ bytes *semaphore.Weighted }

func newReadBudget() readBudget { return readBudget{semaphore.NewWeighted(chunksAtOnce * chunkSize)} }

// take waits until a read of n bytes may begin. Unless it fails, the caller must pass n to give.
func (b readBudget) take(ctx context.Context, n int) error { return b.bytes.Acquire(ctx, readCost(n)) }

func (b readBudget) give(n int) { b.bytes.Release(readCost(n)) }

func readCost(n int) int64 { return int64(max(n, chunksAtOnce*chunkSize/readsAtOnce)) }
