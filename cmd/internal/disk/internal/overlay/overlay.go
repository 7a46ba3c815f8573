// Package overlay keeps the changes of a disk in local files, on top of a base that never changes.
//
// The files have no name and are never flushed, so the changes end with the process. An index in memory says where each
// block is (index.go), and has a checksum of each block in the files. So a bad drive causes an error, and no wrong byte.
//
// # Invariants
//
//   - After a change or a checksum has failed, all calls fail. The content is unknown then.
//   - A block that was changed never reads from the base again.
//   - No lock is held while the base is read, so a base that waits delays no other request.
package overlay

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"

	"github.com/zeebo/xxh3"

	"github.com/localsnap/localsnap/chunkserver/buffer"
)

// BlockSize is the unit of the index and of the checksums. The size of the base must be a multiple of it.
const BlockSize = 4096

var errSealed = errors.New("the disk was changed after its save had begun")

// A Base is the content below an overlay.
type Base interface {
	ReadAt(ctx context.Context, p []byte, off int64) error
}

// An Overlay is a writable view of a base. It is safe for concurrent use, and takes ranges of any alignment.
type Overlay struct {
	base Base
	// seed keys the checksums. CRC32C would miss a lost write of a block that contains its own CRC32C, as ext4's superblock does.
	seed uint64

	life context.Context
	fail context.CancelCauseFunc

	mu     sync.RWMutex
	index  index
	files  files
	sealed bool
}

// New returns an overlay without changes. All its calls fail once ctx has ended.
func New(ctx context.Context, base Base, drive Drive) (*Overlay, error) {
	files, err := newFiles(drive)
	if err != nil {
		return nil, err
	}

	o := &Overlay{base: base, seed: rand.Uint64(), index: index{}, files: files}
	o.life, o.fail = context.WithCancelCause(ctx)
	return o, nil
}

// Life ends when the overlay has failed or is closed. Its cause says why.
func (o *Overlay) Life() context.Context { return o.life }

// Close discards the changes.
func (o *Overlay) Close() {
	o.fail(nil)

	o.mu.Lock()
	defer o.mu.Unlock()
	o.files.close()
}

// Seal declares the content final. A later change makes the overlay fail.
func (o *Overlay) Seal() {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.sealed = true
}

// SpanAt returns the state of the byte at off, and the offset up to which the state stays the same, at most limit.
func (o *Overlay) SpanAt(off, limit int64) (state State, end int64) {
	o.mu.RLock()
	defer o.mu.RUnlock()

	state, end = o.index.spanAt(alignDown(off), alignUp(limit))
	return state, min(end, limit)
}

// ReadAt fills p with the bytes at off.
func (o *Overlay) ReadAt(ctx context.Context, p []byte, off int64) error {
	start, end := alignDown(off), alignUp(off+int64(len(p)))
	if end-start == int64(len(p)) {
		return o.readBlocks(ctx, p, off)
	}

	blocks := buffer.Take(int(end - start))
	defer buffer.Give(blocks)
	if err := o.readBlocks(ctx, blocks, start); err != nil {
		return err
	}
	copy(p, blocks[off-start:])
	return nil
}

func (o *Overlay) readBlocks(ctx context.Context, p []byte, off int64) error {
	o.mu.RLock()
	unchanged, err := o.readChangesLocked(p, off)
	o.mu.RUnlock()
	if err != nil {
		return err
	}

	for _, s := range unchanged {
		if err := o.base.ReadAt(ctx, p[s.start-off:s.end-off], s.start); err != nil {
			return err
		}
	}
	return nil
}

// readChangesLocked fills in the changed blocks of p, and returns the ranges of the others.
func (o *Overlay) readChangesLocked(p []byte, off int64) (unchanged []span, err error) {
	for s, state := range o.index.spans(off, off+int64(len(p))) {
		part := p[s.start-off : s.end-off]
		switch state {
		case Unchanged:
			unchanged = append(unchanged, s)
		case Zeroed:
			clear(part)
		case Written:
			if err := o.loadLocked(part, s.start); err != nil {
				o.fail(err)
			}
		}
	}
	return unchanged, context.Cause(o.life)
}

// loadLocked reads written blocks, and verifies them.
func (o *Overlay) loadLocked(p []byte, off int64) error {
	if err := o.files.readAt(p, off); err != nil {
		return err
	}

	for block := range slices.Chunk(p, BlockSize) {
		if xxh3.HashSeed(block, o.seed) != o.index.checksum(off) {
			return &DriveError{fmt.Errorf("the block at offset %d has a wrong checksum", off)}
		}
		off += BlockSize
	}
	return nil
}

// WriteAt stores p at off.
func (o *Overlay) WriteAt(p []byte, off int64) error {
	head, middle, tail := cutAtBlocks(off, off+int64(len(p)))
	part := func(s span) []byte { return p[s.start-off : s.end-off] }

	o.patch(part(head), head.start)
	o.change(func() error { return o.storeLocked(part(middle), middle.start) })
	o.patch(part(tail), tail.start)
	return context.Cause(o.life)
}

// Zero makes n bytes at off read as zeros, and frees their space on the drive.
func (o *Overlay) Zero(off, n int64) error {
	head, middle, tail := cutAtBlocks(off, off+n)

	o.patch(make([]byte, head.length()), head.start)
	o.change(func() error {
		for s, state := range o.index.spans(middle.start, middle.end) {
			if state == Written {
				o.index.forget(s)
				o.files.punch(s)
			}
		}
		o.index.setZeroed(middle)
		return nil
	})
	o.patch(make([]byte, tail.length()), tail.start)
	return context.Cause(o.life)
}

// patch changes a part of one block. An error makes the overlay fail.
func (o *Overlay) patch(p []byte, off int64) {
	if len(p) == 0 {
		return
	}

	block, start := buffer.Take(BlockSize), alignDown(off)
	defer buffer.Give(block)
	if err := o.readBlocks(o.life, block, start); err != nil {
		o.fail(fmt.Errorf("a write at offset %d has failed, because the rest of its block is unreadable: %w", off, err))
		return
	}

	o.change(func() error {
		// Another request may have changed the rest of the block since the read above.
		if _, err := o.readChangesLocked(block, start); err != nil {
			return err
		}
		copy(block[off-start:], p)
		return o.storeLocked(block, start)
	})
}

// change calls apply with the lock held. An error makes the overlay fail.
func (o *Overlay) change(apply func() error) {
	o.mu.Lock()
	defer o.mu.Unlock()

	if o.sealed {
		o.fail(errSealed)
	}
	if o.life.Err() != nil {
		return
	}
	if err := apply(); err != nil {
		o.fail(err)
	}
}

func (o *Overlay) storeLocked(p []byte, off int64) error {
	if err := o.files.writeAt(p, off); err != nil {
		return err
	}

	for block := range slices.Chunk(p, BlockSize) {
		o.index.setWritten(off, xxh3.HashSeed(block, o.seed))
		off += BlockSize
	}
	return nil
}
