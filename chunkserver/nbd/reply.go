package nbd

import (
	"crypto/sha256"
	"encoding/binary"
	"fmt"
	"net"
	"slices"
	"sync"
	"time"

	"github.com/localsnap/localsnap/chunkserver/buffer"
	"github.com/localsnap/localsnap/chunkserver/turn"
)

// request holds a request's state from receipt until its reply is sent.
type request struct {
	flags   uint16
	command uint16
	cookie  uint64
	offset  uint64
	length  uint32

	refusal error    // if set, the request, or the rest of it, does not reach the device
	room    int64    // bytes acquired from the budget; less than length if sent in parts
	data    []byte   // of READ and WRITE, from package buffer
	status  [][]byte // BLOCK_STATUS payloads, one per context

	have [sha256.Size]byte // the hash in a conditional read
	form uint16            // the chunk type of the reply to a conditional read

	delay    time.Duration // by the rate limit (backlog.go)
	neighbor *request      // the next write of its run (join.go)

	// next reads the part of a READ that starts at done, after the previous part was sent.
	next func(done int64) ([]byte, error)

	header  []byte // of the reply, in scratch
	payload []byte // of the reply: data, status or the text of an error
	scratch [replySize]byte

	// State for a Prompt. The callbacks are allocated once per pooled request.
	started *transmission
	read    func([]byte, error)
	wrote   func(error)
}

var requestPool sync.Pool

func makeRequest() *request {
	r := new(request)
	r.read = func(data []byte, err error) {
		r.data = data
		r.started.answer(r, err)
	}
	r.wrote = func(err error) { r.started.answer(r, err) }
	return r
}

// newRequest decodes the fixed part of a request.
func newRequest(raw []byte) *request {
	r, _ := requestPool.Get().(*request)
	if r == nil {
		r = makeRequest()
	}
	*r = request{
		flags:   binary.BigEndian.Uint16(raw[4:]),
		command: binary.BigEndian.Uint16(raw[6:]),
		cookie:  binary.BigEndian.Uint64(raw[8:]),
		offset:  binary.BigEndian.Uint64(raw[16:]),
		length:  binary.BigEndian.Uint32(raw[24:]),
		read:    r.read,
		wrote:   r.wrote,
	}
	return r
}

// whole reports whether there is memory for all data of a READ or WRITE.
func (r *request) whole() bool { return r.room >= int64(r.length) }

// free returns the request and its buffer to their pools.
func (r *request) free() {
	if r.data != nil {
		buffer.Give(r.data)
	}
	*r = request{read: r.read, wrote: r.wrote}
	requestPool.Put(r)
}

// encodeReply builds the header and payload from the request's result. If structured replies were
// negotiated, every reply is one chunk, except that BLOCK_STATUS has one per metadata context.
func (r *request) encodeReply(structured bool, err error) {
	var errno uint32
	if err != nil {
		errno = classify(err).errno
	} else if r.command == cmdRead {
		r.payload = r.data
	}
	if !structured {
		h := binary.BigEndian.AppendUint32(r.scratch[:0], magicSimple)
		h = binary.BigEndian.AppendUint32(h, errno)
		r.header = binary.BigEndian.AppendUint64(h, r.cookie)
		return
	}
	h := r.scratch[:0]
	switch {
	case err != nil:
		r.payload = []byte(message(err))
		h = r.appendChunk(h, chunkDone, chunkError, 6+len(r.payload))
		h = binary.BigEndian.AppendUint32(h, errno)
		h = binary.BigEndian.AppendUint16(h, uint16(len(r.payload)))
	case r.command == cmdRead:
		h = r.appendChunk(h, chunkDone, chunkOffsetData, 8+int(r.length))
		h = binary.BigEndian.AppendUint64(h, r.offset)
	case r.command == cmdConditionalRead:
		r.encodeConditional()
		return
	case r.command == cmdBlockStatus:
		for i, status := range r.status {
			flags := uint16(0)
			if i == len(r.status)-1 {
				flags = chunkDone
			}
			r.payload = append(r.appendChunk(r.payload, flags, chunkBlockStatus, len(status)), status...)
		}
	default:
		h = r.appendChunk(h, chunkDone, chunkNone, 0)
	}
	r.header = h
}

// appendChunk appends the header of a chunk of a structured reply.
func (r *request) appendChunk(b []byte, flags, kind uint16, length int) []byte {
	b = binary.BigEndian.AppendUint32(b, magicStructured)
	b = binary.BigEndian.AppendUint16(b, flags)
	b = binary.BigEndian.AppendUint16(b, kind)
	b = binary.BigEndian.AppendUint64(b, r.cookie)
	return binary.BigEndian.AppendUint32(b, uint32(length))
}

// replies is the queue of a connection's replies. It is bounded by the budget,
// which a request leaves only when its reply has been sent.
type replies struct {
	conn    net.Conn
	socket  *turn.Socket   // nil if conn does not support nonblocking writes
	sent    func(*request) // called for every reply that was sent or dropped
	spawn   func(func())   // runs a function that may block on the client
	aborted func() bool    // reports that failed requests get no reply
	later   turn.Task      // sendAtOnce

	mu      sync.Mutex
	queue   []*request
	sending bool  // a goroutine is sending, and owns the fields below
	err     error // the first failure; all later replies are dropped

	batch   []*request
	vectors net.Buffers
	rest    net.Buffers // the unsent part of vectors; nil means all of it
}

func (q *replies) init(conn net.Conn, sent func(*request), spawn func(func())) {
	q.conn, q.socket, q.sent, q.spawn = conn, turn.SocketOf(conn), sent, spawn
	q.later.Do = q.sendAtOnce
}

// put queues a reply. The caller must then call send or schedule later.
func (q *replies) put(r *request) {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.queue = append(q.queue, r)
}

// send drains the queue, unless another goroutine is already sending.
func (q *replies) send() {
	for q.take() {
		q.finish(q.writeBatch())
	}
}

// sendAtOnce is a nonblocking send. Another goroutine writes whatever the socket does not accept
// immediately.
func (q *replies) sendAtOnce() {
	for q.take() {
		if left := q.writeAtOnce(); left != nil {
			q.spawn(func() {
				q.finish(left())
				q.send()
			})
			return
		}
		q.finish(nil)
	}
}

// take moves the queue into a batch, which the caller must finish. It returns false if the queue
// is empty, or if another goroutine is sending and will check the queue again.
func (q *replies) take() bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.sending || len(q.queue) == 0 {
		return false
	}
	q.sending = true
	q.batch, q.queue = q.queue, q.batch[:0]
	return true
}

// finish releases a batch, which was sent unless err is set.
func (q *replies) finish(err error) {
	if err != nil && q.err == nil {
		q.err = err
		q.conn.Close() // also stops the reader
	}
	for i, r := range q.batch {
		q.sent(r)
		q.batch[i] = nil
	}
	q.mu.Lock()
	q.sending = false
	q.mu.Unlock()
}

func (q *replies) writeBatch() error {
	if q.err != nil {
		return q.err
	}
	for _, r := range q.batch {
		q.gather(r)
		if r.next != nil {
			if err := q.flush(); err != nil {
				return err
			}
			writeRest := q.writeRest
			if r.command == cmdConditionalRead {
				writeRest = q.writeChunks
			}
			if err := writeRest(r); err != nil {
				return err
			}
		}
	}
	return q.flush()
}

// writeAtOnce writes as much of the batch as it can without blocking. It returns a function that
// writes the rest, or nil.
func (q *replies) writeAtOnce() (left func() error) {
	if q.err != nil {
		return nil
	}
	if q.socket == nil || slices.ContainsFunc(q.batch, func(r *request) bool { return r.next != nil }) {
		return q.writeBatch
	}
	for _, r := range q.batch {
		q.gather(r)
	}
	if q.rest = q.socket.Write(q.vectors); len(q.rest) > 0 {
		return q.flush
	}
	q.drop()
	return nil
}

func (q *replies) gather(r *request) {
	q.vectors = append(q.vectors, r.header)
	if len(r.payload) > 0 {
		q.vectors = append(q.vectors, r.payload)
	}
}

// flush sends the unsent part of the gathered buffers.
func (q *replies) flush() error {
	if q.rest == nil {
		q.rest = q.vectors
	}
	if q.socket != nil { // a raw write costs less than WriteAll, and usually sends everything
		q.rest = q.socket.Write(q.rest)
	}
	var err error
	if len(q.rest) > 0 {
		err = turn.WriteAll(q.conn, &q.rest)
	}
	q.drop()
	return err
}

// drop discards the gathered buffers.
func (q *replies) drop() {
	clear(q.vectors)
	q.vectors, q.rest = q.vectors[:0], nil
}

// writeRest sends the remaining parts of a READ. The header is already sent, so a failure can be
// reported only by closing the connection.
func (q *replies) writeRest(r *request) error {
	for done := int64(len(r.data)); done < int64(r.length); done += int64(len(r.data)) {
		buffer.Give(r.data)
		r.data = nil
		data, err := r.next(done)
		if err != nil {
			return fmt.Errorf("read %d bytes at %d, of which %d are sent: %w", r.length, r.offset, done, err)
		}
		r.data = data
		if _, err := q.conn.Write(data); err != nil {
			return err
		}
	}
	return nil
}
