package mover

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"syscall"
	"time"

	"github.com/google/uuid"
	"golang.org/x/sync/errgroup"
	"golang.org/x/sync/semaphore"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/chunkserver/buffer"
	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/nbd"
	"github.com/localsnap/localsnap/internal/sleep"
)

const (
	// pieceSize is the largest request, in bytes.
	pieceSize = chunk.MaxOp
	// window bounds the bytes in flight, and maxPieces the requests.
	window    = 32 << 20
	maxPieces = 64
	// backgroundPieces bounds the requests of a background step while the cluster is busy. Each is
	// followed by a pause as long as itself.
	backgroundPieces = 4
	// batchSize is the number of bytes after which a step records its position.
	batchSize = 256 << 20

	// firstPatience replaces Mover.Patience until the gateway has responded, so that a wrong address fails quickly.
	firstPatience = 10 * time.Second
)

// ErrDiffers means that the copy is wrong. The volume is unaffected, but the move cannot be resumed.
var ErrDiffers = errors.New("the copy differs from the volume")

// errUnreadableCopy means that a step cannot read the twin.
var errUnreadableCopy = errors.New("the copy has unreadable data")

// reachGateway waits for the gateway, so that a run without one changes nothing.
func (m *Mover) reachGateway(ctx context.Context) error {
	for began := time.Now(); ; {
		d, err := m.Open(ctx, client.Reservation{UUID: uuid.NewString()}.Export())
		switch {
		case err == nil:
			return d.Close(true)
		case errors.Is(err, nbd.ErrUnknownExport):
			return nil
		case !errors.Is(err, nbd.ErrShutdown), time.Since(began) > min(firstPatience, m.Patience):
			return gatewayError(err)
		}
		if err := sleep.For(ctx, time.Second); err != nil {
			return err
		}
	}
}

const gatewayFlagAdvice = ", or name one with --gateway"

func gatewayError(err error) error {
	return fmt.Errorf("%w: start a gateway of this cluster%s", err, gatewayFlagAdvice)
}

// round takes a snapshot, and executes all steps up to it. It repeats a step that loses its gateway or
// its snapshot, or that cannot read the copy.
func (m *Mover) round(ctx context.Context) error {
	limited, cancel := m.patiently(ctx)
	defer cancel()
	if err := m.API.SnapshotMove(limited, m.run); err != nil {
		return err
	}
	delays := sleep.Backoff{Min: 10 * time.Millisecond, Max: 5 * time.Second}
	for done, progressed := "", time.Now(); ; {
		next, err := call(ctx, m, m.API.AdvanceMove, client.AdvanceMoveRequest{MoveRun: m.run, Done: done})
		if err != nil || next.Reservation == "" {
			return err
		}
		before := m.done.Load()
		s := &step{Mover: m, MoveStepReply: next}
		err = s.execute(ctx)
		if err == nil || m.done.Load() > before {
			progressed = time.Now()
			delays.Reset()
		}
		switch stalled := time.Since(progressed); {
		case err == nil:
			done = next.Reservation
			continue
		case errors.Is(err, errUnreadableCopy):
			if err := m.prepareRepair(ctx, err); err != nil {
				return err
			}
		case client.Refused(err, client.InvalidSnapshot) && stalled <= m.Patience:
		case !errors.Is(err, nbd.ErrShutdown) && !errors.Is(err, nbd.ErrUnknownExport):
			return err
		case stalled > m.Patience, stalled > firstPatience && !m.reached:
			return gatewayError(err)
		}
		done = ""
		m.renew(ctx)
		if err := sleep.For(ctx, delays.Next()); err != nil {
			return err
		}
	}
}

// A step copies a snapshot to its twin, or compares the two, or is part of a repair of the twin.
type step struct {
	*Mover
	client.MoveStepReply
	snapshot, twin nbd.Device // nil until there is a range; a step that clears has no snapshot
}

func (s *step) execute(ctx context.Context) error {
	defer s.close()
	s.reservation = s.Reservation
	at := client.MovePosition{MoveRun: s.run, Reservation: s.Reservation, Offset: s.Offset}
	for {
		page, err := call(ctx, s.Mover, s.API.GetMoveRanges, at)
		if err != nil {
			return err
		}
		for left := page.Ranges; len(left) > 0; {
			var batch []client.Range
			batch, left = nextBatch(left)
			if err := s.process(ctx, batch); err != nil {
				return err
			}
			last := batch[len(batch)-1]
			at.Offset = last.Offset + last.Length
			s.mu.Lock()
			s.position = at // a gateway acknowledges only durable writes
			s.mu.Unlock()
		}
		if page.Next == 0 {
			return nil
		}
		at.Offset = page.Next
	}
}

// nextBatch cuts about batchSize bytes off ranges, in aligned pieces.
func nextBatch(ranges []client.Range) (pieces, rest []client.Range) {
	for size := uint64(0); len(ranges) > 0 && size < batchSize; {
		r := &ranges[0]
		n := min(r.Length, pieceSize-r.Offset%pieceSize)
		pieces = append(pieces, client.Range{Offset: r.Offset, Length: n})
		size += n
		r.Offset += n
		r.Length -= n
		if r.Length == 0 {
			ranges = ranges[1:]
		}
	}
	return pieces, ranges
}

// open opens both exports, once. The volume's rate limit does not apply to a backup's name for a snapshot.
func (s *step) open(ctx context.Context) error {
	if s.twin != nil {
		return nil
	}
	if !s.Clear {
		snapshot, err := s.Open(ctx, "backup:"+s.Snapshot)
		if err != nil {
			return err
		}
		s.snapshot = snapshot
	}
	twin, err := s.Open(ctx, client.Reservation{UUID: s.Reservation}.Export())
	if err != nil {
		return err
	}
	s.twin, s.reached = twin, true
	return nil
}

// close closes the exports. If that fails, the leader ends their attachments.
func (s *step) close() {
	if s.twin != nil {
		s.twin.Close(true)
	}
	if s.snapshot != nil {
		s.snapshot.Close(true)
	}
}

// process copies or compares pieces concurrently.
func (s *step) process(ctx context.Context, pieces []client.Range) error {
	if err := s.open(ctx); err != nil {
		return err
	}
	group, working := errgroup.WithContext(ctx)
	inFlight := semaphore.NewWeighted(window)
	for _, piece := range pieces {
		weight, slow := max(int64(piece.Length), window/maxPieces), s.Background && s.busy.Load()
		if slow {
			weight = window / backgroundPieces
		}
		if inFlight.Acquire(working, weight) != nil {
			break
		}
		group.Go(func() error {
			defer inFlight.Release(weight)
			began := time.Now()
			limited, cancel := s.patiently(working)
			defer cancel()
			if err := s.processPiece(limited, int64(piece.Offset), int64(piece.Length)); err != nil {
				return cmp.Or(context.Cause(limited), err)
			}
			s.done.Add(piece.Length)
			if slow {
				return sleep.For(working, time.Since(began))
			}
			return nil
		})
	}
	return cmp.Or(group.Wait(), context.Cause(ctx))
}

func (s *step) processPiece(ctx context.Context, off, n int64) error {
	if s.Clear {
		if err := s.twin.Zero(ctx, off, n, true); err != nil {
			return fmt.Errorf("clear the copy: %w", err)
		}
		return nil
	}
	data, err := s.snapshot.Read(ctx, off, n)
	if isUnreadable(err) {
		return s.locateUnreadable(ctx, off, n, err)
	} else if err != nil {
		return fmt.Errorf("read the volume: %w", err)
	}
	defer buffer.Give(data)
	if s.Compare || s.Rewrite {
		if err := s.compare(ctx, data, off); s.Compare || !errors.Is(err, ErrDiffers) && !errors.Is(err, errUnreadableCopy) {
			return err
		}
	}
	if err := s.space.Take(ctx, len(data)); err != nil {
		return err
	}
	if err := s.write(ctx, data, off); err != nil {
		return fmt.Errorf("write the copy: %w", err)
	}
	return nil
}

// isUnreadable reports whether a read has failed because of the data, as opposed to the connection.
func isUnreadable(err error) bool {
	return errors.Is(err, syscall.EIO) || errors.Is(err, chunk.ErrDamaged)
}

// locateUnreadable returns the error for a piece of the snapshot whose read has failed with cause. It names the
// first block that cannot be read.
func (s *step) locateUnreadable(ctx context.Context, off, n int64, cause error) error {
	for at := off; at < off+n; at += chunk.BlockSize {
		block, err := s.snapshot.Read(ctx, at, min(chunk.BlockSize, off+n-at))
		if isUnreadable(err) {
			return fmt.Errorf("the volume has unreadable data at offset %d of snapshot %s (see localsnap doctor): %w", at, s.Snapshot, err)
		} else if err != nil {
			break
		}
		buffer.Give(block)
	}
	return fmt.Errorf("read the volume: %w", cause)
}

func (s *step) compare(ctx context.Context, data []byte, off int64) error {
	copied, err := s.twin.Read(ctx, off, int64(len(data)))
	if isUnreadable(err) {
		return fmt.Errorf("%w in the %d bytes at offset %d", errUnreadableCopy, len(data), off)
	} else if err != nil {
		return fmt.Errorf("read the copy: %w", err)
	}
	defer buffer.Give(copied)
	if !bytes.Equal(data, copied) {
		return fmt.Errorf("%w in the %d bytes at offset %d of snapshot %s", ErrDiffers, len(data), off, s.Snapshot)
	}
	return nil
}

// write stores data in the twin, with the holes that it has in the snapshot.
func (s *step) write(ctx context.Context, data []byte, off int64) error {
	if zeroBytes(data) == 0 {
		return s.twin.WriteAt(ctx, data, off)
	}
	for len(data) > 0 {
		extents, err := s.snapshot.Extents(ctx, off, int64(len(data)), nbd.MaxExtents)
		if err != nil {
			return err
		}
		for _, e := range extents {
			n := min(e.Length, int64(len(data)))
			if e.Hole && zeroBytes(data[:n]) == n {
				err = s.twin.Zero(ctx, off, n, true)
			} else {
				err = s.twin.WriteAt(ctx, data[:n], off)
			}
			if err != nil {
				return err
			}
			data, off = data[n:], off+n
		}
	}
	return nil
}

var zeroBlock [chunk.BlockSize]byte

// zeroBytes returns the size of the blocks of data that contain only zeros.
func zeroBytes(data []byte) (n int64) {
	for block := range slices.Chunk(data, chunk.BlockSize) {
		if bytes.Equal(block, zeroBlock[:]) {
			n += chunk.BlockSize
		}
	}
	return n
}
