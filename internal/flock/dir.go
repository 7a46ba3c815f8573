package flock

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"time"

	"golang.org/x/sys/unix"
)

// Pause is the interval between the attempts of [OpenDir].
const Pause = 20 * time.Millisecond

// OpenDir opens and locks a directory, and waits for that until ctx is done. The error is fs.ErrNotExist if the
// directory was removed meanwhile.
func OpenDir(ctx context.Context, path string) (*os.File, error) {
	dir, err := os.Open(path)
	if err != nil {
		return nil, err
	}

	err = await(ctx, dir)
	if err == nil {
		err = checkLinked(dir)
	}
	if err != nil {
		dir.Close()
		return nil, err
	}
	return dir, nil
}

func await(ctx context.Context, f *os.File) error {
	for {
		if err := Try(f); !errors.Is(err, unix.EWOULDBLOCK) {
			return err
		}

		select {
		case <-time.After(Pause):
		case <-ctx.Done():
			return fmt.Errorf("wait for another process to unlock %s: %w", f.Name(), context.Cause(ctx))
		}
	}
}

// checkLinked returns fs.ErrNotExist unless the path of f still leads to f.
func checkLinked(f *os.File) error {
	opened, err := f.Stat()
	if err != nil {
		return err
	}
	now, err := os.Stat(f.Name())
	if err == nil && !os.SameFile(now, opened) {
		return fs.ErrNotExist
	}
	return err
}
