package fsm

import (
	"bytes"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"os"
)

// ErrUnsealed means that the state file was not closed cleanly or has changed since. It may be
// corrupt in ways that would be detected late or never.
var ErrUnsealed = errors.New("was not closed cleanly, or has been corrupted since")

// A state file or backup is sealed. The bbolt data is followed by
//
//	8 bytes "lsnpseal" | SHA-256 of all preceding bytes
//
// bbolt detects corruption only in its first two pages, and a corrupt tree returns wrong results or
// crashes the process. A file is therefore never read before its seal is verified.
const (
	sealMark = "lsnpseal"
	sealLen  = int64(len(sealMark) + sha256.Size)
)

// seal returns the trailer for content with the given hash.
func seal(hash []byte) []byte { return append([]byte(sealMark), hash...) }

// writeSealed writes a sealed copy of the state. It verifies the state first, because the seal would
// also vouch for corruption.
func (db database) writeSealed(ctx context.Context, w io.Writer) error {
	hash := sha256.New()
	err := db.view(func(s *State) error {
		if err := db.verify(ctx, s); err != nil {
			return err
		}
		_, err := s.tx.WriteTo(io.MultiWriter(interruptible{ctx, w}, hash))
		return err
	})
	if err != nil {
		return err
	}

	_, err = w.Write(seal(hash.Sum(nil)))
	return err
}

// unseal verifies and removes the seal of a file.
func unseal(f *os.File) error {
	size, err := verifySeal(f)
	if err != nil {
		return err
	}
	return f.Truncate(size)
}

// breakSeal appends a zero byte to a file, so that Open rejects it. The content remains.
func breakSeal(path string) error {
	info, err := os.Stat(path)
	if err != nil {
		return err
	}
	return os.Truncate(path, info.Size()+1)
}

// verifySeal verifies the seal of f and returns the file's size without it.
func verifySeal(f *os.File) (size int64, err error) {
	info, err := f.Stat()
	if err != nil {
		return 0, err
	}
	size = info.Size() - sealLen
	if size < 0 {
		return 0, fmt.Errorf("%s %w", f.Name(), ErrUnsealed)
	}
	hash := sha256.New()
	if _, err := io.Copy(hash, io.NewSectionReader(f, 0, size)); err != nil {
		return 0, err
	}
	found := make([]byte, sealLen)
	if _, err := f.ReadAt(found, size); err != nil {
		return 0, err
	}
	if !bytes.Equal(found, seal(hash.Sum(nil))) {
		return 0, fmt.Errorf("%s %w", f.Name(), ErrUnsealed)
	}
	return size, nil
}
