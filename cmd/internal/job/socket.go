package job

import (
	"context"
	"errors"
	"fmt"
	"math"
	"os"
	"path/filepath"
	"time"

	"golang.org/x/sys/unix"

	"github.com/localsnap/localsnap/api/tunnel"
	"github.com/localsnap/localsnap/chunkserver/nbd"
	"github.com/localsnap/localsnap/chunkserver/nbd/reconnect"
	"github.com/localsnap/localsnap/cmd/internal/disk"
	"github.com/localsnap/localsnap/internal/local"
	"github.com/localsnap/localsnap/internal/sleep"
)

// serve serves a job that has a socket instead of a directory.
func (h *Holder) serve(ctx context.Context, await awaitVerdict) error {
	// A path that is too long for the address of a socket is reached through a descriptor of the directory.
	dir, err := os.OpenFile(filepath.Dir(h.spec.Socket), unix.O_PATH, 0)
	if err != nil {
		return err
	}
	defer dir.Close()
	address := h.spec.Socket
	if len(address) > local.MaxPath {
		address = fmt.Sprintf("/proc/self/fd/%d/%s", dir.Fd(), filepath.Base(address))
	}

	listener, err := local.ListenAt(address)
	if err != nil {
		return err
	}
	defer listener.Close()

	c, err := h.claimCopy(ctx, newName())
	if err != nil {
		return err
	}
	defer h.release(ctx, c)
	defer h.tend(ctx, c)()

	exports, closeDisk, err := h.openExports(ctx, c)
	if err != nil {
		return h.Machine.ExplainOpenError(ctx, c.UUID, err)
	}
	defer closeDisk()

	serving, stop := context.WithCancel(ctx)
	served := make(chan error, 1)
	go func() { served <- (&nbd.Server{Exports: exports}).Serve(serving, listener) }()
	h.announce(c, nil)
	await(PrivateCopy)
	h.ending.Store(true)
	stop()
	if err := <-served; err != nil || ctx.Err() != nil {
		return err
	}
	return h.checkServed(ctx, c, failureOf(ctx, exports))
}

// failureOf returns why the disk of openExports has failed, or nil.
func failureOf(ctx context.Context, exports nbd.Exports) error {
	if remote, isRemote := exports.(*servedDisk); isRemote {
		return context.Cause(remote.working)
	}

	local, err := exports.Open(ctx, "")
	if err != nil {
		return err
	}
	return errors.Join(local.Flush(ctx), local.Close(false)) // such a flush only reports the disk's state
}

// openExports connects to the private copy of a claim.
func (h *Holder) openExports(ctx context.Context, c claim) (exports nbd.Exports, closeDisk func(), err error) {
	if spec := h.spec; spec.writesLocally() {
		wish := disk.Wish{Volume: spec.Volume, Reservation: c.UUID, Patience: spec.Patience, Local: spec.Local}
		return h.Machine.OpenLocal(ctx, wish, h.gateway())
	}

	served := newServedDisk(h.gateway(), c.Export(), h.spec.Patience)
	err = served.connections.Do(ctx, func(remote *nbd.Remote) error {
		served.info = nbd.Info{Size: remote.Info().Size}
		return nil
	})
	return served, func() { served.connections.Close(true) }, err
}

// gateway returns the route to the data.
func (h *Holder) gateway() nbd.Client {
	if h.Machine.Remote == nil {
		return nbd.Client{Address: h.Machine.Gateway}
	}

	api := h.Machine.API
	dialer := tunnel.NewDialer(api.HTTP, api.URLs())
	dialer.Token, dialer.ReloadToken = api.Token, api.ReloadToken
	return nbd.Client{Address: h.Machine.Remote.Servers, Dialer: dialer}
}

// A servedDisk offers a reservation under any export name. It implements nbd.Exports, and nbd.Device for all clients.
// They share one connection to the cluster, and do not notice when it is replaced.
type servedDisk struct {
	connections reconnect.Session[*nbd.Remote]
	info        nbd.Info

	working context.Context // ends when the first request has failed
	fail    context.CancelCauseFunc
}

// newServedDisk returns a disk that repeats each request until the cluster has replied to it, for up to patience.
func newServedDisk(gateway nbd.Client, export string, patience time.Duration) *servedDisk {
	export = fmt.Sprintf("%s//io-timeout=%d", export, min(patience/time.Second, math.MaxUint32))
	open := func(ctx context.Context, number uint64) (*nbd.Remote, error) {
		return gateway.Open(ctx, reconnect.Numbered(export, number))
	}
	wait := func(ctx context.Context, o reconnect.Outage) error {
		if o.Lasted > patience || sleep.For(ctx, o.Pause) != nil {
			return fmt.Errorf("the cluster is unreachable: %v", o.Cause) // without ErrShutdown, so that the client gets EIO
		}
		return nil
	}

	working, fail := context.WithCancelCause(context.Background())
	return &servedDisk{working: working, fail: fail, connections: reconnect.Session[*nbd.Remote]{
		Open: open, Unavailable: nbd.ErrShutdown, Wait: wait,
		Delays: sleep.Backoff{Min: 20 * time.Millisecond, Max: time.Second},
	}}
}

func (d *servedDisk) List(context.Context) ([]string, error)           { return []string{""}, nil }
func (d *servedDisk) Stat(context.Context, string) (nbd.Info, error)   { return d.info, nil }
func (d *servedDisk) Open(context.Context, string) (nbd.Device, error) { return d, nil }
func (d *servedDisk) Info() nbd.Info                                   { return d.info }
func (d *servedDisk) Life() context.Context                            { return context.Background() }
func (d *servedDisk) Close(bool) error                                 { return nil }

// do sends a request, and remembers a failure that its client has not caused.
func (d *servedDisk) do(ctx context.Context, request func(*nbd.Remote) error) error {
	err := d.connections.Do(ctx, request)
	if err != nil && ctx.Err() == nil && !errors.Is(err, nbd.ErrInvalid) {
		d.fail(err)
	}
	return err
}

func (d *servedDisk) Read(ctx context.Context, off, n int64) (data []byte, err error) {
	err = d.do(ctx, func(remote *nbd.Remote) (err error) {
		data, err = remote.Read(ctx, off, n)
		return err
	})
	return data, err
}

func (d *servedDisk) Extents(ctx context.Context, off, n int64, limit int) (extents []nbd.Extent, err error) {
	err = d.do(ctx, func(remote *nbd.Remote) (err error) {
		extents, err = remote.Extents(ctx, off, n, limit)
		return err
	})
	return extents, err
}

func (d *servedDisk) WriteAt(ctx context.Context, p []byte, off int64) error {
	return d.do(ctx, func(remote *nbd.Remote) error { return remote.WriteAt(ctx, p, off) })
}

func (d *servedDisk) Flush(ctx context.Context) error {
	return d.do(ctx, func(remote *nbd.Remote) error { return remote.Flush(ctx) })
}

func (d *servedDisk) Discard(ctx context.Context, off, n int64) error {
	return d.do(ctx, func(remote *nbd.Remote) error { return remote.Discard(ctx, off, n) })
}

func (d *servedDisk) Zero(ctx context.Context, off, n int64, punch bool) error {
	return d.do(ctx, func(remote *nbd.Remote) error { return remote.Zero(ctx, off, n, punch) })
}
