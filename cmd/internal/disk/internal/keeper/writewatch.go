package keeper

import (
	"context"
	"errors"
	"fmt"
	"os"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"github.com/localsnap/localsnap/cmd/internal/disk/internal/blockdevice"
	"github.com/localsnap/localsnap/cmd/internal/disk/internal/fsmount"
	"github.com/localsnap/localsnap/internal/sleep"
)

// A draft may be saved only if none of its writes has failed. The kernel does not count failed writes, so the keeper
// of a draft watches for them in two ways:
//
//   - It opens the mount before the job starts. syncfs then reports each failed writeback since, even one that it has
//     already reported to the job.
//   - syncfs knows nothing of writes with O_DIRECT. So the requests of a draft do not time out one by one. Instead, the
//     keeper disconnects the whole disk when they have waited for Task.Patience. It does the same for a private copy.

// DraftMargin is how much longer than the keeper the driver of a job's disk waits for a connection.
const DraftMargin = time.Minute

var errMountGone = errors.New("its original mount is gone, as after an unmount or an interrupted save")

// A writeWatch is the part of a keeper that watches a draft.
type writeWatch struct {
	mu      sync.Mutex
	root    *os.File // of the mount; nil before open and after close
	stalled error    // set when the keeper has disconnected the disk
}

// open opens the mount of the disk.
func (w *writeWatch) open(task Task) error {
	dir, err := task.MountPoint()
	if err != nil {
		return err
	}
	root, err := os.Open(dir)
	if err != nil {
		return err
	}

	w.mu.Lock()
	defer w.mu.Unlock()
	if w.root != nil {
		root.Close()
		return errMountGone
	}
	w.root = root
	return nil
}

// take returns the open mount, if any, which the caller must close.
func (w *writeWatch) take() (root *os.File, stalled error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	root, w.root = w.root, nil
	return root, w.stalled
}

func (w *writeWatch) close() {
	if root, _ := w.take(); root != nil {
		root.Close()
	}
}

// sync flushes the file system, and closes the mount. It fails if a write has failed, or if the mount is gone.
// So only the first call after open can succeed, which matters because syncfs reports an error only once.
func (w *writeWatch) sync() error {
	root, stalled := w.take()
	if root == nil {
		return errors.Join(stalled, errMountGone)
	}
	defer root.Close()
	if stalled != nil {
		return stalled
	}

	if err := unix.Syncfs(int(root.Fd())); err != nil {
		_, stalled = w.take()
		return errors.Join(stalled, fmt.Errorf("a write has failed: %w", err))
	}

	switch mount, err := fsmount.Of(root); {
	case err != nil:
		return err
	case mount == nil || mount.Mountpoint != root.Name():
		return errMountGone
	case !fsmount.Writable(mount) || fsmount.HasOption(mount.VFSOptions, "emergency_ro"):
		return errors.New("its file system has become read-only, as it does after an error")
	}
	return nil
}

// watch disconnects a disk whose requests have waited for Task.Patience. device is open with O_DIRECT.
func (w *writeWatch) watch(ctx context.Context, task Task, device *os.File) {
	stalls := make(chan error, 2)
	go func() { stalls <- watchWrites(ctx, task) }()
	go func() { stalls <- watchReads(ctx, task, device) }()
	err := <-stalls
	if ctx.Err() != nil {
		return
	}

	w.mu.Lock()
	w.stalled = err
	w.mu.Unlock()
	_ = task.Disconnect(err) // sync reports the cause
}

// watchReads returns when a read of its own fails or waits for too long. That reveals an outage, in which the nbd
// driver does not count the waiting requests as in flight.
func watchReads(ctx context.Context, task Task, device *os.File) error {
	// O_DIRECT needs an aligned buffer, which a mapping provides.
	block, err := unix.Mmap(-1, 0, blockdevice.LargeSector, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_ANON|unix.MAP_PRIVATE)
	if err != nil {
		return os.NewSyscallError("mmap", err)
	}

	for sleep.For(ctx, min(task.Patience, DraftMargin)/4) == nil {
		read := make(chan error, 1)
		go func() { // ends with the disconnect at the latest
			_, err := device.ReadAt(block, 0)
			read <- err
		}()

		select {
		case <-time.After(task.Patience):
			return task.Stalled
		case err := <-read:
			if err != nil {
				return fmt.Errorf("its disk has failed: %w", err)
			}
		}
	}
	return ctx.Err()
}

// watchWrites returns when a disk has writes in flight, and completes none for too long, as in a full pool.
func watchWrites(ctx context.Context, task Task) error {
	device, err := task.Transport()
	if err != nil {
		return err
	}

	var before blockdevice.Progress
	for moved := time.Now(); sleep.For(ctx, keeperPeriod) == nil; {
		now, err := blockdevice.ProgressOf(device)
		switch {
		case err != nil:
			return err
		case now.InFlight == 0 || now.Completed != before.Completed:
			before, moved = now, time.Now()
		case time.Since(moved) > task.Patience:
			return task.Stalled
		}
	}
	return ctx.Err()
}
