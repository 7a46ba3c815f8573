package job

import (
	"context"
	"errors"
	"fmt"
	"math"
	"sync"
	"time"

	"github.com/localsnap/localsnap/chunkserver/nbd"
	"github.com/localsnap/localsnap/chunkserver/sleep"
	"github.com/localsnap/localsnap/cluster/local"
	"github.com/localsnap/localsnap/internal/backoff"
	"github.com/localsnap/localsnap/internal/tunnel"
)

// serve serves a job that has a socket instead of a directory.
func (h *Holder) serve(ctx context.Context, await awaitVerdict) error {
	listener, err := local.ListenAt(h.spec.Socket)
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

	disk := &servedDisk{gateway: h.gateway(), export: c.Export(), patience: h.spec.Patience}
	defer disk.disconnect()
	err = disk.do(ctx, func(remote *nbd.Remote) error {
		disk.info = nbd.Info{Size: remote.Info().Size}
		return nil
	})
	if err != nil {
		return err
	}

	serving, stop := context.WithCancel(ctx)
	served := make(chan error, 1)
	go func() { served <- (&nbd.Server{Exports: disk}).Serve(serving, listener) }()
	await(PrivateCopy)
	stop()
	return <-served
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
	gateway  nbd.Client
	export   string
	patience time.Duration
	info     nbd.Info

	mu     sync.Mutex  // held while connecting, so that all requests wait for the same connection
	remote *nbd.Remote // nil before the first connection
	number uint64      // of the latest connection; the cluster rejects the late writes of earlier ones
}

// do repeats a request until the cluster has replied to it, for up to the disk's patience.
func (d *servedDisk) do(ctx context.Context, request func(*nbd.Remote) error) error {
	began := time.Now()
	delays := backoff.Delays{Min: 20 * time.Millisecond, Max: time.Second}
	for {
		remote, err := d.connection(ctx)
		if err == nil {
			err = request(remote)
		}
		if !errors.Is(err, nbd.ErrShutdown) {
			return err
		}
		if time.Since(began) > d.patience || sleep.For(ctx, delays.Next()) != nil {
			return fmt.Errorf("the cluster is unreachable: %v", err) // without ErrShutdown, so that the client gets EIO
		}
	}
}

func (d *servedDisk) connection(ctx context.Context) (_ *nbd.Remote, err error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.remote != nil && d.remote.Life().Err() == nil {
		return d.remote, nil
	}

	d.number++
	seconds := min(d.patience/time.Second, math.MaxUint32)
	d.remote, err = d.gateway.Open(ctx, fmt.Sprintf("%s//io-timeout=%d//connection=%d", d.export, seconds, d.number))
	return d.remote, err
}

func (d *servedDisk) disconnect() {
	if d.remote != nil {
		d.remote.Close(true)
	}
}

func (d *servedDisk) List(context.Context) ([]string, error)           { return []string{""}, nil }
func (d *servedDisk) Stat(context.Context, string) (nbd.Info, error)   { return d.info, nil }
func (d *servedDisk) Open(context.Context, string) (nbd.Device, error) { return d, nil }
func (d *servedDisk) Info() nbd.Info                                   { return d.info }
func (d *servedDisk) Life() context.Context                            { return context.Background() }
func (d *servedDisk) Close(bool) error                                 { return nil }

func (d *servedDisk) Read(ctx context.Context, off, n int64) (data []byte, err error) {
	err = d.do(ctx, func(remote *nbd.Remote) (err error) {
		data, err = remote.Read(ctx, off, n)
		return err
	})
	return data, err
}

func (d *servedDisk) Extents(ctx context.Context, off, n int64) (extents []nbd.Extent, err error) {
	err = d.do(ctx, func(remote *nbd.Remote) (err error) {
		extents, err = remote.Extents(ctx, off, n)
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
