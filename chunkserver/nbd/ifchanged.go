package nbd

import (
	"context"
	"crypto/sha256"
	"fmt"
	"io"

	"github.com/klauspost/compress/s2"

	"github.com/localsnap/localsnap/chunkserver/buffer"
)

// ReadIfChanged is Read for a caller that may have a copy of the range. have is the SHA-256 of that copy, or nil.
// n is at most 1 MiB.
//
// If same is set, the range has that hash, and data is nil. Otherwise data has n bytes, in a buffer that the caller may
// release with buffer.Give. They can still equal the copy: the server does not compare zeros, and compares nothing while
// it is short of memory or without [Client.ConditionalReads].
func (r *Remote) ReadIfChanged(ctx context.Context, off, n int64, have *[sha256.Size]byte) (data []byte, same bool, err error) {
	if n <= 0 || n > maxConditionalRead {
		return nil, false, fmt.Errorf("%w: conditional read of %d bytes", ErrInvalid, n)
	}
	if !r.conditional {
		data, err = r.Read(ctx, off, n)
		return data, false, err
	}

	var hash [sha256.Size]byte
	if have != nil {
		hash = *have
	}
	c := &call{offset: uint64(off), data: buffer.Take(int(n)), conditional: true, hasCopy: have != nil}
	if err := r.roundTrip(ctx, c, cmdConditionalRead, n, hash[:]); err != nil {
		return nil, false, err
	}

	switch c.form {
	case chunkSame:
		buffer.Give(c.data)
		return nil, true, nil
	case chunkCompressed:
		defer buffer.Give(c.data)
		if data, err = decompress(c.data[:c.compressed], int(n)); err != nil {
			return nil, false, fmt.Errorf("the server sent invalid compressed data for offset %d: %w", off, err)
		}
		return data, false, nil
	}
	return c.data, false, nil
}

// conditionalChunk reads a chunkSame or a chunkCompressed into c. Either accounts for the whole range, so the call fails
// if the server sends further data.
func (r *Remote) conditionalChunk(c *call, kind uint16, length uint32) error {
	valid := c.conditional && uint64(length) < uint64(len(c.data))
	if kind == chunkSame {
		valid = c.hasCopy && length == 0
	}
	if !valid {
		return fmt.Errorf("invalid reply chunk: type %d, %d bytes", kind, length)
	}

	c.form, c.compressed = kind, int(length)
	c.got += len(c.data)
	_, err := io.ReadFull(r.in, c.data[:length])
	return err
}

// decompress returns the n bytes of a Snappy block, in memory from package buffer.
func decompress(block []byte, n int) ([]byte, error) {
	declared, err := s2.DecodedLen(block)
	if err != nil {
		return nil, err
	}
	if declared != n {
		return nil, fmt.Errorf("%d bytes instead of %d", declared, n)
	}
	return s2.Decode(buffer.Take(n), block)
}
