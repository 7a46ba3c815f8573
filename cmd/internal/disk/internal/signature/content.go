// Package signature tells what a volume holds: nothing, a LUKS header, a partition table or a file system.
package signature

import (
	"bytes"
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"slices"

	"golang.org/x/sync/errgroup"

	"github.com/localsnap/localsnap/chunkserver/nbd"
	"github.com/localsnap/localsnap/cmd/internal/disk/internal/blockdevice"
)

// Content is what a caller needs to know about a volume before it creates a device.
type Content struct {
	Size       int64
	Empty      bool // no block is allocated
	HeaderOnly bool // it starts with a LUKS header, and no block after that header is allocated
	LUKS       bool // it starts with a LUKS header
	SectorSize int
}

// Inspect reads an export's sector size and, if checkEmpty is set, its allocation. A LUKS header counts as
// luksHeader bytes.
func Inspect(ctx context.Context, gateway, export string, checkEmpty bool, luksHeader int64) (c Content, err error) {
	remote, err := nbd.Client{Address: gateway}.Open(ctx, export)
	if err != nil {
		return c, err
	}
	defer remote.Close(false) // true would tell the gateway that the disk is finished
	c.Size = remote.Info().Size
	hasData := false
	c.SectorSize, err = detectSectorSize(c.Size, func(off, n int64) ([]byte, error) {
		data, err := remote.Read(ctx, off, n)
		c.LUKS = c.LUKS || off == 0 && hasMagic(data, 0, luksMagic)
		hasData = hasData || !isZero(data)
		return data, err
	})
	switch {
	case err != nil || !checkEmpty:
	case c.LUKS:
		c.HeaderOnly, err = isEmpty(ctx, remote, luksHeader)
	case !hasData:
		c.Empty, err = isEmpty(ctx, remote, 0)
	}
	if err != nil {
		return c, fmt.Errorf("inspect %s: %w", export, err)
	}
	return c, nil
}

const (
	// statusRange is how many bytes one block status request covers.
	statusRange = 1 << 31
	// statusRequests limits the block status requests in flight.
	statusRequests = 64
)

var errAllocated = errors.New("a block is allocated")

// isEmpty reports whether an export has no allocated block at or after the offset from.
func isEmpty(ctx context.Context, remote *nbd.Remote, from int64) (bool, error) {
	size := remote.Info().Size
	requests, searching := errgroup.WithContext(ctx)
	requests.SetLimit(statusRequests)

	// Most volumes with data have some at their start, so the first request goes alone.
	err := checkHoles(ctx, remote, from, min(size, from+statusRange))
	for at := from + statusRange; err == nil && at < size; at += statusRange {
		requests.Go(func() error { return checkHoles(ctx, remote, at, min(size, at+statusRange)) })
		err = searching.Err()
	}

	err = cmp.Or(requests.Wait(), err)
	if errors.Is(err, errAllocated) {
		return false, nil
	}
	return err == nil, err
}

// checkHoles returns errAllocated unless a range has only holes.
func checkHoles(ctx context.Context, remote *nbd.Remote, at, end int64) error {
	for at < end {
		extents, err := remote.Extents(ctx, at, end-at, nbd.MaxExtents)
		if err != nil {
			return err
		}
		for _, e := range extents {
			if !e.Hole {
				return errAllocated
			}
			at += e.Length
		}
	}
	return nil
}

func isZero(data []byte) bool { return len(bytes.TrimLeft(data, "\x00")) == 0 }

// detectSectorSize returns the logical sector size for a volume of the given size.
//
// A file system made for 4096-byte sectors also mounts on 512-byte sectors, but not the other way
// around, and VM images assume 512. So the result is 512 unless the volume starts with a
// structure that counts in 4096-byte sectors: a partition table, or a FAT or NTFS boot sector.
// Version 0.2 gave all kernel disks 4096-byte sectors.
func detectSectorSize(size int64, read func(off, n int64) ([]byte, error)) (int, error) {
	head, err := read(0, 2*blockdevice.LargeSector)
	if err != nil || !hasMagic(head, 510, "\x55\xaa") {
		return blockdevice.SmallSector, err
	}
	if sector := bootSectorSize(head); sector != 0 {
		return sector, nil
	}
	var starts []int64 // of the MBR's partitions, in sectors
	fitsLarge := true
	for entry := range slices.Chunk(head[446:510], 16) {
		const protectiveGPT = 0xee
		kind, start, length := entry[4], int64(binary.LittleEndian.Uint32(entry[8:])), int64(binary.LittleEndian.Uint32(entry[12:]))
		switch {
		case kind == protectiveGPT: // the GPT header is in sector 1
			if !hasMagic(head, blockdevice.SmallSector, "EFI PART") && hasMagic(head, blockdevice.LargeSector, "EFI PART") {
				return blockdevice.LargeSector, nil
			}
			return blockdevice.SmallSector, nil
		case kind != 0 && length != 0:
			starts = append(starts, start)
			fitsLarge = fitsLarge && (start+length)*blockdevice.LargeSector <= size
		}
	}
	if len(starts) == 0 || !fitsLarge {
		return blockdevice.SmallSector, nil
	}
	// An MBR does not record its unit. Choose the one that puts more partitions on a signature.
	found := make(map[int64]int)
	for _, sector := range []int64{blockdevice.SmallSector, blockdevice.LargeSector} {
		for _, start := range starts {
			data, err := read(start*sector, min(signatureRange, size-start*sector))
			if err != nil {
				return 0, err
			}
			if slices.ContainsFunc(patterns, func(s pattern) bool { return hasMagic(data, s.offset, s.magic) }) {
				found[sector]++
			}
		}
	}
	// On a tie, rely on partitioning tools placing the first partition at 1 MiB.
	if found[blockdevice.LargeSector] > found[blockdevice.SmallSector] || found[blockdevice.LargeSector] == found[blockdevice.SmallSector] && slices.Min(starts) == 1<<20/blockdevice.LargeSector {
		return blockdevice.LargeSector, nil
	}
	return blockdevice.SmallSector, nil
}

// bootSectorSize returns the sector size for a FAT, exFAT or NTFS boot sector, or 0 if head is none.
func bootSectorSize(head []byte) int {
	var size int
	switch {
	case hasMagic(head, 3, "EXFAT   "):
		size = 1 << head[108]
	case hasMagic(head, 3, "NTFS    "), hasMagic(head, 54, "FAT1"), hasMagic(head, 82, "FAT32"):
		size = int(binary.LittleEndian.Uint16(head[11:]))
	default:
		return 0
	}
	if size != blockdevice.LargeSector {
		return blockdevice.SmallSector
	}
	return blockdevice.LargeSector
}

// A pattern identifies the start of a partition's content.
type pattern struct {
	offset int
	magic  string
	kind   string // blkid's name for it, if readType reports it
}

// signatureRange is the number of bytes that contain all signatures.
const signatureRange = 68 << 10

var patterns = []pattern{
	{0, "XFSB", "xfs"},
	{0, luksMagic, "crypto_LUKS"},
	{510, "\x55\xaa", ""}, // FAT, NTFS or an extended partition
	{512, "LABELONE", "LVM2_member"},
	{1080, "\x53\xef", "ext4"}, // or ext2 or ext3, which its driver mounts too
	{4086, "SWAPSPACE2", "swap"},
	{65600, "_BHRfS_M", "btrfs"},
}

func hasMagic(data []byte, offset int, magic string) bool {
	return offset < len(data) && bytes.HasPrefix(data[offset:], []byte(magic))
}

// luksMagic starts a LUKS header.
const luksMagic = "LUKS\xba\xbe"
