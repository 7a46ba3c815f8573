package fsm

import (
	"bytes"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"os"
)

// ErrUnsealed means that the state file was not closed cleanly or has changed since. It may be
// corrupt in ways that would be detected late or never.
var ErrUnsealed = errors.New("was not closed cleanly, or has been corrupted since")

// A closed state file is sealed. The bbolt data is followed by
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

// sealFile appends the seal to a closed file and fsyncs it.
func sealFile(path string) error {
	f, err := os.OpenFile(path, os.O_RDWR, 0)
	if err != nil {
		return err
	}
	hash := sha256.New()
	_, err = io.Copy(hash, f)
	if err == nil {
		_, err = f.Write(seal(hash.Sum(nil)))
	}
	return errors.Join(err, f.Sync(), f.Close())
}

// unseal verifies and removes the seal of a file.
func unseal(path string) error {
	f, err := os.OpenFile(path, os.O_RDWR, 0)
	if err != nil {
		return err
	}
	size, err := verifySeal(f)
	if err == nil {
		err = f.Truncate(size)
	}
	return errors.Join(err, f.Close())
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
