package image

import (
	"bytes"
	"errors"
	"io"
	"slices"
	"testing"
	"testing/iotest"

	"github.com/klauspost/compress/zstd"
)

const zstdBlockSize = 128 << 10

// sparseFrames returns a zstd stream with each kind of frame and block. Its content has four blocks of zeros.
func sparseFrames(t testing.TB) []byte {
	const skippable = "\x50\x2a\x4d\x18\x04\x00\x00\x00" + "\x02\x00\x10\x00" // its content looks like a block of zeros
	hole, ones := zeros[:zstdBlockSize], bytes.Repeat([]byte{1}, zstdBlockSize)
	text := bytes.Repeat([]byte("abcdefgh"), zstdBlockSize/8)

	var stream []byte
	for _, hasChecksum := range []bool{true, false} {
		encoder, err := zstd.NewWriter(nil, zstd.WithEncoderCRC(hasChecksum))
		if err != nil {
			t.Fatal(err)
		}
		stream = encoder.EncodeAll([]byte("raw"), stream)
		stream = encoder.EncodeAll(hole, append(stream, skippable...))
		stream = encoder.EncodeAll(slices.Concat(hole, ones, text), stream)
	}
	return stream
}

// decodeZstd returns the start of a stream's content.
func decodeZstd(packed io.Reader) ([]byte, error) {
	r, err := zstd.NewReader(packed, zstd.WithDecoderConcurrency(1), zstd.WithDecoderMaxMemory(16<<20))
	if err != nil {
		return nil, err
	}
	return io.ReadAll(io.LimitReader(r, 16<<20))
}

func TestBlocksOfZerosAreExpanded(t *testing.T) {
	t.Parallel()
	stream := sparseFrames(t)
	expanded, err := io.ReadAll(newZeroExpander(iotest.OneByteReader(bytes.NewReader(stream))))
	check(t, err)
	if want := len(stream) + 4*(zstdBlockSize-1); len(expanded) != want {
		t.Errorf("%d bytes have become %d, want %d", len(stream), len(expanded), want)
	}
}

func TestExpanderReportsFailedReads(t *testing.T) {
	t.Parallel()
	stream, failure := sparseFrames(t), errors.New("bad sector")
	for n := range len(stream) + 1 {
		_, err := io.Copy(io.Discard, newZeroExpander(io.MultiReader(bytes.NewReader(stream[:n]), iotest.ErrReader(failure))))
		if err != failure {
			t.Errorf("after %d bytes: %v", n, err)
		}
	}
}

// The decoder accepts the same streams with the expander as without it, and returns the same content.
func FuzzZeroExpander(f *testing.F) {
	stream := sparseFrames(f)
	for i := range stream {
		flipped := slices.Clone(stream)
		flipped[i] ^= 2
		f.Add(flipped)
		f.Add(stream[:i+1])
	}

	f.Fuzz(func(t *testing.T, stream []byte) {
		want, wantErr := decodeZstd(bytes.NewReader(stream))
		got, err := decodeZstd(newZeroExpander(bytes.NewReader(stream)))
		if (err == nil) != (wantErr == nil) || err == nil && !bytes.Equal(got, want) {
			t.Errorf("got %d bytes and %v, want %d and %v", len(got), err, len(want), wantErr)
		}
	})
}
