package journal

import (
	"context"
	"errors"
	"fmt"
	"math"
	"slices"
	"time"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/store/vfs"
	"github.com/localsnap/localsnap/internal/sleep"
)

// stockStep is the number of bytes that stock writes between two syncs. A sync by another user of the file system,
// such as a Raft log, waits for at most that much.
const stockStep = 4 << 20

// stock creates spare files until the home has n, provided that the file system then still has keepFree bytes.
// No segment may be created in the home meanwhile.
func (h *home) stock(ctx context.Context, n int, keepFree int64) error {
	spares := h.spares()
	if len(spares) >= n {
		return nil
	}
	space, err := h.fs.Space()
	if err != nil {
		return err
	}
	need, free := int64(n-len(spares))*h.length, min(int64(min(space.Free.Bytes, math.MaxInt64)), h.room())
	if free-need < keepFree {
		return fmt.Errorf("%w: the journal needs %d MiB and must leave %d MiB, but only %d MiB are free",
			chunk.ErrNoSpace, need>>20, keepFree>>20, max(0, free)>>20)
	}
	for number := uint64(math.MaxUint64); len(spares) < n; number-- { // no segment will have these numbers
		name := freeName(number)
		if slices.Contains(spares, name) {
			continue
		}
		if err := h.createSpare(ctx, name); err != nil {
			return fmt.Errorf("preallocate journal segment: %w", err)
		}
		spares = append(spares, name)
	}
	return h.fs.SyncDir(Dir)
}

// createSpare creates a fully written spare file, or nothing.
func (h *home) createSpare(ctx context.Context, name string) error {
	file, err := h.ahead.Create(name)
	if err != nil {
		return err
	}
	err = fillPaced(ctx, file, h.length)
	if err := errors.Join(err, file.Close()); err != nil {
		return errors.Join(err, h.fs.Remove(name))
	}
	h.allocated.Add(h.length)
	return h.recycle(name, name)
}

// fillPaced durably writes zeros to a file. It leaves the device idle for half of the time.
func fillPaced(ctx context.Context, file vfs.File, length int64) error {
	for off := int64(0); off < length; off += stockStep {
		began, n := time.Now(), min(stockStep, length-off)
		if err := writeZeros(file, off, n); err != nil {
			return err
		}
		file.Uncache(off, n)
		if err := sleep.For(ctx, time.Since(began)); err != nil {
			return err
		}
	}
	return nil
}

// writeZeros durably fills a range of a file with zeros.
func writeZeros(file vfs.File, off, n int64) error {
	for end := off + n; off < end; off += int64(len(zeros)) {
		if err := file.WriteAt(zeros[:min(int64(len(zeros)), end-off)], off); err != nil {
			return err
		}
	}
	return file.Sync()
}
