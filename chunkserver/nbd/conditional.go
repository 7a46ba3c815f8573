package nbd

import (
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/binary"
	"fmt"
	"io"
	"runtime"

	"github.com/klauspost/compress/s2"

	"github.com/localsnap/localsnap/chunkserver/buffer"
)

// A conditional read is localsnap's extension of NBD for clients with a cache. This file has the server's side, and
// ifchanged.go the client's.
//
// The client sends optConditionalReads, without data, after it has negotiated structured replies. A request
// cmdConditionalRead is then a READ whose header is followed by the SHA-256 of the client's copy of the range, or by
// 32 zero bytes if it has no copy. The reply is one of:
//
//	chunkSame        no payload: the range has that hash
//	chunkCompressed  the whole range as one Snappy block, which is shorter than the range
//	any structured reply to a READ, such as a hole for a range of zeros

// maxConditionalRead is the largest range of a conditional read, in bytes.
const maxConditionalRead = 1 << 20

// encoders is a semaphore for the process's workers that hash or compress. It keeps clients from filling the run
// queues of a metadata server. It also bounds the scratch buffers, of which each such worker has one of up to 2 MiB.
var encoders = make(chan struct{}, min(runtime.GOMAXPROCS(0), 8))

// allowConditionalReads handles optConditionalReads.
func (n *negotiation) allowConditionalReads(d *decoder) error {
	if err := d.end(); err != nil {
		return err
	}
	if !n.structured {
		return fmt.Errorf("%w: conditional reads need structured replies", ErrInvalid)
	}

	n.conditional = true
	return nil
}

// isConditional reports whether r is a conditional read. Without the negotiation, its command is unknown and has no payload.
func (t *transmission) isConditional(r *request) bool {
	return t.conditional && r.command == cmdConditionalRead
}

func (t *transmission) receiveHash(r *request) error {
	_, err := io.ReadFull(t.in, r.have[:])
	return midMessage(err)
}

// readConditionally executes a conditional read. If the range does not fit in the available memory, the client gets
// its plain data in parts.
func (t *transmission) readConditionally(ctx context.Context, r *request) error {
	r.form = chunkOffsetData
	if err := t.readData(ctx, r); err != nil || !r.whole() {
		return err
	}

	select {
	case encoders <- struct{}{}:
		defer func() { <-encoders }()
	case <-ctx.Done():
		return ctx.Err()
	}

	hasCopy := r.have != [sha256.Size]byte{}
	switch {
	case allZeros(r.data):
		r.form = chunkOffsetHole
	case hasCopy && sha256.Sum256(r.data) == r.have:
		r.form = chunkSame
	default:
		r.compress()
	}
	return nil
}

// allZeros reports whether data, which is not empty, has only zero bytes.
func allZeros(data []byte) bool {
	return data[0] == 0 && bytes.Equal(data[1:], data[:len(data)-1])
}

// compress replaces the request's data with a Snappy block, if that is shorter. The block stays in the request's own
// buffer, so a reply that waits for a slow client holds no more memory than that of a READ.
func (r *request) compress() {
	scratch := buffer.Take(s2.MaxEncodedLen(len(r.data)))
	defer buffer.Give(scratch)

	block := s2.EncodeSnappy(scratch, r.data)
	if len(block) < len(r.data) {
		r.form = chunkCompressed
		r.data = append(r.data[:0], block...)
	}
}

// encodeConditional builds the reply to a conditional read that has succeeded, or its first chunk.
func (r *request) encodeConditional() {
	h := r.scratch[:0]
	switch r.form {
	case chunkSame:
		r.header = r.appendChunk(h, chunkDone, chunkSame, 0)
	case chunkOffsetHole:
		h = r.appendChunk(h, chunkDone, chunkOffsetHole, 12)
		h = binary.BigEndian.AppendUint64(h, r.offset)
		r.header = binary.BigEndian.AppendUint32(h, r.length)
	case chunkCompressed:
		r.header = r.appendChunk(h, chunkDone, chunkCompressed, len(r.data))
		r.payload = r.data
	default:
		r.encodePart(0)
	}
}

// encodePart builds the chunk for r.data, which follows the first done bytes of the range.
func (r *request) encodePart(done int64) {
	var flags uint16
	if done+int64(len(r.data)) == int64(r.length) {
		flags = chunkDone
	}

	h := r.appendChunk(r.scratch[:0], flags, chunkOffsetData, 8+len(r.data))
	r.header = binary.BigEndian.AppendUint64(h, r.offset+uint64(done))
	r.payload = r.data
}

// writeChunks sends the remaining parts of a conditional read. Each is a chunk of its own, so an error can follow any.
func (q *replies) writeChunks(r *request) error {
	for done := int64(len(r.data)); done < int64(r.length); done += int64(len(r.data)) {
		buffer.Give(r.data)
		r.data = nil

		data, err := r.next(done)
		if err != nil && q.aborted() {
			return err
		}
		if err != nil {
			r.encodeReply(true, err)
			q.gather(r)
			return q.flush()
		}

		r.data = data
		r.encodePart(done)
		q.gather(r)
		if err := q.flush(); err != nil {
			return err
		}
	}
	return nil
}
