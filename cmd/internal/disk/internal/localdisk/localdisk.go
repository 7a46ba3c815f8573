// Package localdisk serves a reserved volume from this machine's drive, as far as it can.
//
//	reads and writes ── overlay ── unitcache ── upstream ── cluster
//	                       └─────── Upload ────────┘
//
// The cluster gets no write before Upload, and Upload first closes the cache. So the content below the cache never
// changes, and the cache never holds a write of this disk.
//
// # Parts
//
// The process localsnap-disk is built from four packages, which know nothing of FUSE or jobs:
//
//	localdisk  joins the others, keeps the connection to the cluster, and uploads
//	overlay    the job's writes, in unlinked files with checksums
//	unitcache  what jobs have read, compared by SHA-256 with a conditional NBD read, and the prefetches
//	localdir   safe access to the directory, its size limit, and eviction
package localdisk

import (
	"context"
	"time"

	"github.com/localsnap/localsnap/chunkserver/buffer"
	"github.com/localsnap/localsnap/chunkserver/nbd"
	"github.com/localsnap/localsnap/cmd/internal/disk/internal/localdir"
	"github.com/localsnap/localsnap/cmd/internal/disk/internal/overlay"
	"github.com/localsnap/localsnap/cmd/internal/disk/internal/unitcache"
)

// Options describe a disk.
type Options struct {
	Gateway nbd.Client
	Export  string // of a reservation that no other disk uses
	// Patience is how long a request may wait for the cluster. The whole disk fails after that time.
	Patience time.Duration
	// ConfirmEnd is called when the gateway does not know the export. It returns an error if the reservation has
	// ended, and the disk then fails with that error.
	ConfirmEnd func(context.Context) error

	User, Volume string // select the cache, and its list of hashes
	Striped      bool
}

// A Disk is an open volume whose changes stay on this machine. It is safe for concurrent use.
type Disk struct {
	*overlay.Overlay
	dir      *localdir.Dir
	cache    *unitcache.Cache
	upstream *upstream
	size     int64
}

// Open connects to the volume. ctx limits only this call. The disk closes dir, also if Open fails.
func Open(ctx context.Context, dir *localdir.Dir, o Options) (*Disk, error) {
	u, err := connect(ctx, o)
	if err != nil {
		dir.Close()
		return nil, err
	}

	d := &Disk{dir: dir, upstream: u, size: u.current.Load().Info().Size}
	d.cache = unitcache.Open(dir, u, unitcache.Options{User: o.User, Volume: o.Volume, Size: d.size, Striped: o.Striped})
	if d.Overlay, err = overlay.New(u.life, d.cache, dir); err != nil {
		d.Close()
		return nil, err
	}
	return d, nil
}

// Size returns the size in bytes that the volume had when it was opened.
func (d *Disk) Size() int64 { return d.size }

// Close fails the requests in flight, and discards the local changes. Unless the disk has failed before, the cause of
// its Life becomes context.Canceled.
func (d *Disk) Close() {
	d.upstream.end(nil)
	d.cache.Close()
	d.upstream.close()

	if d.Overlay != nil {
		d.Overlay.Close()
	}
	d.dir.Close()
}

// Exports offers the disk to NBD clients, under any name.
func (d *Disk) Exports() nbd.Exports { return export{d} }

// An export implements nbd.Exports, and nbd.Device for all clients.
type export struct{ disk *Disk }

func (e export) List(context.Context) ([]string, error)           { return []string{""}, nil }
func (e export) Stat(context.Context, string) (nbd.Info, error)   { return e.Info(), nil }
func (e export) Open(context.Context, string) (nbd.Device, error) { return e, nil }
func (e export) Info() nbd.Info                                   { return nbd.Info{Size: e.disk.size} }
func (e export) Life() context.Context                            { return context.Background() }
func (e export) Close(bool) error                                 { return nil }
func (e export) Flush(context.Context) error                      { return context.Cause(e.disk.Life()) }

func (e export) WriteAt(_ context.Context, p []byte, off int64) error { return e.disk.WriteAt(p, off) }
func (e export) Discard(_ context.Context, off, n int64) error        { return e.disk.Zero(off, n) }
func (e export) Zero(_ context.Context, off, n int64, _ bool) error   { return e.disk.Zero(off, n) }

func (e export) Read(ctx context.Context, off, n int64) ([]byte, error) {
	data := buffer.Take(int(n))
	if err := e.disk.ReadAt(ctx, data, off); err != nil {
		return nil, err
	}
	return data, nil
}

// Extents describes the start of a range. It takes at most one round trip, however many changes the range has.
func (e export) Extents(ctx context.Context, off, n int64, limit int) (extents []nbd.Extent, err error) {
	base := []nbd.Extent{{Length: n}}
	if state, end := e.disk.SpanAt(off, off+n); state != overlay.Unchanged {
		base[0].Length = end - off
	} else if base, err = e.disk.upstream.extents(ctx, off, n, limit); err != nil {
		return nil, err
	}

	for _, unchanged := range base {
		for last := off + unchanged.Length; off < last; {
			state, end := e.disk.SpanAt(off, last)
			extents = append(extents, extentOf(state, unchanged, end-off))
			off = end
		}
	}
	return extents, context.Cause(e.disk.Life())
}

// extentOf describes n bytes that have one state, and lie within one extent of the cluster's volume.
func extentOf(state overlay.State, base nbd.Extent, n int64) nbd.Extent {
	if state == overlay.Unchanged {
		base.Length = n
		return base
	}

	isZeroed := state == overlay.Zeroed
	return nbd.Extent{Length: n, Hole: isZeroed, Zero: isZeroed}
}
