package disk

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"time"

	"golang.org/x/sys/unix"

	"github.com/localsnap/localsnap/internal/durable"
	"github.com/localsnap/localsnap/internal/sleep"
)

// leaseTime is how long a watcher counts as working after its last poll.
const leaseTime = 30 * time.Second

// A lease shows other processes that a watcher works. It is a shared byte-range lock on the
// directory of all records, in which byte N stands for second N since the boot. So it needs no
// write to a disk, and it ends with its process.
//
// The watcher also holds a flock on that directory, for which other watchers wait. That only saves
// work. Two watchers do no harm, because the kernel replaces only a dead connection.
type lease struct {
	dir *os.File
	now clock
}

// A clock returns a time that is the same for all processes and never jumps.
type clock func() time.Duration

func sinceBoot() time.Duration {
	var now unix.Timespec
	_ = unix.ClockGettime(unix.CLOCK_MONOTONIC, &now) // cannot fail for this clock
	return time.Duration(now.Nano())
}

// Watched reports whether a process on this machine is running Watch and is not stuck.
func (m *Machine) Watched() (bool, error) {
	l, err := m.openLease(sinceBoot)
	if err != nil {
		return false, err
	}
	defer l.close()
	return l.heldByOther()
}

func (m *Machine) openLease(now clock) (*lease, error) {
	path := filepath.Dir(m.dirOf(""))
	if err := durable.MkdirAll(path, 0o700); err != nil {
		return nil, err
	}
	dir, err := os.Open(path)
	return &lease{dir, now}, err
}

func (l *lease) close() { l.dir.Close() }

// acquire waits until no other watcher works, and takes the lease. It returns nil if ctx ends.
func (l *lease) acquire(ctx context.Context, log *slog.Logger) error {
	err := l.flock()
	for errors.Is(err, unix.EWOULDBLOCK) {
		if sleep.For(ctx, retryPause) != nil {
			return nil
		}
		var working bool
		if working, err = l.heldByOther(); err != nil {
			return err
		}
		err = l.flock()
		if errors.Is(err, unix.EWOULDBLOCK) && !working {
			log.Error("another watcher is stuck or of an older version; replacing it", "dir", l.dir.Name())
			err = nil
		}
	}
	if err != nil {
		return fmt.Errorf("lock %s: %w", l.dir.Name(), err)
	}
	return l.renew()
}

func (l *lease) flock() error { return unix.Flock(int(l.dir.Fd()), unix.LOCK_EX|unix.LOCK_NB) }

// renew extends the lease to leaseTime from now.
func (l *lease) renew() error {
	_ = l.flock() // fails while a watcher that this one has replaced still exists
	lock := unix.Flock_t{Type: unix.F_RDLCK, Len: int64((l.now() + leaseTime) / time.Second)}
	return os.NewSyscallError("fcntl", unix.FcntlFlock(l.dir.Fd(), unix.F_OFD_SETLK, &lock))
}

// heldByOther reports whether another watcher's lease covers the present.
func (l *lease) heldByOther() (bool, error) {
	lock := unix.Flock_t{Type: unix.F_WRLCK, Start: int64(l.now() / time.Second), Len: 1}
	if err := unix.FcntlFlock(l.dir.Fd(), unix.F_OFD_GETLK, &lock); err != nil {
		return false, fmt.Errorf("test the lock on %s: %w", l.dir.Name(), err)
	}
	return lock.Type != unix.F_UNLCK, nil
}
