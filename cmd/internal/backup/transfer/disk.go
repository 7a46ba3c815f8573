package transfer

import (
	"context"
	"fmt"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/chunkserver/buffer"
	"github.com/localsnap/localsnap/chunkserver/nbd"
	"github.com/localsnap/localsnap/cmd/internal/backup"
)

// Disk is the snapshot that [Cluster.Export] reads, or the volume that [Cluster.Import] writes. Except
// for Grow, its methods are safe for concurrent use. They retry while the gateway is unreachable.
type Disk struct {
	cluster *Cluster
	device  *device
	volume  string
	size    int64
	exact   bool // see ImportOptions

	leftovers *leftovers // nil unless an import resumes
	earlier   int64      // the size that the volume had then
}

// Size returns the size in bytes.
func (d *Disk) Size() int64 { return d.size }

// ReadAt fills p, which holds at most 32 MiB, with the bytes at off.
func (d *Disk) ReadAt(ctx context.Context, p []byte, off int64) error {
	return d.device.do(ctx, func(r *nbd.Remote) error {
		data, err := r.Read(ctx, off, int64(len(p)))
		if err == nil {
			copy(p, data)
			buffer.Give(data)
		}
		return err
	})
}

// Allocated returns, in order, the ranges in [off, off+n) that may hold data.
func (d *Disk) Allocated(ctx context.Context, off, n int64) ([]backup.Range, error) {
	return d.device.extents(ctx, off, n)
}

// WriteAt stores p, which holds at most 32 MiB, at off.
func (d *Disk) WriteAt(ctx context.Context, p []byte, off int64) error {
	if d.leftovers != nil {
		if present, err := d.leftovers.supply(ctx, p, off); err != nil || present {
			return err
		}
	}
	return d.device.write(ctx, p, off)
}

func (d *Disk) flush(ctx context.Context) error {
	return d.device.do(ctx, func(r *nbd.Remote) error { return r.Flush(ctx) })
}

// volumeSize returns the size of the smallest volume that holds size bytes.
func volumeSize(size int64, exact bool) uint64 {
	unit, least := uint64(1<<30), uint64(1<<30)
	if exact {
		unit, least = 4<<10, 64<<10
	}
	return max((uint64(size)+unit-1)/unit*unit, least)
}

// Grow extends the volume to size bytes, rounded up like [ImportOptions.Size].
func (d *Disk) Grow(ctx context.Context, size int64) error {
	if wanted := int64(volumeSize(size, d.exact)); wanted <= d.earlier {
		d.size = wanted
		return nil
	}
	// The flush also proves that the reservation still holds, so the path is still this volume's.
	if err := d.flush(ctx); err != nil {
		return err
	}
	c := d.cluster
	if err := send(ctx, c, c.API.Extend, client.ExtendRequest{User: c.User, File: d.volume, Bytes: volumeSize(size, d.exact)}); err != nil {
		return err
	}
	d.device.close(true) // NBD reports the size only in the handshake
	return d.device.do(ctx, func(r *nbd.Remote) error {
		d.size = r.Info().Size
		if d.size < size {
			return fmt.Errorf("%s was extended, but the gateway reports only %d bytes", d.volume, d.size)
		}
		return nil
	})
}
