package gateway

import (
	"context"
	"errors"
	"sync"
	"time"

	"github.com/localsnap/localsnap/chunkserver/volume"
	"github.com/localsnap/localsnap/chunkserver/wire"
	"github.com/localsnap/localsnap/internal/sleep"
)

// An ordinary disk attaches its volume once. The two disks of a pair (see fsm.Pair) pass one
// attachment back and forth, while their connections stay open:
//
//	idle ──request, or the pair ends──▶ claiming ──granted──▶ serving
//	 ▲                                                           │
//	 └────────drained and released──── yielding ◀──peer claims───┘
//
// A disk also yields at the end of a move. Its volume then has another ID, so a claim names only the reservation.
//
// # Invariants
//
//   - Every request but a flush needs the attachment. Without it a read could return stale data.
//   - A disk releases the attachment only when all its requests have a known outcome. A yield
//     therefore has no timeout. Writes that wait for space have one, and stop waiting.
//   - Each attachment has a new volume, so no token, view, cached hole or read permit survives a
//     handover.
//   - A disk serves the requests that waited for an attachment before it yields that attachment.
//   - A disk that has yielded still excludes its reservation's connections to other gateways.

// minTenure is how long a disk keeps an attachment at least, so that two busy disks do not spend
// all their time in handovers.
const minTenure = 50 * time.Millisecond

// A tenure is one attachment of a Disk, from the time when requests start to wait for it.
type tenure struct {
	needed   chan struct{} // closed by the first request
	need     func()        // closes needed, once
	requests sync.WaitGroup

	ready  chan struct{} // closed when volume is set
	volume attached

	yielding chan struct{} // closed when new requests wait for the next tenure
}

func newTenure() *tenure {
	t := &tenure{needed: make(chan struct{}), ready: make(chan struct{}), yielding: make(chan struct{})}
	t.need = sync.OnceFunc(func() { close(t.needed) })
	return t
}

func isClosed(c <-chan struct{}) bool {
	select {
	case <-c:
		return true
	default:
		return false
	}
}

// run attaches the volume, and again after each yield. It returns the reason why the Disk must end.
func (d *Disk) run() error {
	if err := d.awaitEarlier(); err != nil {
		return err
	}
	release := d.gateway.volumes.Keep(d.reservation)
	defer release()
	for again := false; ; again = true {
		t := d.tenure.Load()
		v, err := d.claim(t, again)
		if err != nil {
			return err
		}
		if d.options.timeout > 0 {
			v.SetSpaceTimeout(d.options.timeout)
		}
		t.volume = v
		close(t.ready)
		if err := d.hold(v); err != nil {
			return err
		}
		if err := d.yield(t); err != nil {
			return err
		}
	}
}

// claim attaches the volume. The leader refuses a paired disk that has no request, so an idle disk
// polls, and attaches when its pair has ended.
func (d *Disk) claim(t *tenure, again bool) (attached, error) {
	for {
		idle := !isClosed(t.needed)
		v, err := d.gateway.volumes.Attach(d.life, wire.Open{
			Reservation: d.reservation, ReadOnly: d.found.ReadOnly,
			Idle: idle, Again: again, Connection: d.options.connection, Ticket: d.found.Ticket,
		})
		switch {
		case errors.Is(err, wire.ErrPaired):
			d.markPaired()
		case !errors.Is(err, wire.ErrOccupied) && !errors.Is(err, wire.ErrUnavailable):
			return v, err
		}
		var needed <-chan struct{}
		if idle {
			needed = t.needed
		}
		select {
		case <-needed:
		case <-time.After(diskPause):
		case <-d.life.Done():
			return nil, context.Cause(d.life)
		}
	}
}

// hold returns nil when it is time to yield v.
func (d *Disk) hold(v attached) error {
	since := time.Now()
	select {
	case <-v.Wanted().Done():
	case <-v.Life().Done():
		return context.Cause(v.Life())
	case <-d.life.Done():
		return context.Cause(d.life)
	}
	d.markPaired()
	return sleep.For(d.life, minTenure-time.Since(since))
}

// yield queues new requests for the next tenure, completes those of t, and releases its attachment.
func (d *Disk) yield(t *tenure) error {
	d.admitting.Lock()
	d.tenure.Store(newTenure())
	d.admitting.Unlock()
	close(t.yielding)
	t.requests.Wait()
	// If the Disk ends meanwhile, the release gets as much time as in Close. The cluster would
	// otherwise have to fence the attachment.
	ctx, cancel := context.WithCancel(context.WithoutCancel(d.life))
	defer cancel()
	stop := context.AfterFunc(d.life, func() {
		sleep.For(ctx, closeTimeout)
		cancel()
	})
	defer stop()
	return t.volume.Yield(ctx)
}

// admit registers a request with the current tenure. The caller must call Done on its requests.
func (d *Disk) admit() *tenure {
	d.admitting.RLock()
	defer d.admitting.RUnlock()
	t := d.tenure.Load()
	t.requests.Add(1)
	t.need()
	return t
}

// serve waits for the volume and calls do. If the volume was lost, serve ends the Disk before it
// returns the error, so that the caller finds the cause in Life.
//
// A write that stops waiting for space because of a move is repeated in the new pool.
func (d *Disk) serve(ctx context.Context, do func(attached) error) error {
	for {
		t := d.admit()
		err := d.await(ctx, t.ready)
		if err == nil {
			err = d.lost(do(t.volume))
		}
		t.requests.Done()
		if !errors.Is(err, volume.ErrYielding) {
			return err
		}
		if err := d.await(ctx, t.yielding); err != nil {
			return err
		}
	}
}

// await waits until a channel is closed. It returns an error if ctx or the Disk ends first.
func (d *Disk) await(ctx context.Context, closed <-chan struct{}) error {
	select {
	case <-closed:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	case <-d.life.Done():
		return context.Cause(d.life)
	}
}

// serving returns the volume if the disk is serving, and otherwise nil. It does not delay a yield:
// the volume itself waits for the requests that it has started, and starts none afterward.
func (d *Disk) serving() attached {
	t := d.tenure.Load()
	if !isClosed(t.ready) || d.life.Err() != nil {
		return nil
	}
	return t.volume
}

// ifServing calls do if the disk is serving. do must not access data, because the disk may yield
// meanwhile. Its error is then ignored.
func (d *Disk) ifServing(do func(attached) error) error {
	v := d.serving()
	if v == nil {
		return context.Cause(d.life)
	}
	err := do(v)
	if err != nil && d.serving() != v {
		return context.Cause(d.life)
	}
	return d.lost(err)
}
