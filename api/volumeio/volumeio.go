// Package volumeio reads and writes volumes through the address of the HTTP API, also behind a load balancer. It works
// on every operating system. The client needs a token from "localsnap token create --data" that is not read-only.
//
// If a server or the balancer fails, reads and writes wait, and resume on a new connection. The package does not
// decrypt: an encrypted volume reads as its LUKS image.
package volumeio

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"slices"
	"sync"
	"time"

	"github.com/google/uuid"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/chunkserver/buffer"
	"github.com/localsnap/localsnap/chunkserver/nbd"
	"github.com/localsnap/localsnap/chunkserver/nbd/reconnect"
)

const (
	// maxRequest is the size of the requests into which a large read or write is split, in bytes.
	maxRequest = 4 << 20
	// releaseTimeout bounds how long Close tries to end the reservation.
	releaseTimeout = 30 * time.Second
)

// Options select a volume, or one of its snapshots.
type Options struct {
	User     string // the owner
	File     string // the volume's path
	Snapshot string // the name of a snapshot; empty for the volume itself
	ReadOnly bool   // implied for a snapshot
}

// A Volume is an open volume or snapshot. It is safe for concurrent use, and concurrent calls run in parallel.
type Volume struct {
	name    string
	size    int64
	session *session
	close   func() error
}

// Open opens a volume or snapshot. ctx also applies to the Volume: when it ends, all reads and writes fail.
//
// Open reserves a volume, which excludes other writers until [Volume.Close]. If the program exits without that call,
// the reservation stays until "localsnap reservation delete" ends it. A snapshot gets no reservation.
func Open(ctx context.Context, api *client.Client, o Options) (*Volume, error) {
	name, find := o.File, reserve
	if o.Snapshot != "" {
		name, find = o.File+"@"+o.Snapshot, findSnapshot
	}
	t, err := find(ctx, api, o)
	if err != nil {
		return nil, &fs.PathError{Op: "open", Path: name, Err: err}
	}

	v := &Volume{name: name, session: newSession(ctx, api, t.export)}
	v.close = sync.OnceValue(func() error {
		v.session.close()
		return t.release()
	})

	err = v.session.do(func(_ context.Context, r *nbd.Remote) error {
		v.size = r.Info().Size
		return nil
	})
	if err != nil {
		return nil, errors.Join(v.failure("open", err), v.Close())
	}
	return v, nil
}

// A target identifies the data by a UUID, so that a new connection finds the same data even if its name is reused.
type target struct {
	export  func(connection uint64) string
	release func() error
}

func reserve(ctx context.Context, api *client.Client, o Options) (target, error) {
	machine, _ := os.Hostname() // it only informs operators
	r, err := api.CreateReservation(ctx, client.CreateReservationRequest{
		User: o.User, File: o.File, Readonly: o.ReadOnly,
		Machine: cmp.Or(machine, "unknown"), Device: uuid.NewString(), Purpose: fmt.Sprint("process ", os.Getpid()),
	})
	if err != nil {
		return target{}, err
	}

	export := func(connection uint64) string { return reconnect.Numbered(r.Export(), connection) }
	release := func() error {
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), releaseTimeout)
		defer cancel()

		if err := api.DeleteReservation(ctx, client.DeleteReservationRequest{User: o.User, UUID: r.UUID}); err != nil {
			return fmt.Errorf("%s stays reserved until you run localsnap reservation delete disk:%s: %w", o.File, r.UUID, err)
		}
		return nil
	}
	return target{export, release}, nil
}

func findSnapshot(ctx context.Context, api *client.Client, o Options) (target, error) {
	found, err := api.GetFileSnapshotInfo(ctx, client.SnapshotInfoRequest{User: o.User, File: o.File, Name: o.Snapshot})
	if err != nil {
		return target{}, err
	}
	if len(found.Snapshots) == 0 {
		return target{}, &client.Error{Code: client.NotExist, Message: client.NotExist.Message(), Detail: "the snapshot does not exist"}
	}

	export := func(uint64) string { return "backup:" + found.Snapshots[0].UUID }
	return target{export, func() error { return nil }}, nil
}

// Size returns the size in bytes that the volume had when it was opened.
func (v *Volume) Size() int64 { return v.size }

// ReadAt implements [io.ReaderAt].
func (v *Volume) ReadAt(p []byte, off int64) (n int, err error) {
	if off < 0 {
		return 0, v.failure("read", fmt.Errorf("the offset %d is negative", off))
	}

	available := min(int64(len(p)), max(0, v.size-off))
	for part := range slices.Chunk(p[:available], maxRequest) {
		err := v.session.do(func(ctx context.Context, r *nbd.Remote) error {
			data, err := r.Read(ctx, off+int64(n), int64(len(part)))
			if err == nil {
				copy(part, data)
				buffer.Give(data)
			}
			return err
		})
		if err != nil {
			return n, v.failure("read", err)
		}
		n += len(part)
	}

	if n < len(p) {
		return n, io.EOF
	}
	return n, nil
}

// WriteAt implements [io.WriterAt]. The data is durable when it returns. After an error, any part of p may have been
// written. A write that does not fit in the volume changes nothing.
func (v *Volume) WriteAt(p []byte, off int64) (n int, err error) {
	if off < 0 || int64(len(p)) > v.size-off {
		return 0, v.failure("write", fmt.Errorf("offset %d and length %d are outside the volume, whose size is %d", off, len(p), v.size))
	}

	for part := range slices.Chunk(p, maxRequest) {
		err := v.session.do(func(ctx context.Context, r *nbd.Remote) error { return r.WriteAt(ctx, part, off+int64(n)) })
		if err != nil {
			return n, v.failure("write", err)
		}
		n += len(part)
	}
	return n, nil
}

// Close aborts the calls in progress, and ends the reservation. It works also after the context of Open has ended.
func (v *Volume) Close() error { return v.close() }

func (v *Volume) failure(op string, err error) error {
	return &fs.PathError{Op: op, Path: v.name, Err: err}
}
