package disk

import (
	"context"
	"errors"
	"fmt"
	"math"
	"os"
	"slices"

	"github.com/localsnap/localsnap/cmd/internal/disk/internal/blockdevice"
	"github.com/localsnap/localsnap/cmd/internal/disk/internal/fsmount"
	"github.com/localsnap/localsnap/cmd/internal/disk/internal/fusedriver"
	"github.com/localsnap/localsnap/cmd/internal/disk/internal/localdir"
	"github.com/localsnap/localsnap/cmd/internal/disk/internal/nbddriver"
	"github.com/localsnap/localsnap/cmd/internal/disk/internal/overlay"
)

// ErrNoLocalWrites means that this machine cannot give a job a LocalStore.
var ErrNoLocalWrites = errors.New("this job does not write locally")

// A LocalStore is where a job keeps its writes until it saves, and where jobs keep what they have read.
// The zero value means none.
type LocalStore struct {
	Dir       string // an absolute path
	CacheSize uint64 `json:",omitempty"` // in bytes, for the caches of all users together; zero selects the default
}

// CheckLocal returns ErrNoLocalWrites unless a job can use a store. withDevice says that the job will call Attach,
// and not OpenLocal.
func (m *Machine) CheckLocal(ctx context.Context, store LocalStore, withDevice bool) error {
	if withDevice {
		if err := (local{}).check(); err != nil {
			return fmt.Errorf("%w: %w", ErrNoLocalWrites, err)
		}
	}

	dir, err := store.open()
	if err == nil {
		err = errors.Join(overlay.CheckDrive(dir), dir.Close())
	}
	if err != nil {
		return fmt.Errorf("%w, because its --local-dir is unusable: %w", ErrNoLocalWrites, err)
	}
	return nil
}

func (s LocalStore) open() (*localdir.Dir, error) {
	return localdir.Open(s.Dir, int64(min(s.CacheSize, math.MaxInt64)), checkNotOnDisk)
}

// checkNotOnDisk fails if a directory is stored on a disk of any cluster. A store there would send its writes over the
// network, keep that disk busy, and could become a part of another job's image.
func checkNotOnDisk(dir *os.File) error {
	mount, err := fsmount.Of(dir)
	if mount == nil {
		return err
	}

	for _, name := range slices.Concat(nbddriver.All(), fusedriver.All()) {
		devices, err := blockdevice.StackOn(name)
		if err != nil {
			return err
		}
		if len(fsmount.Table{mount}.On(devices)) > 0 {
			return fmt.Errorf("%s is on the localsnap disk at %s: choose a directory on a local drive", dir.Name(), mount.Mountpoint)
		}
	}
	return nil
}

// explain adds the directory and the next step to a failure of the store's drive.
func (s LocalStore) explain(err error) error {
	switch failure, ofDrive := errors.AsType[*overlay.DriveError](err); {
	case !ofDrive:
		return err
	case failure.IsFull():
		return fmt.Errorf("the drive of %s has no space for the job's writes (%w): free some, or choose another --local-dir", s.Dir, err)
	}
	return fmt.Errorf("the drive of %s has lost a write of the job (%w): check that drive, and see dmesg", s.Dir, err)
}
