package transfer

import (
	"bytes"
	"context"
	"maps"
	"slices"
	"sync"

	"github.com/localsnap/localsnap/chunkserver/buffer"
	"github.com/localsnap/localsnap/chunkserver/nbd"
	"github.com/localsnap/localsnap/cmd/internal/backup"
)

const (
	leftoverBlock = 4 << 10
	// leftoverRegion is the number of bytes that one bitmap covers. It is also the range of one query.
	leftoverRegion = 128 << 20
)

// leftovers are the blocks that an earlier run of an import has written, and this run has not. The input may have
// changed in between, so none of them is trusted. The import skips a write only if the volume has the same bytes, and
// in the end zeroes the blocks that it has not written.
type leftovers struct {
	disk *Disk

	mu      sync.Mutex
	regions map[int64]*[leftoverRegion / leftoverBlock / 64]uint64 // by offset; one bit for each block
}

// findLeftovers lists the blocks of a disk that hold data.
func findLeftovers(ctx context.Context, d *Disk, size int64) (*leftovers, error) {
	l := &leftovers{disk: d, regions: make(map[int64]*[leftoverRegion / leftoverBlock / 64]uint64)}
	for start := int64(0); start < size; start += leftoverRegion {
		ranges, err := d.Allocated(ctx, start, min(leftoverRegion, size-start))
		if err != nil {
			return nil, err
		}
		if len(ranges) > 0 {
			l.regions[start] = new([leftoverRegion / leftoverBlock / 64]uint64)
		}
		for _, r := range ranges {
			for off := r.Offset; off < r.Offset+r.Length; off += leftoverBlock {
				word, bit := l.locate(off)
				*word |= bit
			}
		}
	}
	return l, nil
}

// locate returns the bit of the block at off. word is nil if its region has no leftovers.
func (l *leftovers) locate(off int64) (word *uint64, bit uint64) {
	block := off % leftoverRegion / leftoverBlock
	if region := l.regions[off-off%leftoverRegion]; region != nil {
		word = &region[block/64]
	}
	return word, 1 << (block % 64)
}

// take removes the block at off, and reports whether it was a leftover.
func (l *leftovers) take(off int64) bool {
	word, bit := l.locate(off)
	if word == nil || *word&bit == 0 {
		return false
	}
	*word &^= bit
	return true
}

// supply prepares a write, and reports whether the volume has its bytes already.
func (l *leftovers) supply(ctx context.Context, p []byte, off int64) (present bool, err error) {
	if some, err := l.claim(ctx, off, off+int64(len(p))); err != nil || !some {
		return false, err
	}
	old := buffer.Take(len(p))
	defer buffer.Give(old)
	if err := l.disk.ReadAt(ctx, old, off); err != nil {
		return false, err
	}
	return bytes.Equal(old, p), nil
}

// claim removes the blocks that a write touches, and reports whether any was a leftover. It zeroes those that the
// write covers only in part, before another write can fill their rest.
func (l *leftovers) claim(ctx context.Context, off, end int64) (some bool, err error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for at := off - off%leftoverBlock; at < end; at += leftoverBlock {
		if !l.take(at) {
			continue
		}
		some = true
		if at < off || at+leftoverBlock > end {
			if err := l.zero(ctx, backup.Range{Offset: at, Length: leftoverBlock}); err != nil {
				return false, err
			}
		}
	}
	return some, nil
}

// clear zeroes the remaining leftovers. No write may be in flight.
func (l *leftovers) clear(ctx context.Context) error {
	for _, start := range slices.Sorted(maps.Keys(l.regions)) {
		var ranges []backup.Range
		for off := start; off < start+leftoverRegion; off += leftoverBlock {
			if l.take(off) {
				ranges = join(ranges, off, leftoverBlock)
			}
		}
		for _, r := range ranges {
			if err := l.zero(ctx, r); err != nil {
				return err
			}
		}
	}
	return nil
}

func (l *leftovers) zero(ctx context.Context, r backup.Range) error {
	return l.disk.device.do(ctx, func(remote *nbd.Remote) error { return remote.Zero(ctx, r.Offset, r.Length, true) })
}
