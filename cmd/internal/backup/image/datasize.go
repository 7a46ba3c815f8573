package image

import (
	"context"
	"sync/atomic"

	"github.com/localsnap/localsnap/cmd/internal/backup"
)

// DataSize returns the bytes that CopyTo would write, or 0 for an image that can be read only once. Unless
// exact is set, it does not read the data, and so also counts the blocks that contain only zeros.
func (in *Input) DataSize(ctx context.Context, exact bool) (uint64, error) {
	switch {
	case in.stream != nil:
		return 0, nil
	case exact:
		sink := &countingDisk{size: in.Size}
		err := in.CopyTo(ctx, sink, new(Progress))
		return sink.written.Load(), err
	case in.qemu != nil:
		bytes, err := in.qemu.allocated(ctx)
		return uint64(bytes), err
	}
	var p Progress
	_, err := p.measure(ctx, rawFile{in.file, in.Size})
	bytes, _ := p.Get()
	return bytes, err
}

// countingDisk is a Destination that discards its data.
type countingDisk struct {
	size    int64
	written atomic.Uint64 // bytes
}

func (d *countingDisk) Size() int64 { return d.size }

func (*countingDisk) ReadAt(_ context.Context, p []byte, _ int64) error {
	clear(p)
	return nil
}

func (*countingDisk) Allocated(context.Context, int64, int64) ([]backup.Range, error) {
	return nil, nil
}

func (d *countingDisk) WriteAt(_ context.Context, p []byte, _ int64) error {
	d.written.Add(uint64(len(p)))
	return nil
}

func (d *countingDisk) Grow(_ context.Context, size int64) error {
	d.size = size
	return nil
}
