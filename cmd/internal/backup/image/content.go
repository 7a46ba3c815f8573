package image

import (
	"bytes"
	"encoding/binary"
	"math"
	"math/bits"
	"unicode/utf8"

	"golang.org/x/text/encoding/unicode"
	"golang.org/x/text/transform"
)

// A raw image has no header. Only its partition table or file system shows that it is a disk, and how long it must be.

// probeSize is the number of bytes from which an image's content is recognized. It includes the superblock of btrfs.
const probeSize = 68 << 10

// A probe is the start of an image, padded with zeros.
type probe [probeSize]byte

func (p *probe) le16(off int) uint64 { return uint64(binary.LittleEndian.Uint16(p[off:])) }
func (p *probe) le32(off int) uint64 { return uint64(binary.LittleEndian.Uint32(p[off:])) }
func (p *probe) le64(off int) uint64 { return binary.LittleEndian.Uint64(p[off:]) }
func (p *probe) be32(off int) uint64 { return uint64(binary.BigEndian.Uint32(p[off:])) }
func (p *probe) be64(off int) uint64 { return binary.BigEndian.Uint64(p[off:]) }

// product multiplies two sizes, and returns the largest number instead of an overflow.
func product(a, b uint64) uint64 {
	if high, low := bits.Mul64(a, b); high == 0 {
		return low
	}
	return math.MaxUint64
}

// A structure is a partition table, a file system, or another header that a disk can start with.
type structure struct {
	name   string
	offset int
	magic  string

	// size returns the bytes that the structure spans, or 0 if the magic is an accident. It is nil if the size is not read.
	size func(p *probe) uint64
}

const (
	isoOffset = 0x8001
	isoMagic  = "CD001"
)

var structures = []structure{
	{"partition table", 510, "\x55\xaa", mbrSize},
	{"partition table", 512, "EFI PART", gptSize(512)},
	{"partition table", 4096, "EFI PART", gptSize(4096)},

	{"ext file system", 1080, "\x53\xef", extSize},
	{"XFS file system", 0, "XFSB", func(p *probe) uint64 { return product(p.be32(4), p.be64(8)) }},
	{"btrfs file system", 0x10040, "_BHRfS_M", func(p *probe) uint64 { return p.le64(0x100d1) }}, // of this device
	{"F2FS file system", 1024, "\x10\x20\xf5\xf2", func(p *probe) uint64 { return product(p.le64(1060), 4096) }},
	{"NTFS file system", 3, "NTFS    ", func(p *probe) uint64 { return product(p.le16(11), p.le64(40)) }},
	{"exFAT file system", 3, "EXFAT   ", func(p *probe) uint64 { return product(p.le64(72), 1<<p[108]) }},
	{"FAT file system", 54, "FAT1", fatSize},
	{"FAT file system", 82, "FAT32", fatSize},
	{"HFS+ file system", 1024, "H+\x00\x04", func(p *probe) uint64 { return p.be32(1064) * p.be32(1068) }},
	{"APFS container", 32, "NXSB", func(p *probe) uint64 { return product(p.le32(36), p.le64(40)) }},
	{"ISO file system", isoOffset - 1, "\x01" + isoMagic, func(p *probe) uint64 { return p.le32(0x8050) * p.le16(0x8080) }},
	{"SquashFS file system", 0, "hsqs", func(p *probe) uint64 { return p.le64(40) }},
	{"EROFS file system", 1024, "\xe2\xe1\xf5\xe0", func(p *probe) uint64 { return product(p.le32(1060), 1<<p[1036]) }},
	{"LVM volume", 512, "LABELONE", func(p *probe) uint64 { return p.le64(576) }},
	{"swap area", 4086, "SWAPSPACE2", func(p *probe) uint64 { return (p.le32(1028) + 1) * 4096 }},

	{"LUKS volume", 0, "LUKS\xba\xbe", nil},
	{"BitLocker volume", 3, "-FVE-FS-", nil},
	{"ReFS file system", 3, "ReFS", nil},
	{"UDF file system", isoOffset, "BEA01", nil},
	{"UFS file system", 0x1055c, "\x19\x01\x54\x19", nil},
	{"ZFS pool", 0x4000, "\x01\x01\x00\x00\x00\x00\x00\x00\x00\x00\x00\x01", nil},
	{"RAID member", 4096, "\xfc\x4e\x2b\xa9", nil},
}

// mbrSize returns the end of the last partition, for sectors of 512 bytes.
func mbrSize(p *probe) (size uint64) {
	const bootable, protective = 0x80, 0xee
	for entry := 446; entry < 510; entry += 16 {
		status, kind, first, count := p[entry], p[entry+4], p.le32(entry+8), p.le32(entry+12)
		if status != 0 && status != bootable { // boot code, not a table
			return 0
		}
		if kind != 0 && kind != protective && count > 0 { // the entry that protects a GPT may exceed the disk
			size = max(size, (first+count)*sectorSize)
		}
	}
	return size
}

// gptSize returns the function that finds the end of a GPT's second copy, which follows the partitions.
func gptSize(sector int) func(*probe) uint64 {
	return func(p *probe) uint64 {
		secondCopy, lastUsable := p.le64(sector+32), p.le64(sector+48)
		return product(max(secondCopy, lastUsable)+1, uint64(sector))
	}
}

func extSize(p *probe) uint64 {
	const super, feature64Bit = 1024, 0x80
	blocks, blockShift, revision := p.le32(super+4), p.le32(super+24), p.le32(super+76)
	if blockShift > 6 || revision > 1 {
		return 0
	}
	if p.le32(super+96)&feature64Bit != 0 {
		blocks |= p.le32(super+336) << 32
	}
	return product(blocks, 1024<<blockShift)
}

func fatSize(p *probe) uint64 {
	sectors := p.le16(19)
	if sectors == 0 {
		sectors = p.le32(32)
	}
	return sectors * p.le16(11)
}

// A layout is the structure that reaches furthest into a raw image.
type layout struct {
	name string // empty if no structure was recognized
	size uint64 // in bytes; 0 if it is unknown
}

// layoutOf recognizes the structures at the start of a raw image.
func layoutOf(start []byte) (found layout) {
	p := new(probe)
	copy(p[:], start)
	for _, s := range structures {
		if !hasMagic(start, s.offset, s.magic) {
			continue
		}
		if s.size == nil && found.name == "" {
			found.name = s.name
		}
		if s.size != nil && s.size(p) > found.size {
			found = layout{s.name, s.size(p)}
		}
	}
	return found
}

func hasMagic(start []byte, offset int, magic string) bool {
	return bytes.HasPrefix(start[min(offset, len(start)):], []byte(magic))
}

// isText reports whether the start of a file is text. It allows for a few characters of another encoding than Unicode.
func isText(start []byte) bool {
	if len(start) > 1 && bytes.Count(start, start[:1]) == len(start) { // a disk that was filled with a pattern
		return false
	}
	text, _, err := transform.Bytes(unicode.BOMOverride(transform.Nop), start)
	if err != nil {
		return false
	}

	invalid := 0
	for _, r := range string(text) {
		const escape = 0x1b
		isSpace := '\t' <= r && r <= '\r'
		if r < ' ' && !isSpace && r != escape {
			return false
		}
		if r == utf8.RuneError {
			invalid++
		}
	}
	return invalid <= len(text)/4
}
