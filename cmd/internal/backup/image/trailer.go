package image

import (
	"bufio"
	"bytes"
	"compress/bzip2"
	"context"
	"errors"
	"fmt"
	"io"
	"strings"

	"github.com/klauspost/compress/gzip"
)

// A gzip or bzip2 file consists of streams, each with its own checksum. Some files have a trailer after the last one,
// such as the signature of OpenWrt's images, or the padding of a tape block.

// maxTrailer is the size of the longest trailer that is ignored, in bytes.
const maxTrailer = 64 << 10

// streamMagics start a compressed stream.
var streamMagics = []string{gzipMagic, bzip2BlockMagic, xzMagic, zstdMagic}

// endStreams checks the bytes after the last complete stream. It returns io.EOF if they hold no part of the image.
// Magic is the start of the file's streams.
func endStreams(rest io.Reader, magic string, note func(string)) error {
	trailer, err := io.ReadAll(io.LimitReader(rest, maxTrailer+1))
	switch {
	case err != nil:
		return err
	case len(trailer) == 0:
		return io.EOF
	case strings.HasPrefix(magic, string(trailer)): // the file was cut in the next stream's first bytes
		return io.ErrUnexpectedEOF
	case len(trailer) > maxTrailer:
		return fmt.Errorf("over %d KiB of other data follow the compressed data: download the file again, or decompress it yourself", maxTrailer>>10)
	}

	for _, start := range streamMagics {
		if bytes.Contains(trailer, []byte(start)) {
			return errors.New("other data lies between two compressed streams: download the file again")
		}
	}
	note(fmt.Sprintf("ignored %d bytes after the compressed data, such as padding or a signature", len(trailer)))
	return io.EOF
}

func gunzip(_ context.Context, name string, packed io.Reader, note func(string)) (io.Reader, string, error) {
	g := &gzipStreams{packed: bufio.NewReader(packed), note: note}
	return g, uncompressedName(name), g.next()
}

// gzipStreams decompresses the streams of a gzip file. The caller must not read after an error.
type gzipStreams struct {
	packed *bufio.Reader // an io.ByteReader, so that the decoder stops at the end of its stream
	stream gzip.Reader
	note   func(string)
}

// next starts the next stream, or returns io.EOF after the last.
func (g *gzipStreams) next() error {
	start, err := g.packed.Peek(2)
	if err != nil && err != io.EOF {
		return err
	}
	if string(start) != gzipMagic[:2] {
		return endStreams(g.packed, gzipMagic, g.note)
	}

	err = g.stream.Reset(g.packed)
	g.stream.Multistream(false)
	if err == io.EOF {
		return io.ErrUnexpectedEOF
	}
	return err
}

func (g *gzipStreams) Read(p []byte) (int, error) {
	for {
		n, err := g.stream.Read(p)
		if err == io.EOF {
			err = g.next()
		}
		if n > 0 || err != nil || len(p) == 0 {
			return n, err
		}
	}
}

func bunzip2(_ context.Context, name string, packed io.Reader, note func(string)) (io.Reader, string, error) {
	input := &bzip2Input{Reader: bufio.NewReader(packed)}
	return &bzip2Streams{input, bzip2.NewReader(input), note}, uncompressedName(name), nil
}

// errNoNextStream is the decoder's error if a complete stream is followed by two bytes that do not start another one.
const errNoNextStream = bzip2.StructuralError("bad magic value in continuation file")

// bzip2Streams decompresses the streams of a bzip2 file. The caller must not read after an error.
type bzip2Streams struct {
	packed  *bzip2Input
	decoder io.Reader
	note    func(string)
}

func (b *bzip2Streams) Read(p []byte) (int, error) {
	n, err := b.decoder.Read(p)
	switch {
	case errors.Is(err, errNoNextStream):
		consumed := b.packed.last[:len(b.packed.last)-b.packed.padding]
		err = endStreams(io.MultiReader(bytes.NewReader(consumed), b.packed.Reader), "BZ", b.note)
	case err != nil && b.packed.padding > 0:
		err = io.ErrUnexpectedEOF
	}
	return n, err
}

// bzip2Input adds two zeros to a file, so that the decoder ends every complete file with errNoNextStream. Otherwise it
// would report a trailer of one byte like a truncated stream.
type bzip2Input struct {
	*bufio.Reader
	last    [2]byte // the bytes that the decoder has read last
	padding int     // how many of those are not from the file
}

func (in *bzip2Input) ReadByte() (byte, error) {
	b, err := in.Reader.ReadByte()
	if err == io.EOF && in.padding < len(in.last) {
		in.padding++
		b, err = 0, nil
	}
	in.last = [2]byte{in.last[1], b}
	return b, err
}
