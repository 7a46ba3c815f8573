// Package volume gives a gateway process byte-level access to a cluster's volumes.
//
// A [Session] holds the process's connections to the cluster. A [Volume] is attached through a
// session and belongs to it until the volume is closed or revoked. A request is split into
// pieces, each within one chunk, which go to the primaries of their copysets in parallel. Each
// piece is retried, with newer maps and connections, until it gets a reply. A "change" is a
// write, zero or discard.
//
// Retrying a write is idempotent because:
//
//   - Changes to the same blocks run serially, in arrival order, so no acknowledged write can
//     fall between a write and its retry. Only a write that has taken no effect gives up its
//     place, to wait for space (space.go).
//   - A change with an unknown outcome outlives a caller that cancels it. It keeps its blocks
//     locked and is retried from a copy of its data until the outcome is known. A delayed
//     duplicate is then either ordered before the retry or dropped.
//   - A new connection uses the same session name, and the chunkserver tears down the old
//     connection completely before it accepts the new one.
//
// A snapshot is a single point in time because:
//
//   - The leader cuts the writes: it tells the volume to stamp later changes with the next
//     sequence number. Once every earlier change has an outcome, the leader commits the
//     snapshot, which contains the changes with lower numbers. No change waits for this.
//   - A newer change may overtake one that was in flight at the cut. The copyset then rejects
//     the older change, which is stamped again. It was not acknowledged, so it may fall on
//     either side of the cut.
//   - Changes to the same blocks run serially, so their numbers grow in execution order.
//
// After the attachment is lost, a read never returns a later writer's data, because:
//
//   - A chunkserver that knows of a later writer rejects the reads of an earlier one. A primary
//     that is cut off together with the gateway knows of none, and still returns the writer's own
//     last data, which may be stale. It commits no write, and the volume is detached when the
//     gateway reaches the leader. Writers hold no lease, so that their I/O does not depend on the
//     metadata servers.
//   - Chunkservers do not fence readers, so readers hold a lease. A read is valid only if the
//     leader is known to have held the reader's attachment at that time.
//
// A read goes to an in-sync secondary instead of the primary if that is in the same process
// (local.go).
//
// A read takes the steps below. A local secondary takes the second and the third, but leaves blocks with
// uncommitted writes to the primary. Random reads avoid a local hard disk that has the longer queue (balance.go).
//
//  1. The reader of the NBD connection splits the request by chunk, and sends each piece with the volume's
//     view to the primary. Within one process, that is a direct call.
//  2. The primary's store finds each block in the newest layer that the view sees. The connection's reader
//     serves a small read from the page cache, or submits it to io_uring. A read that is large or may block gets
//     its own goroutine. While clients write, a slow drive gets only a few reads at a time (package diskload).
//  3. The primary verifies each block's checksum, and repairs a corrupt block from another replica. After the
//     read it checks its epoch and the token, so a deposed primary or a fenced gateway gets no newer data.
//  4. The reader of the chunkserver connection receives the data, and queues the NBD reply.
//
// Chunks are read and written in blocks. A change to part of a block is a read-modify-write
// under the block's lock.
package volume

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"time"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/internal/fairshare"
	"github.com/localsnap/localsnap/chunkserver/latency"
	"github.com/localsnap/localsnap/chunkserver/meter"
	"github.com/localsnap/localsnap/chunkserver/wire"
)

// ErrDetached means that the volume was closed or the cluster ended its attachment. It is
// permanent.
var ErrDetached = errors.New("volume is detached")

// Volume is an open volume or snapshot. Its methods may be called concurrently. Offsets and
// lengths are in bytes and need no alignment. A range beyond Size fails with chunk.ErrInvalid,
// a change to a read-only volume with wire.ErrReadOnly, and one that would remove the LUKS header of an encrypted
// volume with ErrRemovesHeader.
//
// I/O survives the failure of chunkservers and of the metadata leader: a request waits until
// its context ends. It fails permanently with ErrDetached, chunk.ErrNoSpace, chunk.ErrDamaged,
// or any other error that a chunkserver reports.
type Volume struct {
	session    *Session
	volume     wire.Volume
	readOnly   bool
	header     headerGuard
	attachment *attachment
	locks      *rangeLock
	permits    permits       // for local reads
	readEnd    atomic.Uint64 // chunk index and offset at which the last read ended; see diverts
	data       *Diff         // the ranges that hold data
	requests   tally         // in flight, including changes that their callers have canceled
	waits      waits
	traffic    meter.Traffic
	latency    latency.Meter
	pace       atomic.Pointer[pace] // nil: there is no limit
	throttle   atomic.Pointer[pace] // of a move; nil if there is none

	largeTrim   chan struct{} // a semaphore; see zero
	window      *fairshare.Window
	shortage    *shortage
	lastRefusal *atomic.Pointer[time.Time] // see Session.lastRefusalIn

	ctx    context.Context // for changes that their callers have canceled
	cancel context.CancelFunc

	wanted context.Context // see Wanted
	want   context.CancelCauseFunc
}

func newVolume(s *Session, opened wire.Opened, readOnly bool) *Volume {
	v := &Volume{
		session:    s,
		volume:     opened.Volume,
		readOnly:   readOnly || opened.Volume.ReadOnly,
		header:     headerGuard{on: opened.KeepsHeader},
		attachment: newAttachment(opened),
		locks:      newRangeLock(),

		largeTrim:   make(chan struct{}, 1),
		window:      fairshare.NewWindow(),
		shortage:    newShortage(),
		lastRefusal: s.lastRefusalIn(opened.Volume.Range),
	}
	v.data = newDiff(v, nil)
	v.ctx, v.cancel = context.WithCancel(s.ctx)
	v.wanted, v.want = context.WithCancelCause(context.Background())
	return v
}

// Line returns the ID that a client must present to reopen the volume after losing it. See
// wire.Open.
func (v *Volume) Line() uint64 { return cmp.Or(v.attachment.line, v.attachment.id) }

// Life returns a context that ends when the volume is detached. Its cause wraps ErrDetached.
func (v *Volume) Life() context.Context { return v.attachment.life }

// Size returns the volume's length in bytes at the time it was attached.
func (v *Volume) Size() uint64 { return v.volume.Size }

// ReadOnly reports whether the volume refuses changes.
func (v *Volume) ReadOnly() bool { return v.readOnly }

// WriteAt stores p at off. On success p is durable on every replica; on failure any part of p
// may have been stored. It does not retain p.
func (v *Volume) WriteAt(ctx context.Context, p []byte, off uint64) error {
	defer v.beginWrite(ctx, len(p)).end()
	end, err := v.begin(off, uint64(len(p)))
	if err == nil {
		err = v.change(ctx, off, end, splitChange, p)
	}
	if err != nil {
		return fmt.Errorf("write %d bytes at %d: %w", len(p), off, err)
	}
	return nil
}

// Zero makes n bytes at off read as zeros, and frees the whole blocks among them.
func (v *Volume) Zero(ctx context.Context, off, n uint64) error {
	v.traffic.Write(0)
	end, err := v.begin(off, n)
	if err == nil {
		err = v.zero(ctx, off, end)
	}
	if err != nil {
		return fmt.Errorf("zero %d bytes at %d: %w", n, off, err)
	}
	return nil
}

// Discard frees the whole blocks within n bytes at off. They then read as zeros.
func (v *Volume) Discard(ctx context.Context, off, n uint64) error {
	v.traffic.Write(0)
	end, err := v.begin(off, n)
	if err == nil {
		lo, hi := inner(off, end)
		err = v.zero(ctx, lo, hi)
	}
	if err != nil {
		return fmt.Errorf("discard %d bytes at %d: %w", n, off, err)
	}
	return nil
}

// Sync only checks that the volume is still attached, because every write is already durable.
func (v *Volume) Sync(context.Context) error { return v.attachment.err() }

// Close waits for in-flight requests and releases the attachment. If ctx ends first, the volume
// is still detached, but the cluster must fence it before another writer can attach.
func (v *Volume) Close(ctx context.Context) error { return v.close(ctx, false) }

// Finish is Close for a client that has disconnected cleanly. A disk that waits to replace
// it can then proceed, and so can the expiry of a clone.
func (v *Volume) Finish(ctx context.Context) error { return v.close(ctx, true) }

func (v *Volume) close(ctx context.Context, done bool) error {
	if !v.requests.close() {
		return nil
	}
	defer v.session.forget(v)
	defer v.cancel()
	err := v.release(ctx, done)
	v.attachment.end(errClosed)
	if err != nil {
		v.session.unreleased.Store(true)
	}
	return err
}

// release waits for in-flight requests, then releases the attachment at the leader.
func (v *Volume) release(ctx context.Context, done bool) error {
	if err := v.requests.wait(ctx); err != nil {
		return fmt.Errorf("close volume %d with requests in flight: %w", v.volume.ID, err)
	}
	if v.attachment.id == 0 || v.attachment.err() != nil {
		return nil
	}
	err := v.session.ask(ctx, wire.KindRelease, wire.Release{
		Attachment: v.attachment.id, Seq: v.attachment.now().Token.Seq, Closed: done,
		Final: &wire.Counters{Traffic: v.traffic.Seen(), Timings: v.latency.Read(), Worst: v.latency.Worst()},
	}, nil)
	if err != nil && !errors.Is(err, wire.ErrNotExist) {
		return fmt.Errorf("release volume %d: %w", v.volume.ID, err)
	}
	return nil
}

var errClosed = errors.New("closed")

// begin validates a range, registers an in-flight request and returns the range's end.
func (v *Volume) begin(off, n uint64) (end uint64, err error) {
	if off > v.volume.Size || n > v.volume.Size-off {
		return 0, fmt.Errorf("%w: the volume has %d bytes", chunk.ErrInvalid, v.volume.Size)
	}
	if err := v.attachment.err(); err != nil {
		return 0, err
	}
	if !v.requests.begin() {
		return 0, fmt.Errorf("%w: %w", ErrDetached, errClosed)
	}
	return off + n, nil
}
