package image

import (
	"archive/tar"
	"bytes"
	"compress/bzip2"
	"context"
	"errors"
	"fmt"
	"io"
	"os/exec"
	"path"
	"slices"
	"strings"

	"github.com/klauspost/compress/gzip"
	"github.com/klauspost/compress/zstd"
)

// An unpacker returns the content of a compressed file or archive, and the content's name. Its reader
// returns io.EOF only if the file was complete and intact. It holds resources until ctx ends.
type unpacker func(ctx context.Context, name string, packed io.Reader) (content io.Reader, inner string, err error)

const (
	// maxLayers allows for a compressed image in a compressed archive, and stops a file that contains itself.
	maxLayers = 4
	// maxWindow bounds the memory of a decompressor, in bytes. It allows for zstd --long and xz -9.
	maxWindow = 256 << 20
)

func gunzip(_ context.Context, name string, packed io.Reader) (io.Reader, string, error) {
	r, err := gzip.NewReader(packed)
	return r, uncompressedName(name), err
}

func bunzip2(_ context.Context, name string, packed io.Reader) (io.Reader, string, error) {
	return bzip2.NewReader(packed), uncompressedName(name), nil
}

func unzstd(_ context.Context, name string, packed io.Reader) (io.Reader, string, error) {
	// Without concurrency, the decoder starts no goroutine and needs no Close.
	r, err := zstd.NewReader(packed, zstd.WithDecoderConcurrency(1), zstd.WithDecoderMaxMemory(maxWindow))
	return r, uncompressedName(name), err
}

// unxz runs xz, which is several times faster than the decoders in Go, and can limit its memory.
func unxz(ctx context.Context, name string, packed io.Reader) (io.Reader, string, error) {
	program, err := exec.LookPath("xz")
	if err != nil {
		return nil, "", errors.New("it needs xz: install the package xz-utils or xz")
	}
	var message head
	r, w := io.Pipe()
	cmd := exec.CommandContext(ctx, program, "--decompress", fmt.Sprint("--memlimit-decompress=", maxWindow))
	cmd.Stdin, cmd.Stdout, cmd.Stderr = packed, w, &message
	if err := cmd.Start(); err != nil {
		return nil, "", err
	}
	context.AfterFunc(ctx, func() { r.Close() })
	go func() {
		err := cmd.Wait()
		if err != nil {
			err = fmt.Errorf("%w: %s", err, bytes.TrimSpace(message))
		}
		w.CloseWithError(err)
	}()
	return r, uncompressedName(name), nil
}

// untar returns the only disk in an archive, such as an OVA.
func untar(_ context.Context, _ string, packed io.Reader) (io.Reader, string, error) {
	a := &archive{packed: packed, entries: tar.NewReader(packed)}
	var err error
	a.disk, err = a.nextDisk()
	if err == io.EOF {
		err = fmt.Errorf("the archive has no file that ends in %s: extract the image from it", strings.Join(diskExtensions, ", "))
	}
	return a, a.disk, err
}

// archive reads a disk from a tar archive, and then checks the rest of the archive.
type archive struct {
	packed  io.Reader
	entries *tar.Reader
	disk    string
}

// nextDisk advances to the next entry that is named like a disk.
func (a *archive) nextDisk() (string, error) {
	for {
		entry, err := a.entries.Next()
		if err != nil {
			return "", err
		}
		attributes := strings.HasPrefix(path.Base(entry.Name), "._") // as macOS adds them
		if entry.Size > 0 && !attributes && slices.Contains(diskExtensions, extension(uncompressedName(entry.Name))) {
			return entry.Name, nil
		}
	}
}

func (a *archive) Read(p []byte) (int, error) {
	n, err := a.entries.Read(p)
	if err != io.EOF {
		return n, err
	}
	other, err := a.nextDisk()
	if err == nil {
		return n, fmt.Errorf("the archive has several disks, %q and %q: extract them with tar -xf, and import each", a.disk, other)
	}
	if err != io.EOF {
		return n, err
	}
	if _, err := io.Copy(io.Discard, a.packed); err != nil { // a compressed file has its checksum at the end
		return n, err
	}
	return n, io.EOF
}

// unpacked reads the content of a packed file. It repeats the first error, and hides
// io.ErrUnexpectedEOF, which io.ReadFull also returns for the regular end of a stream.
type unpacked struct {
	name    string
	content io.Reader
	err     error
}

func (u *unpacked) Read(p []byte) (n int, err error) {
	if u.err != nil {
		return 0, u.err
	}
	n, u.err = u.content.Read(p)
	if u.err != nil && u.err != io.EOF {
		u.err = unpackError(u.name, u.err)
	}
	return n, u.err
}

func unpackError(name string, err error) error {
	if errors.Is(err, io.ErrUnexpectedEOF) {
		return fmt.Errorf("%s is incomplete: download it again", name)
	}
	return fmt.Errorf("cannot unpack %s: %w", name, err)
}
