package disk

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/dustin/go-humanize/english"

	"github.com/localsnap/localsnap/chunkserver/nbd"
	"github.com/localsnap/localsnap/cmd/internal/disk/internal/blockdevice"
	"github.com/localsnap/localsnap/cmd/internal/disk/internal/nbddriver"
	"github.com/localsnap/localsnap/internal/sleep"
)

const (
	// retryPause is the interval between retries, such as attempts to reconnect a disk.
	retryPause = 200 * time.Millisecond
	// warnPeriod is the interval between warnings about a disk that is still disconnected.
	warnPeriod = 30 * time.Second
	// pollPeriod is the interval between checks of all connections.
	pollPeriod = 5 * time.Second
	// attemptTimeout bounds one attempt to reconnect. It exceeds the timeout of an NBD handshake.
	attemptTimeout = 45 * time.Second
	// stuckAfter is when an attempt that ignores its timeout, as a system call can, is abandoned.
	stuckAfter = attemptTimeout + pollPeriod
	// maxStuck bounds the abandoned attempts that have not returned. Each may occupy a thread.
	maxStuck = 16
)

// Watch reconnects disks that lose their connection, until ctx is done. Once a day it also trims
// file systems that are mounted without discard. It is not on the I/O path, so it can be killed
// and restarted at any time. A second watcher waits until the first one exits or is stuck.
func (m *Machine) Watch(ctx context.Context) error {
	if err := (kernel{}).check(); err != nil {
		return err
	}
	if err := nbddriver.CheckSendBuffer(); err != nil {
		m.log().Warn("cannot enlarge the send buffers of disks: see docs/reference/disks.md#linux-614-and-later", "err", err)
	}
	return m.watch(ctx, new(kernelConnections), sinceBoot)
}

// WatchFuse disconnects Fuse disks that have lost their reservation, until ctx is done. It checks once per
// period. It also covers the disks whose keeper has ended with its container. Their I/O would wait for Disk.Patience.
func (m *Machine) WatchFuse(ctx context.Context, period time.Duration) {
	for sleep.For(ctx, period) == nil {
		disks, err := m.records()
		if err != nil {
			m.log().Warn("cannot read the records of the disks", "err", err)
		}
		for _, d := range disks {
			if d.Fuse && d.Reservation != "" && len(d.fuseDevice().Devices()) > 0 {
				if err := m.failIfReplaced(ctx, d, nil); err != nil && !errors.Is(err, ErrNotAttached) {
					m.log().Error("disk disconnected permanently", "disk", d.Name, "err", err)
				}
			}
		}
	}
}

// connections is the part of the nbd driver that a watcher uses. Tests use a fake.
type connections interface {
	// Listen calls died for each disk that loses its connection, until ctx is done or it fails.
	Listen(ctx context.Context, died func(name string)) error
	// Poll returns the disks that have no working connection, among those that want selects.
	Poll(want func(name string) bool) (dead []string, err error)
	// reconnect is kernel.reconnect.
	reconnect(ctx context.Context, d Disk) (taken bool, err error)
}

// kernelConnections implements connections.
type kernelConnections struct {
	nbddriver.Monitor
	kernel
}

// A watcher runs one reconnect loop for each disk that has lost its connection. The driver's
// notifications only shorten the wait: a poll finds every such disk that has no loop, and replaces
// loops that are stuck. If that is not enough, the watcher's lease expires (lease.go).
type watcher struct {
	machine *Machine
	driver  connections

	mu    sync.Mutex
	loops map[string]*loop // by disk name; guarded by mu
	stuck int              // abandoned loops that have not returned; guarded by mu
}

// A loop reconnects one disk.
type loop struct {
	cancel context.CancelFunc
	done   chan struct{}

	attempt time.Time // when the current attempt began; guarded by watcher.mu
	again   bool      // a connection has died since then; guarded by watcher.mu
}

func (m *Machine) watch(ctx context.Context, driver connections, now clock) error {
	lease, err := m.openLease(now)
	if err != nil {
		return err
	}
	defer lease.close()
	if err := lease.acquire(ctx, m.log()); err != nil || ctx.Err() != nil {
		return err
	}
	w := &watcher{machine: m, driver: driver, loops: make(map[string]*loop)}
	defer w.awaitLoops()
	var listening sync.WaitGroup
	defer listening.Wait()
	listening.Go(func() { w.listen(ctx) })
	// watch does not wait for this goroutine. It ends with ctx, unless fstrim is blocked on a
	// disk that only the next watcher can reconnect.
	go m.trimDaily(ctx)
	for ctx.Err() == nil {
		if err := w.poll(ctx); err != nil {
			m.log().Warn("cannot check the connections of the disks", "err", err)
		}
		err := w.replaceStuckLoops(ctx)
		if err == nil {
			err = lease.renew()
		}
		if err != nil {
			m.log().Error("this watcher cannot renew its lease: restart localsnap disks", "err", err)
		}
		sleep.For(ctx, pollPeriod)
	}
	return nil
}

// listen starts a loop for each notification, until ctx is done.
func (w *watcher) listen(ctx context.Context) {
	for {
		err := w.driver.Listen(ctx, func(name string) { w.schedule(ctx, name) })
		if ctx.Err() != nil {
			return
		}
		w.machine.log().Warn("notifications of lost connections have failed; polling continues", "err", err)
		sleep.For(ctx, pollPeriod)
	}
}

// poll starts a loop for each disk that needs one.
func (w *watcher) poll(ctx context.Context) error {
	overdue := time.AfterFunc(leaseTime, func() {
		w.machine.log().Error("this watcher is stuck in a check of the connections: restart localsnap disks")
	})
	defer overdue.Stop()
	var marked []string // the loop of an earlier watcher was interrupted
	dead, err := w.driver.Poll(func(name string) bool {
		d, err := w.machine.read(name)
		if errors.Is(err, ErrNotAttached) || w.reconnecting(name) {
			return false
		}
		if !d.Lost.IsZero() {
			marked = append(marked, name)
		}
		return d.Lost.IsZero()
	})
	for _, name := range append(dead, marked...) {
		w.schedule(ctx, name)
	}
	return err
}

func (w *watcher) reconnecting(name string) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.loops[name] != nil
}

// schedule starts a loop for a disk, or makes the running one check again.
func (w *watcher) schedule(ctx context.Context, name string) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if l := w.loops[name]; l != nil {
		l.again = true
		return
	}
	w.startLocked(ctx, name)
}

func (w *watcher) startLocked(ctx context.Context, name string) {
	ctx, cancel := context.WithCancel(ctx)
	l := &loop{cancel: cancel, done: make(chan struct{}), attempt: time.Now()}
	w.loops[name] = l
	go func() {
		defer close(l.done)
		defer cancel()
		w.reconnect(ctx, name, l)
		for !w.finish(ctx, name, l) {
			w.reconnect(ctx, name, l)
		}
	}()
}

// finish removes a loop and returns true, unless the loop has to run again.
func (w *watcher) finish(ctx context.Context, name string, l *loop) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	switch {
	case w.loops[name] != l:
		w.stuck--
	case l.again && ctx.Err() == nil:
		return false
	default:
		delete(w.loops, name)
	}
	return true
}

// replaceStuckLoops starts a new loop for each one that is stuck. It fails if there are too many.
func (w *watcher) replaceStuckLoops(ctx context.Context) (err error) {
	var replaced []string
	w.mu.Lock()
	for name, l := range w.loops {
		switch {
		case time.Since(l.attempt) < stuckAfter:
		case w.stuck >= maxStuck:
			err = fmt.Errorf("%s stuck", english.Plural(w.stuck, "attempt to reconnect is", "attempts to reconnect are"))
		default:
			l.cancel()
			w.stuck++
			w.startLocked(ctx, name)
			replaced = append(replaced, name)
		}
	}
	w.mu.Unlock()
	for _, name := range replaced {
		w.machine.log().Error("an attempt to reconnect is stuck; starting another", "disk", name, "after", stuckAfter)
	}
	return err
}

// awaitLoops waits for canceled loops to return, but not for those that are stuck.
func (w *watcher) awaitLoops() {
	w.mu.Lock()
	loops := slices.Collect(maps.Values(w.loops))
	w.mu.Unlock()
	limit, cancel := context.WithTimeout(context.Background(), pollPeriod)
	defer cancel()
	for _, l := range loops {
		select {
		case <-l.done:
		case <-limit.Done():
		}
	}
}

// reconnect retries until a disk is connected, detached or replaced, or ctx is done.
func (w *watcher) reconnect(ctx context.Context, name string, l *loop) {
	log, began, warned := w.machine.log().With("disk", name), time.Now(), time.Time{}
	for ctx.Err() == nil {
		w.mu.Lock()
		l.attempt, l.again = time.Now(), false
		w.mu.Unlock()
		taken, err := w.attempt(ctx, name)
		switch {
		case taken:
			log.Info("reconnected", "after", time.Since(began).Round(time.Millisecond))
			fallthrough
		case err == nil, errors.Is(err, ErrNotAttached), errors.Is(err, blockdevice.ErrMissing), errors.Is(err, blockdevice.ErrEnded):
			w.machine.setLost(name, false)
			return
		case errors.Is(err, ErrReplaced):
			log.Error("disk disconnected permanently", "err", err)
			w.machine.setLost(name, false)
			return
		}
		if ctx.Err() == nil && time.Since(warned) > warnPeriod {
			log.Warn("cannot reconnect: I/O on the disk is waiting", "since", began.Format(time.TimeOnly), "err", err)
			w.machine.setLost(name, true)
			warned = time.Now()
		}
		sleep.For(ctx, retryPause)
	}
}

// attempt offers a disk a new connection, and reports whether the kernel has accepted it.
func (w *watcher) attempt(ctx context.Context, name string) (taken bool, err error) {
	ctx, cancel := context.WithTimeout(ctx, attemptTimeout)
	defer cancel()
	d, err := w.machine.read(name)
	if err != nil || d.Fuse {
		return false, err
	}
	if d.Remote != nil {
		return w.attemptRemote(ctx, d)
	}
	taken, err = w.driver.reconnect(ctx, d)
	if errors.Is(err, nbd.ErrUnknownExport) {
		err = w.machine.failIfReplaced(ctx, d, err)
	}
	return taken, err
}

// attemptRemote is attempt for a remote disk. Its relay handles the loss of the reservation.
func (w *watcher) attemptRemote(ctx context.Context, d Disk) (taken bool, err error) {
	// A new connection would end the working one. The kernel would report that, and cause yet another attempt.
	if d.relayID().Connected() {
		return false, nil
	}

	if _, err := d.transport().find(d); err != nil {
		return false, err
	}
	if err := w.machine.ensureRelay(ctx, d); err != nil {
		return false, err
	}
	return w.driver.reconnect(ctx, d)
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
	d.storeCause(errors.New(d.expiry()))
	d.markFenced(m.dirOf(d.Name))
	return errors.Join(d.replaced(), d.driver().disconnect(d))
}
