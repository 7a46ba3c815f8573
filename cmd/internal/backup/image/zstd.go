package image

import (
	"bufio"
	"bytes"
	"context"
	"io"

	"github.com/klauspost/compress/zstd"
)

func unzstd(_ context.Context, name string, packed io.Reader, _ func(string)) (io.Reader, string, error) {
	// Without concurrency, the decoder starts no goroutine and needs no Close.
	r, err := zstd.NewReader(newZeroExpander(packed), zstd.WithDecoderConcurrency(1), zstd.WithDecoderMaxMemory(maxWindow))
	return r, uncompressedName(name), err
}

// The layout of a zstd frame is that of RFC 8878, section 3.1.1. A block starts with a little-endian header:
//
//	bit 0       the block is the last of its frame
//	bits 1-2    its type
//	bits 3-23   its size; an RLE block stores one byte, which is repeated that often
const (
	blockHeaderSize = 3
	lastBlockBit    = 1
	blockTypeBits   = 3 << 1
	rleBlockType    = 1 << 1 // that of a raw block is 0
	blockSizeShift  = 3
	checksumSize    = 4
)

// A zeroExpander reads a zstd stream, and replaces each RLE block of zeros with the equivalent raw block. Most of a
// sparse image consists of such blocks. The decoder fills them one byte at a time, and copies raw blocks many times faster.
//
// It validates nothing. Whatever it cannot parse reaches the decoder unchanged.
type zeroExpander struct {
	packed *bufio.Reader
	part   io.Reader // the unread rest of the current frame header or block; nil if none has begun

	inFrame     bool // the next part is a block
	hasChecksum bool // the frame ends with one
}

func newZeroExpander(packed io.Reader) *zeroExpander {
	return &zeroExpander{packed: bufio.NewReader(packed)}
}

func (z *zeroExpander) Read(p []byte) (n int, err error) {
	if z.part == nil {
		head, err := z.packed.Peek(zstd.HeaderMaxSize)
		if reachedEnd := err == io.EOF && len(head) > 0; err != nil && !reachedEnd {
			return 0, err
		}
		if z.inFrame {
			z.part = z.block(head)
		} else {
			z.part = z.frameHeader(head)
		}
	}

	if n, err = z.part.Read(p); err == io.EOF {
		z.part, err = nil, nil
	}
	return n, err
}

// frameHeader returns the frame header or the skippable frame that starts with head.
func (z *zeroExpander) frameHeader(head []byte) io.Reader {
	var header zstd.Header
	if header.Decode(head) != nil {
		return z.packed
	}

	z.inFrame, z.hasChecksum = !header.Skippable, header.HasCheckSum
	return io.LimitReader(z.packed, int64(header.HeaderSize)+int64(header.SkippableSize))
}

// block returns the block that starts with head, or its replacement. A frame's checksum counts as part of its last block.
func (z *zeroExpander) block(head []byte) io.Reader {
	if len(head) <= blockHeaderSize {
		return z.packed
	}
	header := int64(head[0]) | int64(head[1])<<8 | int64(head[2])<<16
	size := header >> blockSizeShift

	var trailer int64
	z.inFrame = header&lastBlockBit == 0
	if !z.inFrame && z.hasChecksum {
		trailer = checksumSize
	}

	switch {
	case header&blockTypeBits != rleBlockType:
		return io.LimitReader(z.packed, blockHeaderSize+size+trailer)
	case head[blockHeaderSize] != 0:
		return io.LimitReader(z.packed, blockHeaderSize+1+trailer)
	}
	rawHeader := []byte{head[0] &^ blockTypeBits, head[1], head[2]}
	z.packed.Discard(blockHeaderSize + 1) // cannot fail, because Peek has buffered these bytes
	return io.MultiReader(bytes.NewReader(rawHeader), bytes.NewReader(zeros[:size]), io.LimitReader(z.packed, trailer))
}
