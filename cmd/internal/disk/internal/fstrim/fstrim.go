// Package fstrim discards the free space of a file system with the ioctl FITRIM. The kernel decides which blocks are
// free, so a wrong range can leave a deleted file's content behind, but cannot destroy a file.
package fstrim

import (
	"context"
	"fmt"
	"iter"
	"math"
	"os"
	"unsafe"

	"golang.org/x/sync/errgroup"
	"golang.org/x/sys/unix"

	"github.com/localsnap/localsnap/cmd/internal/disk/internal/ext4"
	"github.com/localsnap/localsnap/cmd/internal/disk/internal/fsmount"
)

const (
	// fiTrim is an ioctl of linux/fs.h, _IOWR('X', 121, struct fstrim_range).
	fiTrim = 0xc0185879

	// bitmapReaders is the number of block groups whose bitmaps are read at once.
	bitmapReaders = 32
)

// A Range is the bytes of a device from Start up to End.
type Range struct{ Start, End int64 }

// All discards all free space of the file system that root belongs to.
func All(root int) error { return trim(root, Range{End: math.MaxInt64}, 0) }

// trim discards the free extents in a range that have at least minLength bytes.
func trim(root int, r Range, minLength int64) error {
	request := [3]int64{r.Start, r.End - r.Start, minLength}
	if _, _, errno := unix.Syscall(unix.SYS_IOCTL, uintptr(root), fiTrim, uintptr(unsafe.Pointer(&request))); errno != 0 {
		return os.NewSyscallError("FITRIM", errno)
	}
	return nil
}

// Ext4 discards the free space of an unmounted ext4 within some sorted ranges. It calls progress after each step.
//
// It uses a new read-only mount. The mount of a job would skip the free blocks that it has set aside for growing files,
// and the groups that it remembers as trimmed. ranges is called after that mount, while the device is idle.
func Ext4(ctx context.Context, device string, progress func(), ranges func() []Range) error {
	super, err := ext4.Read(device)
	if err != nil {
		return err
	}
	root, err := fsmount.OpenUnmounted("ext4", device)
	if err != nil {
		return fmt.Errorf("mount %s read-only: %w", device, err)
	}
	defer root.Close()

	t := ext4Trimmer{root: int(root.Fd()), super: super, progress: progress}
	parts := t.cutAtGroups(ranges())
	if err := t.loadBitmaps(ctx, parts); err != nil {
		return err
	}
	return t.trimParts(ctx, parts)
}

type ext4Trimmer struct {
	root     int
	super    ext4.Superblock
	progress func()
}

// cutAtGroups returns the parts of the ranges that lie in the file system, in whole blocks, and each within one block group.
func (t ext4Trimmer) cutAtGroups(ranges []Range) iter.Seq[Range] {
	size, block, group := int64(t.super.Size), int64(t.super.BlockSize), int64(t.super.GroupSize)

	return func(yield func(Range) bool) {
		for _, r := range ranges {
			end := (min(r.End, size) + block - 1) / block * block
			for at := r.Start / block * block; at < end; {
				part := Range{at, min(end, (at/group+1)*group)}
				if !yield(part) {
					return
				}
				at = part.End
			}
		}
	}
}

// loadBitmaps reads the bitmaps of the parts' groups concurrently. Each would otherwise take a round trip of its own.
func (t ext4Trimmer) loadBitmaps(ctx context.Context, parts iter.Seq[Range]) error {
	readers, reading := errgroup.WithContext(ctx)
	readers.SetLimit(bitmapReaders)

	previous := int64(-1)
	for part := range parts {
		group := part.Start / int64(t.super.GroupSize)
		if group != previous && reading.Err() == nil {
			readers.Go(func() error { return t.trimNothing(part.Start) })
		}
		previous = group
	}
	return readers.Wait()
}

func (t ext4Trimmer) trimParts(ctx context.Context, parts iter.Seq[Range]) error {
	for part := range parts {
		if ctx.Err() != nil {
			return context.Cause(ctx)
		}

		// Older kernels mark a whole group as trimmed after a trim of any part. They then skip that group, unless the
		// previous trim had a larger minimum length.
		if err := t.trimNothing(part.Start); err != nil {
			return err
		}
		if err := trim(t.root, part, 0); err != nil {
			return err
		}
	}
	return nil
}

// trimNothing trims one block with a minimum length that it cannot have. That loads the bitmap of the block's group.
func (t ext4Trimmer) trimNothing(at int64) error {
	defer t.progress()
	return trim(t.root, Range{at, at + int64(t.super.BlockSize)}, int64(t.super.GroupSize))
}
