package disk

import (
	"context"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"github.com/localsnap/localsnap/chunkserver/nbd"
	"github.com/localsnap/localsnap/chunkserver/sleep"
	"github.com/localsnap/localsnap/cluster/durable"
)

const (
	// retryPause is the interval between retries, such as attempts to reconnect a disk.
	retryPause = 200 * time.Millisecond
	// warnPeriod is the interval between warnings about a disk that is still disconnected.
	warnPeriod = 30 * time.Second
)

// Watch reconnects disks that lose their connection, until ctx is done. Once a day it also trims
// file systems that are mounted without discard. It is not on the I/O path, so it can be killed
// and restarted at any time. A second watcher waits until the first one exits.
func (m *Machine) Watch(ctx context.Context) error {
	lock, err := m.openWatchLock()
	if err != nil {
		return err
	}
	defer lock.close()
	if err := lock.lock(ctx); err != nil {
		return err
	}
	c, err := openControl()
	if err != nil {
		return err
	}
	defer c.close()
	if err := c.listen(); err != nil {
		return err
	}
	w := &watch{machine: m, active: make(map[string]bool)}
	defer w.loops.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	disks, err := m.records()
	if err != nil {
		return err
	}
	for _, d := range disks { // they may have lost their connection before the subscription
		w.schedule(ctx, d.Name)
	}
	// Watch does not wait for this goroutine. It ends with ctx, unless fstrim is blocked on a
	// disk that only the next watcher can reconnect.
	go m.trimDaily(ctx)
	return c.deaths(ctx, func(index int) {
		if name := nameOfDevice(index); name != "" {
			w.schedule(ctx, name)
		}
	})
}

// WatchFuse disconnects Fuse disks that have lost their reservation, until ctx is done. It checks once per
// period. Without it, their I/O waits for Disk.Patience, and their users cannot even be killed.
func (m *Machine) WatchFuse(ctx context.Context, period time.Duration) {
	for sleep.For(ctx, period) == nil {
		disks, err := m.records()
		if err != nil {
			m.log().Warn("cannot read the records of the disks", "err", err)
		}
		for _, d := range disks {
			if d.Fuse && d.Reservation != "" && len(fuse{}.devices(d)) > 0 {
				if err := m.failIfReplaced(ctx, d, nil); err != nil && !errors.Is(err, ErrNotAttached) {
					m.log().Error("disk disconnected permanently", "disk", d.Name, "err", err)
				}
			}
		}
	}
}

// Watched reports whether a process on this machine is running Watch.
func (m *Machine) Watched() (bool, error) {
	lock, err := m.openWatchLock()
	if err != nil {
		return false, err
	}
	defer lock.close()
	err = unix.Flock(int(lock.dir.Fd()), unix.LOCK_EX|unix.LOCK_NB)
	if errors.Is(err, unix.EWOULDBLOCK) {
		return true, nil
	}
	return false, err
}

// openWatchLock opens the directory of all records, which the watcher keeps locked.
func (m *Machine) openWatchLock() (*record, error) {
	path := filepath.Dir(m.dirOf(""))
	if err := durable.MkdirAll(path, 0o700); err != nil {
		return nil, err
	}
	dir, err := os.Open(path)
	return &record{dir: dir}, err
}

// watch runs at most one reconnect loop per disk.
type watch struct {
	machine *Machine
	loops   sync.WaitGroup

	mu sync.Mutex
	// active has an entry for each running loop; true makes the loop run once more.
	active map[string]bool // guarded by mu
}

// schedule starts a reconnect loop for a disk, or makes the running one check again.
func (w *watch) schedule(ctx context.Context, name string) {
	w.mu.Lock()
	defer w.mu.Unlock()
	_, active := w.active[name]
	w.active[name] = active
	if active {
		return
	}
	w.loops.Go(func() {
		for again := true; again; {
			w.machine.reconnect(ctx, name)
			w.mu.Lock()
			if again = w.active[name]; again {
				w.active[name] = false
			} else {
				delete(w.active, name)
			}
			w.mu.Unlock()
		}
	})
}

// reconnect retries until a disk is connected, detached or replaced, or ctx is done.
func (m *Machine) reconnect(ctx context.Context, name string) {
	log, began, warned := m.log().With("disk", name), time.Now(), time.Time{}
	for ctx.Err() == nil {
		d, err := m.read(name)
		taken := false
		if err == nil && !d.Fuse {
			taken, err = (kernel{}).reconnect(ctx, d)
		}
		if errors.Is(err, nbd.ErrUnknownExport) {
			err = m.failIfReplaced(ctx, d, err)
		}
		switch {
		case taken:
			log.Info("reconnected", "after", time.Since(began).Round(time.Millisecond))
			fallthrough
		case err == nil, errors.Is(err, ErrNotAttached), errors.Is(err, fs.ErrNotExist), errors.Is(err, errEnded):
			m.setLost(d, false)
			return
		case errors.Is(err, ErrReplaced):
			log.Error("disk disconnected permanently", "err", err)
			return
		}
		if ctx.Err() == nil && time.Since(warned) > warnPeriod {
			log.Warn("cannot reconnect: I/O on the disk is waiting", "since", began.Format(time.TimeOnly), "err", err)
			m.setLost(d, true)
			warned = time.Now()
		}
		sleep.For(ctx, retryPause)
	}
}

// failIfReplaced checks whether the gateway rejects a disk because it was taken over. If so it
// disconnects the device, whose cached data is stale.
func (m *Machine) failIfReplaced(ctx context.Context, d Disk, refused error) error {
	if _, err := m.reservation(ctx, d); !errors.Is(err, ErrReplaced) {
		return refused
	}
	now, err := m.read(d.Name)
	if err != nil || now.Reservation != d.Reservation { // detached, and perhaps attached again
		return err
	}
	return errors.Join(d.replaced(), d.driver().disconnect(d))
}
