package image

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"os/exec"
)

// An unpacker returns the content of a compressed file or archive, and the content's name. Its reader
// returns io.EOF only if the file was complete and intact. It holds resources until ctx ends. It calls note for
// each fact that the user should know.
type unpacker func(ctx context.Context, name string, packed io.Reader, note func(string)) (content io.Reader, inner string, err error)

const (
	// maxLayers allows for a compressed image in a compressed archive, and stops a file that contains itself.
	maxLayers = 4
	// maxWindow bounds the memory of a decompressor, in bytes. It allows for zstd --long and xz -9.
	maxWindow = 256 << 20
)

// unxz runs xz, which is several times faster than the decoders in Go, and can limit its memory.
func unxz(ctx context.Context, name string, packed io.Reader, _ func(string)) (io.Reader, string, error) {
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
			err = fmt.Errorf("%w: %.400s", err, bytes.TrimSpace(message))
		}
		w.CloseWithError(err)
	}()
	return r, uncompressedName(name), nil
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
