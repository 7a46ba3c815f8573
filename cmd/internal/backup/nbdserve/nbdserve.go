// Package nbdserve exports one disk, such as a backup or a volume that is being imported, over NBD.
// It serves users' clients as well as the programs that commands start, qemu-img and nbdfuse.
package nbdserve

import (
	"context"
	"errors"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"sync"

	"github.com/localsnap/localsnap/chunkserver/buffer"
	"github.com/localsnap/localsnap/chunkserver/nbd"
	"github.com/localsnap/localsnap/cmd/internal/backup"
	"github.com/localsnap/localsnap/internal/local"
)

// Disk is a sparse, readable disk. Its methods are called concurrently, with ranges within its size.
type Disk interface {
	// Size returns the size in bytes.
	Size() int64
	// ReadAt fills p with the bytes at off.
	ReadAt(ctx context.Context, p []byte, off int64) error
	// Allocated returns, in order, the ranges in [off, off+n) that may hold data. The rest reads as zeros.
	Allocated(ctx context.Context, off, n int64) ([]backup.Range, error)
}

// Export is a disk that is served under any export name.
type Export struct {
	Disk Disk
	// Write stores p at off. If it is nil, the export is read-only. Flush requests have no effect, so the
	// caller must make the data durable afterward if it needs that.
	Write func(ctx context.Context, p []byte, off int64) error
	// Single tells clients to use only one connection.
	Single bool
	// Log receives failed requests. It may be nil.
	Log *slog.Logger
}

// Serve serves the export until ctx ends, and then closes l.
func (e Export) Serve(ctx context.Context, l net.Listener) error {
	return (&nbd.Server{Exports: &device{Export: e}, Log: e.Log}).Serve(ctx, l)
}

// Private is an export on a Unix socket that only this user can reach.
type Private struct {
	// Socket is the path of the socket, in a temporary directory of its own.
	Socket string

	device *device
	stop   context.CancelFunc
	done   chan error
}

// Start serves the export in the background, until Close is called.
func (e Export) Start() (*Private, error) {
	dir, err := os.MkdirTemp("", "localsnap-")
	if err != nil {
		return nil, err
	}
	p := &Private{Socket: filepath.Join(dir, "nbd"), device: &device{Export: e}, done: make(chan error, 1)}
	l, err := local.ListenAt(p.Socket)
	if err != nil {
		return nil, errors.Join(err, p.Unlink())
	}
	ctx, stop := context.WithCancel(context.Background())
	p.stop = stop
	go func() { p.done <- (&nbd.Server{Exports: p.device, Log: e.Log}).Serve(ctx, l) }()
	return p, nil
}

// Unlink removes the socket and its directory. Established connections continue.
func (p *Private) Unlink() error { return os.RemoveAll(filepath.Dir(p.Socket)) }

// Close stops the server and waits for it. It returns the first error of the disk, which NBD reports
// to clients only as an error number.
func (p *Private) Close() error {
	p.stop()
	err := errors.Join(<-p.done, p.Unlink())
	p.device.mu.Lock()
	defer p.device.mu.Unlock()
	return errors.Join(p.device.failure, err)
}

// device implements nbd.Exports, and nbd.Device for all connections.
type device struct {
	Export

	mu      sync.Mutex
	failure error // the first error of the disk; guarded by mu
}

func (d *device) List(context.Context) ([]string, error)           { return []string{""}, nil }
func (d *device) Stat(context.Context, string) (nbd.Info, error)   { return d.Info(), nil }
func (d *device) Open(context.Context, string) (nbd.Device, error) { return d, nil }
func (d *device) Life() context.Context                            { return context.Background() }
func (d *device) Flush(context.Context) error                      { return nil }
func (d *device) Discard(context.Context, int64, int64) error      { return nil }
func (d *device) Close(bool) error                                 { return nil }

func (d *device) Info() nbd.Info {
	return nbd.Info{Size: d.Disk.Size(), ReadOnly: d.Write == nil, Single: d.Single}
}

// record remembers err if it is the first failure, and returns it.
func (d *device) record(ctx context.Context, err error) error {
	if err != nil && ctx.Err() == nil {
		d.mu.Lock()
		defer d.mu.Unlock()
		if d.failure == nil {
			d.failure = err
		}
	}
	return err
}

func (d *device) Read(ctx context.Context, off, n int64) ([]byte, error) {
	p := buffer.Take(int(n))
	if err := d.Disk.ReadAt(ctx, p, off); err != nil {
		buffer.Give(p)
		return nil, d.record(ctx, err)
	}
	return p, nil
}

func (d *device) WriteAt(ctx context.Context, p []byte, off int64) error {
	return d.record(ctx, d.Write(ctx, p, off))
}

func (d *device) Zero(ctx context.Context, off, n int64, _ bool) error {
	zeros := make([]byte, min(n, 1<<20))
	for end := off + n; off < end; off += int64(len(zeros)) {
		if err := d.WriteAt(ctx, zeros[:min(int64(len(zeros)), end-off)], off); err != nil {
			return err
		}
	}
	return nil
}

// Extents stops at the next GiB boundary, so that a request needs at most one block list of a backup.
func (d *device) Extents(ctx context.Context, off, n int64, limit int) (all []nbd.Extent, err error) {
	const gib = 1 << 30
	ranges, end, err := d.firstRanges(ctx, off, min(off+n, off/gib*gib+gib), limit)
	if err != nil {
		return nil, d.record(ctx, err)
	}
	for _, r := range append(ranges, backup.Range{Offset: end}) {
		if r.Offset > off {
			all = append(all, nbd.Extent{Length: r.Offset - off, Hole: true, Zero: true})
		}
		if r.Length > 0 {
			all = append(all, nbd.Extent{Length: r.Length})
		}
		off = r.Offset + r.Length
	}
	return all, nil
}

// firstRanges returns the allocated ranges of [off, end), a prefix of [off, last) that is either all of it or has more than
// limit ranges. It tries ever longer prefixes, so that its cost depends on the limit, and not on the ranges beyond it.
func (d *device) firstRanges(ctx context.Context, off, last int64, limit int) (ranges []backup.Range, end int64, err error) {
	const firstLength, growth = 256 << 10, 16
	for length := int64(firstLength); ; length *= growth {
		end = min(off+length, last)
		ranges, err = d.Disk.Allocated(ctx, off, end-off)
		if err != nil || end == last || len(ranges) > limit {
			return ranges, end, err
		}
	}
}
