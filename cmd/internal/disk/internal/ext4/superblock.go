// Package ext4 reads the superblock of an ext4 file system. Unlike e2fsprogs, it accepts features that it does not know.
package ext4

import (
	"encoding/binary"
	"errors"
	"io"
	"os"
)

// The layout is that of the kernel's Documentation/filesystems/ext4/super.rst.
const (
	superblockOffset = 1024
	superblockSize   = 1024

	atBlocksLow      = 0x04
	atLogBlockSize   = 0x18
	atBlocksPerGroup = 0x20
	atMagic          = 0x38
	atState          = 0x3a
	atIncompatible   = 0x60
	atReadOnly       = 0x64 // the features that an unaware kernel may only read
	atBlocksHigh     = 0x150
	atErrorCount     = 0x194

	magic           = 0xef53
	stateErrors     = 0x2
	feature64Bit    = 0x80
	featureBigalloc = 0x200
	minBlockSize    = 1024
)

// minGroupSize is the space, in bytes, that a new block group needs to be of use. mke2fs and resize2fs omit a last group
// that has no room for its own metadata.
const minGroupSize = 8 << 20

// A Superblock describes a file system.
type Superblock struct {
	HasErrors  bool   // the file system is marked for a repair
	ErrorCount uint32 // the errors that the kernel has found since the last repair
	Bigalloc   bool   // it allocates clusters of blocks

	Size, BlockSize, GroupSize uint64 // in bytes
}

// Read returns the superblock on a device, or the zero value if the device has no ext4.
func Read(device string) (Superblock, error) {
	f, err := os.Open(device)
	if err != nil {
		return Superblock{}, err
	}
	defer f.Close()

	raw, order := make([]byte, superblockSize), binary.LittleEndian
	if _, err := f.ReadAt(raw, superblockOffset); err != nil && !errors.Is(err, io.EOF) {
		return Superblock{}, err
	}
	if order.Uint16(raw[atMagic:]) != magic {
		return Superblock{}, nil
	}

	blockSize := uint64(minBlockSize) << order.Uint32(raw[atLogBlockSize:])
	blocks := uint64(order.Uint32(raw[atBlocksLow:]))
	if order.Uint32(raw[atIncompatible:])&feature64Bit != 0 {
		blocks |= uint64(order.Uint32(raw[atBlocksHigh:])) << 32
	}
	return Superblock{
		HasErrors:  order.Uint16(raw[atState:])&stateErrors != 0,
		ErrorCount: order.Uint32(raw[atErrorCount:]),
		Bigalloc:   order.Uint32(raw[atReadOnly:])&featureBigalloc != 0,
		Size:       blocks * blockSize,
		BlockSize:  blockSize,
		GroupSize:  uint64(order.Uint32(raw[atBlocksPerGroup:])) * blockSize,
	}, nil
}

// Fills reports whether the file system has no room to grow on a device with the given size in bytes.
func (s Superblock) Fills(deviceSize uint64) bool {
	needsNewGroup := s.GroupSize != 0 && s.Size%s.GroupSize == 0
	if needsNewGroup {
		return deviceSize < s.Size+minGroupSize
	}
	return deviceSize <= s.Size
}
