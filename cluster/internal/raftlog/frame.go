package raftlog

import (
	"bytes"
	"encoding/binary"
	"hash/crc32"
	"time"

	"github.com/hashicorp/raft"
)

// The journal has two halves with the same content. A half begins with a label, which never changes, and continues
// with frames. A frame has the entries of one append. Each label and frame begins at a block, and is padded with zeros:
//
//	label: labelText | u64 first generation | u32 CRC-32C of the preceding bytes
//	frame: u32 CRC-32C of the rest | u32 length of the entries | u64 generation | u64 first index | entries
//	entry: u64 term | u8 type | i64 nanoseconds since 1970, or 0 | u32 length | data | u32 length | extensions
//
// All numbers are big-endian.
const (
	blockSize   = 4 << 10
	halfSize    = 2 << 20
	journalSize = 2 * halfSize

	labelText      = "localsnap raft journal 1\n"
	frameHeaderLen = 24
	entryHeaderLen = 17 // the fields before the first length
	lengthLen      = 4

	// maxFrameLen limits the journal to appends whose time is mostly that of their flushes.
	maxFrameLen = 128 << 10
)

// halves has the offsets of the two halves.
var halves = [2]int{0, halfSize}

var be = binary.BigEndian

func encodeLabel(firstGeneration uint64) []byte {
	label := be.AppendUint64([]byte(labelText), firstGeneration)
	return be.AppendUint32(label, crc32.Checksum(label, castagnoli))
}

// decodeLabel reports false unless a block has an intact label.
func decodeLabel(block []byte) (firstGeneration uint64, ok bool) {
	firstGeneration = be.Uint64(block[len(labelText):])
	return firstGeneration, bytes.HasPrefix(block, encodeLabel(firstGeneration))
}

// A frame is one append to the journal.
type frame struct {
	generation uint64
	entries    []*raft.Log // consecutive, and at least one
}

func (f frame) first() uint64 { return f.entries[0].Index }

// frameLen returns the length of a frame with its padding.
func frameLen(entries []*raft.Log) int {
	length := frameHeaderLen
	for _, e := range entries {
		length += entryHeaderLen + lengthLen + len(e.Data) + lengthLen + len(e.Extensions)
	}
	return (length + blockSize - 1) / blockSize * blockSize
}

// encode returns the frame with its padding. It overwrites buffer, which must have room for that.
func (f frame) encode(buffer []byte) []byte {
	padded := buffer[:frameLen(f.entries)]
	clear(padded)

	b := padded[:8] // the checksum and the length come last
	b = be.AppendUint64(b, f.generation)
	b = be.AppendUint64(b, f.first())
	for _, e := range f.entries {
		b = appendEntry(b, e)
	}

	be.PutUint32(b[4:], uint32(len(b)-frameHeaderLen))
	be.PutUint32(b, crc32.Checksum(b[4:], castagnoli))
	return padded
}

func appendEntry(b []byte, e *raft.Log) []byte {
	var nanoseconds int64
	if !e.AppendedAt.IsZero() {
		nanoseconds = e.AppendedAt.UnixNano()
	}

	b = be.AppendUint64(b, e.Term)
	b = append(b, byte(e.Type))
	b = be.AppendUint64(b, uint64(nanoseconds))
	for _, field := range [][]byte{e.Data, e.Extensions} {
		b = be.AppendUint32(b, uint32(len(field)))
		b = append(b, field...)
	}
	return b
}

// decodeFrame reports false unless b, which has at least one block, begins with an intact frame.
func decodeFrame(b []byte) (f frame, ok bool) {
	end := frameHeaderLen + uint64(be.Uint32(b[4:]))
	plausible := end > frameHeaderLen && end <= uint64(min(len(b), maxFrameLen))
	if !plausible || be.Uint32(b) != crc32.Checksum(b[4:end], castagnoli) {
		return frame{}, false
	}

	f.generation = be.Uint64(b[8:])
	rest := b[frameHeaderLen:end]
	for index := be.Uint64(b[16:]); len(rest) > 0; index++ {
		e := &raft.Log{Index: index}
		if rest, ok = cutEntry(rest, e); !ok {
			return frame{}, false
		}
		f.entries = append(f.entries, e)
	}
	return f, true
}

// cutEntry decodes the entry at the start of b into e, and returns the bytes after it.
func cutEntry(b []byte, e *raft.Log) (rest []byte, ok bool) {
	if len(b) < entryHeaderLen {
		return nil, false
	}
	e.Term = be.Uint64(b)
	e.Type = raft.LogType(b[8])
	if nanoseconds := int64(be.Uint64(b[9:])); nanoseconds != 0 {
		e.AppendedAt = time.Unix(0, nanoseconds)
	}

	rest = b[entryHeaderLen:]
	for _, field := range []*[]byte{&e.Data, &e.Extensions} {
		if len(rest) < lengthLen || uint64(be.Uint32(rest)) > uint64(len(rest)-lengthLen) {
			return nil, false
		}
		end := lengthLen + int(be.Uint32(rest))
		*field = append([]byte(nil), rest[lengthLen:end]...)
		rest = rest[end:]
	}
	return rest, true
}
