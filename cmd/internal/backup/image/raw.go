package image

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"

	"golang.org/x/sync/errgroup"
	"golang.org/x/sys/unix"

	"github.com/localsnap/localsnap/chunkserver/buffer"
	"github.com/localsnap/localsnap/cmd/internal/backup"
	"github.com/localsnap/localsnap/cmd/internal/backup/nbdserve"
)

// rawFile is a raw image in a regular file or on a block device. It implements nbdserve.Disk.
type rawFile struct {
	file *os.File
	size int64
}

func (f rawFile) Size() int64 { return f.size }

func (f rawFile) ReadAt(_ context.Context, p []byte, off int64) error {
	_, err := f.file.ReadAt(p, off)
	if err == io.EOF {
		return f.shrunk()
	}
	return err
}

func (f rawFile) shrunk() error { return fmt.Errorf("%s has shrunk while it was read", f.file.Name()) }

func (f rawFile) Allocated(_ context.Context, off, n int64) (ranges []backup.Range, err error) {
	for end := off + n; off < end; {
		data, err := f.file.Seek(off, unix.SEEK_DATA)
		if errors.Is(err, unix.ENXIO) { // a hole up to the end of the file
			if size, err := f.file.Seek(0, io.SeekEnd); err == nil && size < f.size {
				return nil, f.shrunk()
			}
			break
		}
		if errors.Is(err, unix.EINVAL) { // a block device, or a file system without SEEK_DATA
			return append(ranges, backup.Range{Offset: off, Length: end - off}), nil
		}
		if err != nil || data >= end {
			return ranges, err
		}
		if off, err = f.file.Seek(data, unix.SEEK_HOLE); err != nil {
			return nil, err
		}
		ranges = append(ranges, backup.Range{Offset: data, Length: min(off, end) - data})
	}
	return ranges, nil
}

// copySparse copies the nonzero blocks of a disk to a destination that reads as zeros.
func copySparse(ctx context.Context, from nbdserve.Disk, write writeFunc, p *Progress) error {
	from, err := p.measure(ctx, from)
	if err != nil {
		return err
	}
	group, inner := errgroup.WithContext(ctx)
	budget := newReadBudget()
	err = eachRange(ctx, from, func(r backup.Range) error {
		for off, end := r.Offset, r.Offset+r.Length; off < end; off += chunkSize {
			n := int(min(chunkSize, end-off))
			if err := budget.take(inner, n); err != nil {
				return err
			}
			group.Go(func() error {
				defer budget.give(n)
				data := buffer.Take(n)
				defer buffer.Give(data)
				if err := from.ReadAt(inner, data, off); err != nil {
					return err
				}
				defer p.done.Add(int64(len(data)))
				return writeSparse(inner, write, data, off)
			})
		}
		return nil
	})
	if failure := group.Wait(); failure != nil {
		return failure
	}
	return err
}

// Stream writes a disk to w as a raw image. It does not read the holes.
func Stream(ctx context.Context, from nbdserve.Disk, w io.Writer, p *Progress) error {
	p.total.Store(from.Size())
	// chunk is a hole or, if data is set, a read that runs ahead of the writer.
	type chunk struct {
		hole int64
		data []byte
		err  chan error
	}
	ctx, cancel := context.WithCancel(ctx)
	var readers errgroup.Group
	queue := make(chan chunk, readsAtOnce)
	budget := newReadBudget()
	readers.Go(func() error {
		defer close(queue)
		var at int64
		err := eachRange(ctx, from, func(r backup.Range) error {
			for off, end := r.Offset, r.Offset+r.Length; off < end; off += chunkSize {
				n := int(min(chunkSize, end-off))
				if err := budget.take(ctx, n); err != nil {
					return err
				}
				c := chunk{off - at, buffer.Take(n), make(chan error, 1)}
				readers.Go(func() error { c.err <- from.ReadAt(ctx, c.data, off); return nil })
				at = off + int64(len(c.data))
				queue <- c
			}
			return nil
		})
		if err == nil {
			queue <- chunk{hole: from.Size() - at}
		}
		return err
	})
	write := func(data []byte) error {
		_, err := w.Write(data)
		p.done.Add(int64(len(data)))
		return errors.Join(err, ctx.Err())
	}
	var err error
	for c := range queue { // drained even after an error, so that the sender never blocks
		for ; c.hole > 0 && err == nil; c.hole -= chunkSize {
			err = write(zeros[:min(c.hole, chunkSize)])
		}
		if c.data != nil && err == nil {
			err = <-c.err
			if err == nil {
				err = write(c.data)
			}
			budget.give(len(c.data))
			buffer.Give(c.data)
		}
		if err != nil {
			cancel()
		}
	}
	failure := readers.Wait()
	cancel()
	if err != nil {
		return err
	}
	return failure
}

// CopyStream copies a raw image of unknown size, and grows the destination as needed.
func CopyStream(ctx context.Context, r io.Reader, to Destination, p *Progress) (size int64, err error) {
	group, inner := errgroup.WithContext(ctx)
	group.SetLimit(chunksAtOnce)
	for err == nil {
		var data []byte
		if data, err = readChunk(inner, r); len(data) == 0 {
			break
		}
		off := size
		size += int64(len(data))
		if size > to.Size() {
			if err := group.Wait(); err != nil {
				return 0, err
			}
			if err := to.Grow(ctx, size); err != nil {
				return 0, err
			}
			group, inner = errgroup.WithContext(ctx)
			group.SetLimit(chunksAtOnce)
		}
		writing := inner
		group.Go(func() error {
			defer buffer.Give(data)
			defer p.done.Add(int64(len(data)))
			return writeSparse(writing, to.WriteAt, data, off)
		})
	}
	if failure := group.Wait(); failure != nil || err == io.EOF {
		return size, failure
	}
	return size, err
}

// readChunk reads a full chunk, or returns the last bytes with io.EOF. A read from standard input
// cannot be interrupted: if ctx ends, the goroutine remains until that read returns or the process exits.
func readChunk(ctx context.Context, r io.Reader) ([]byte, error) {
	data, done := buffer.Take(chunkSize), make(chan error, 1)
	go func() {
		n, err := io.ReadFull(r, data)
		data = data[:n]
		if err == io.ErrUnexpectedEOF {
			err = io.EOF
		}
		done <- err
	}()
	select {
	case err := <-done:
		return data, err
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}
