package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"time"

	"github.com/localsnap/localsnap/integration/internal/modeldrive"
)

// These are the names of the setups.
const (
	ownDisk  = "disk" // all members use the disk of -dir
	modelSSD = "ssd"  // the nth member of each system uses the nth model SSD
)

const driveSize = 16 << 30 // bytes

// storage holds the files of all systems in one setup.
type storage struct {
	dir    string
	drives []*modeldrive.Drive // empty on the machine's own disk
}

// newStorage creates the storage of a setup in parent. Its model SSDs take no time until setFlush.
func newStorage(ctx context.Context, parent, setup string) (*storage, error) {
	dir, err := os.MkdirTemp(parent, "metabench-")
	if err != nil {
		return nil, err
	}

	s := &storage{dir: dir}
	for i := range members {
		if err := s.addMember(ctx, i, setup); err != nil {
			return nil, errors.Join(err, s.close())
		}
	}
	return s, nil
}

func (s *storage) addMember(ctx context.Context, member int, setup string) error {
	if setup == ownDisk {
		return os.Mkdir(s.memberDir(member), 0o700)
	}

	drive, err := modeldrive.Mount(ctx, s.memberDir(member), "ext4", driveSize)
	if err == nil {
		s.drives = append(s.drives, drive)
	}
	return err
}

func (s *storage) memberDir(member int) string { return filepath.Join(s.dir, fmt.Sprint("m", member)) }

// setFlush sets the mean duration of a flush of the model SSDs.
func (s *storage) setFlush(mean time.Duration) (err error) {
	for _, drive := range s.drives {
		err = errors.Join(err, drive.Use(modeldrive.Model{Flush: mean}))
	}
	return err
}

// close deletes all files. The systems must have stopped.
func (s *storage) close() (err error) {
	for _, drive := range s.drives {
		err = errors.Join(err, drive.Close())
	}
	return errors.Join(err, os.RemoveAll(s.dir))
}
