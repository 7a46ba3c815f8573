package volume

import (
	"context"
	"errors"
	"fmt"
	"sync"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/turn"
	"github.com/localsnap/localsnap/chunkserver/wire"
)

// This file has the asynchronous forms of Read and WriteAt. Nearly all requests fit in one chunk
// and succeed on the first attempt, and then wake only the goroutines that read the
// connections. Any other request continues in a goroutine of its own.
//
// A Start method returns false, with no effect, if it would have to block. Otherwise done is
// called once with the result, and must not block either. The request is sent at the end of the
// caller's turn (see package turn).

// StartRead starts a Read.
func (v *Volume) StartRead(ctx context.Context, off, n uint64, done func([]byte, error)) bool {
	s := v.prepare(ctx, off, n)
	if s == nil {
		return false
	}
	s.chunkRequest = s.to(wire.KindRead, nil)
	var conn *wire.Conn
	if !v.data.lacks(s.piece.index) {
		conn = s.ready()
	}
	if conn == nil {
		s.free()
		return false
	}
	s.timing = v.beginRead(ctx, int(n))
	s.read = done
	s.start(ctx, conn, s.replied)
	return true
}

// StartWrite starts a WriteAt. p must not change before done is called.
func (v *Volume) StartWrite(ctx context.Context, p []byte, off uint64, done func(error)) bool {
	if v.readOnly || v.header.isAtRisk(off, off+uint64(len(p)), p) {
		return false
	}
	s := v.prepare(ctx, off, uint64(len(p)))
	if s == nil {
		return false
	}
	end := off + uint64(len(p))
	if s.claim = v.locks.try(off/chunk.BlockSize, (end-1)/chunk.BlockSize); s.claim == nil {
		s.free()
		return false
	}
	s.seq = v.enter(off, end)
	s.write = chunk.Op{
		Kind: chunk.OpWrite, Ref: chunk.Ref{Volume: v.volume.ID, Index: s.piece.index}, Off: s.piece.in, Len: s.piece.n,
		Data: p, Sums: chunk.Checksums(s.sums[:0], p),
	}
	s.chunkRequest = s.to(wire.KindSubmit, &s.write)
	conn := s.ready()
	if conn == nil {
		v.leave(s.claim, s.seq)
		s.free()
		return false
	}
	s.timing = v.beginWrite(ctx, len(p))
	s.wrote = done
	s.start(ctx, conn, s.replied)
	return true
}

// started is an asynchronous request in flight.
type started struct {
	chunkRequest
	ctx     context.Context
	off     uint64
	piece   piece // the whole request
	timing  timing
	replied func([]byte, error)

	read func([]byte, error) // nil unless it is a read

	// For writes only.
	wrote  func(error)
	write  chunk.Op
	sums   [16]uint32 // backs write.Sums
	claim  *claim
	seq    chunk.Seq // at which it began
	hushed *hush     // see Volume.leave
}

var startedPool sync.Pool

// prepare registers a request that is a single piece, and returns nil for any other. The caller
// must call free.
func (v *Volume) prepare(ctx context.Context, off, n uint64) *started {
	end, err := v.begin(off, n)
	if err != nil {
		return nil
	}
	only, ok := single(v.volume.Layout, off, end)
	if !ok {
		v.requests.end()
		return nil
	}
	s, _ := startedPool.Get().(*started)
	if s == nil {
		s = new(started)
		s.replied = s.take
	}
	s.volume, s.ctx, s.off, s.piece = v, ctx, off, only
	return s
}

// to returns the chunkRequest to send, reusing the previous one's header buffer.
func (s *started) to(kind wire.Kind, op *chunk.Op) chunkRequest {
	e := s.volume.newRequest(kind, s.piece.index, s.piece.in, s.piece.n, op)
	e.head = s.head
	return e
}

// free unregisters the request and returns s to the pool.
func (s *started) free() {
	v := s.volume
	*s = started{chunkRequest: chunkRequest{head: s.head[:0]}, replied: s.replied}
	startedPool.Put(s)
	v.requests.end()
}

// take handles the result of the first attempt.
func (s *started) take(reply []byte, err error) {
	v := s.volume
	s.endAttempt()
	s.leaveWindow()
	switch {
	case err != nil:
	case s.read == nil:
		s.succeeded(reply)
		s.hushed = v.leave(s.claim, s.seq)
		if s.hushed == nil {
			s.answer(nil, nil)
			return
		}
	case v.vouched():
		s.succeeded(reply)
		s.answer(reply, v.attachment.err())
		return
	}
	s.pursue(reply, err)
}

// pursue finishes, in a new goroutine, a request that could not complete immediately.
func (s *started) pursue(reply []byte, err error) {
	v := s.volume
	v.session.run.Go(func() {
		defer turn.End()
		if s.read == nil {
			s.finishWrite(err)
			return
		}
		if reply, err = s.retry(s.ctx, reply, err); err == nil {
			err = v.confirm(s.ctx)
		}
		s.answer(reply, err)
	})
}

// finishWrite finishes a write that could not complete immediately.
func (s *started) finishWrite(err error) {
	v := s.volume
	if err != nil {
		if _, err = s.retry(s.ctx, nil, err); err != nil && s.unknown {
			barrier := s.barrier()
			s.report(nil, err)
			turn.End()
			v.resolve(&barrier)
			v.leave(s.claim, s.seq)
			s.free()
			return
		}
		s.hushed = v.leave(s.claim, s.seq)
	}
	s.hushed.wait(s.ctx)
	if errors.Is(err, chunk.ErrNoSpace) {
		end := s.off + uint64(s.piece.n)
		turn.End()
		err = v.retryRefused(s.ctx, &change{volume: v, off: s.off, end: end, src: s.write.Data, refused: []piece{s.piece}, refusal: err})
	}
	s.answer(nil, err)
}

// answer reports the result and frees the request.
func (s *started) answer(reply []byte, err error) {
	s.report(reply, err)
	s.free()
}

// report passes the result to the caller's done function.
func (s *started) report(reply []byte, err error) {
	v := s.volume
	s.timing.end()
	if s.read == nil {
		if err != nil {
			err = fmt.Errorf("write %d bytes at %d: %w", s.piece.n, s.off, err)
		}
		s.wrote(err)
		return
	}
	if reply, err = v.whole(s.piece.index, s.piece.n, reply, err); err != nil {
		err = fmt.Errorf("read %d bytes at %d: %w", s.piece.n, s.off, err)
	}
	s.read(reply, err)
}
