package transfer

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"sync/atomic"
	"time"

	"github.com/google/uuid"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/chunkserver/nbd"
	"github.com/localsnap/localsnap/chunkserver/nbd/reconnect"
	"github.com/localsnap/localsnap/cluster/copyspace"
	"github.com/localsnap/localsnap/cmd/internal/backup"
	"github.com/localsnap/localsnap/internal/phrase"
	"github.com/localsnap/localsnap/internal/sleep"
)

// device is an NBD export that reconnects when its connection is lost, and retries unanswered requests.
type device struct {
	cluster *Cluster
	export  string
	space   *copyspace.Meter // admits the writes; see openCopy

	connections reconnect.Session[*nbd.Remote]
	warned      atomic.Bool // the current outage has been logged
}

func (c *Cluster) open(export string) *device {
	d := &device{cluster: c, export: export}
	d.connections = reconnect.Session[*nbd.Remote]{
		Open: d.connect, Unavailable: nbd.ErrShutdown, Wait: d.awaitGateway,
		Delays: sleep.Backoff{Min: minPause, Max: maxPause},
	}
	return d
}

const (
	minPause = 100 * time.Millisecond
	maxPause = 5 * time.Second
)

// do runs call on a connection, and retries with backoff for up to the cluster's Patience while the gateway is unreachable.
func (d *device) do(ctx context.Context, call func(*nbd.Remote) error) error {
	return d.connections.Do(ctx, call)
}

// awaitGateway pauses during an outage, and logs one warning for it.
func (d *device) awaitGateway(ctx context.Context, o reconnect.Outage) error {
	if ctx.Err() != nil {
		return o.Cause
	}
	if err := d.cluster.checkOutage(o.Lasted, o.Cause); err != nil {
		return err
	}

	if o.Pause > time.Second && !d.warned.Swap(true) {
		d.cluster.Log.Warn("gateway is unreachable; retrying", "export", d.export, "err", o.Cause)
	}
	return sleep.For(ctx, o.Pause)
}

// errNoGateway means that the gateway has not responded since the operation began.
var errNoGateway = errors.New("start the gateway" + phrase.Gateway)

// checkOutage returns an error if an outage of the gateway, with the given cause, lasts too long.
func (c *Cluster) checkOutage(lasts time.Duration, cause error) error {
	first := min(cmp.Or(c.FirstPatience, c.Patience), c.Patience)
	switch {
	case lasts > c.Patience && c.tunneled():
		return fmt.Errorf("no metadata server has served the data for %v: %w", c.Patience, cause)
	case lasts > first && atomic.LoadUint32(&c.reached) == 0:
		return fmt.Errorf("no gateway has responded at %s for %v (%w): %w", c.Gateway.Address, first, cause, errNoGateway)
	case lasts > c.Patience:
		return fmt.Errorf("the gateway has been unreachable for %v: %w", c.Patience, cause)
	}
	return nil
}

// reachGateway waits until the gateway responds, so that an operation without one fails before it has
// changed anything.
func (c *Cluster) reachGateway(ctx context.Context) error {
	if atomic.LoadUint32(&c.reached) != 0 {
		return nil
	}
	d := c.open(client.Reservation{UUID: uuid.Nil.String()}.Export()) // any other unknown disk would wait for the acceptance of a restore
	defer d.close(true)
	err := d.do(ctx, func(*nbd.Remote) error { return nil })
	if errors.Is(err, nbd.ErrUnknownExport) {
		return nil
	}
	return err
}

// connect makes one attempt to connect.
func (d *device) connect(ctx context.Context, number uint64) (*nbd.Remote, error) {
	r, err := d.cluster.Gateway.Open(ctx, d.exportOf(number))
	if silent := errors.As(err, new(net.Error)) || errors.Is(err, io.EOF); !silent {
		atomic.StoreUint32(&d.cluster.reached, 1)
	}
	if err == nil {
		d.warned.Store(false)
	}
	return r, err
}

// close closes the connection; see [nbd.Remote.Close]. All other calls must have returned.
func (d *device) close(done bool) { d.connections.Close(done) }

// write stores p at off, once the leader has granted the space.
func (d *device) write(ctx context.Context, p []byte, off int64) error {
	if d.space != nil {
		if err := d.space.Take(ctx, len(p)); err != nil {
			return err
		}
	}
	return d.do(ctx, func(r *nbd.Remote) error { return r.WriteAt(ctx, p, off) })
}

// extents returns the allocated ranges in [off, off+n).
func (d *device) extents(ctx context.Context, off, n int64) (ranges []backup.Range, err error) {
	for end := off + n; off < end; {
		var found []nbd.Extent
		err := d.do(ctx, func(r *nbd.Remote) (err error) {
			found, err = r.Extents(ctx, off, min(end-off, 1<<30), nbd.MaxExtents) // an NBD request has a length of 32 bits
			return err
		})
		if err != nil {
			return nil, err
		}
		for _, e := range found {
			if !e.Hole {
				ranges = join(ranges, off, e.Length)
			}
			off += e.Length
		}
	}
	return ranges, nil
}

// join appends a range, merging it with the last one if they are adjacent.
func join(to []backup.Range, off, n int64) []backup.Range {
	if last := len(to) - 1; last >= 0 && to[last].Offset+to[last].Length == off {
		to[last].Length += n
		return to
	}
	return append(to, backup.Range{Offset: off, Length: n})
}

// target implements backup.Target.
type target struct{ *device }

func (t *target) WriteAt(ctx context.Context, p []byte, off int64) error { return t.write(ctx, p, off) }

func (t *target) Written(ctx context.Context, off, n int64) ([]backup.Range, error) {
	return t.extents(ctx, off, n)
}
