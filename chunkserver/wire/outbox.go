package wire

import (
	"crypto/tls"
	"encoding/binary"
	"net"
	"sync"
	"time"

	"github.com/localsnap/localsnap/chunkserver/buffer"
	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/turn"
)

const (
	// writeTimeout is how long a peer may take to accept writeSize bytes before the connection is
	// closed.
	writeTimeout = 10 * time.Second
	writeSize    = 4 << 20

	// handOffBytes is the size from which a batch takes far longer to encrypt and send than a goroutine takes to wake.
	// If a primary's reader sent such batches itself, that one goroutine would limit a stream of writes.
	// Without TLS, sending is so cheap that the wakeup would slow a stream with a short queue.
	handOffBytes = 256 << 10
)

// outbox batches frames, so that one system call sends many. The goroutine that enqueues a frame
// also writes, unless another is already writing, because waking a goroutine would cost more than
// a small write. Large batches that need encryption, and data that the socket does not accept immediately,
// are left to run, which may block.
//
// The producers bound the outbox. Requests are bounded by the clients' windows. Replies are bounded
// because no request is read while the outbox holds more than maxPendingBytes.
type outbox struct {
	socket   *turn.Socket // nil if writes may block, in which case only run writes
	later    turn.Task    // calls send
	encrypts bool         // the connection uses TLS

	mu      sync.Mutex
	changed sync.Cond // signaled after a write, and on close
	work    sync.Cond // wakes run
	next    *batch    // nil if no frame is queued
	put     uint64    // frames enqueued in total
	written uint64    // frames written in total
	size    int       // bytes enqueued and not yet written
	sending bool      // full is being written, or start has not been called
	left    bool      // run must write the rest of full
	closed  bool      // nothing more is enqueued or written
	stopped bool      // run has returned and no data is referenced

	// Owned by the goroutine that is sending.
	full    *batch
	last    uint64      // number of the last frame in full
	rest    net.Buffers // unwritten remainder of full
	stretch net.Buffers // the part of rest that run is writing
}

// batch is a byte buffer with large payloads inserted by reference.
type batch struct {
	bytes   []byte
	inserts []insert
	size    int
	vectors net.Buffers // the result of gather, kept to reuse its array
}

// batches is shared by all outboxes, so that an idle connection does not retain the memory of its largest batch.
var batches = sync.Pool{New: func() any { return new(batch) }}

// release releases the data of a batch that has been written, and returns the batch to the pool.
func (b *batch) release() {
	for i := range b.inserts {
		b.inserts[i].written()
	}
	clear(b.inserts)
	clear(b.vectors)

	*b = batch{bytes: b.bytes[:0], inserts: b.inserts[:0], vectors: b.vectors[:0]}
	batches.Put(b)
}

// insert puts data after the first at bytes of a batch.
type insert struct {
	at int
	part
}

// A part is data that a frame references until it is written.
type part struct {
	data    []byte
	memory  chunk.Memory // backs data and is pinned meanwhile; nil if never reused
	recycle bool         // return data to package buffer afterward
}

// written releases the part's memory.
func (p *part) written() {
	if p.memory != nil {
		p.memory.Unpin()
	}
	if p.recycle {
		buffer.Give(p.data)
	}
}

// init prepares the outbox. It queues frames but sends nothing until start.
func (o *outbox) init(nc net.Conn) {
	o.changed.L, o.work.L = &o.mu, &o.mu
	o.socket = turn.SocketOf(nc)
	_, o.encrypts = nc.(interface{ ConnectionState() tls.ConnectionState })
	o.later.Do = o.send
	o.sending = true
}

func (o *outbox) start() {
	o.mu.Lock()
	o.sending = false
	o.mu.Unlock()
	o.send()
}

// enqueue adds a frame, which the caller must flush through send or later. head is copied; data
// must not change until the frame is written. It returns the frame's number, or 0 if the outbox is
// closed.
func (o *outbox) enqueue(h header, head []byte, data part) uint64 {
	return o.enqueueWith(h, func(b []byte) []byte { return append(b, head...) }, data)
}

// enqueueWith is like enqueue, but appendHead encodes the head in place.
func (o *outbox) enqueueWith(h header, appendHead func([]byte) []byte, data part) uint64 {
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.closed {
		return 0
	}
	if o.next == nil {
		o.next = batches.Get().(*batch)
	}

	at := len(o.next.bytes)
	o.next.bytes = appendHead(h.append(o.next.bytes))
	size := len(o.next.bytes) - at + len(data.data)
	binary.LittleEndian.PutUint32(o.next.bytes[at:], uint32(size-headerLen))
	if len(data.data) > 0 {
		if data.memory != nil {
			data.memory.Pin()
		}
		o.next.inserts = append(o.next.inserts, insert{len(o.next.bytes), data})
	}
	o.next.size += size
	o.size += size
	o.put++
	return o.put
}

// send writes the queued frames, or leaves them to run or to the goroutine that is already sending.
// It never blocks.
func (o *outbox) send() {
	o.mu.Lock()
	defer o.mu.Unlock()
	for !o.sending && !o.closed && o.put > o.written {
		o.take()
		costly := o.encrypts && o.full.size >= handOffBytes
		if o.socket != nil && !costly {
			o.mu.Unlock()
			o.rest = o.socket.Write(o.rest)
			o.mu.Lock()
		}
		if len(o.rest) > 0 {
			o.left = true
			o.work.Signal()
			return
		}
		o.sent()
	}
}

// take moves the queued frames to full, to be written. mu must be held.
func (o *outbox) take() {
	o.sending, o.full, o.last = true, o.next, o.put
	o.next = nil
	o.rest = o.full.gather()
}

// sent releases the batch that was just written. mu must be held.
func (o *outbox) sent() {
	o.size -= o.full.size
	o.full.release()
	o.full, o.rest, o.stretch = nil, nil, nil

	o.sending, o.left = false, false
	o.written = o.last
	o.changed.Broadcast()
	if o.closed {
		o.work.Signal()
	}
}

// run does the blocking writes until the outbox is closed or a write fails.
func (o *outbox) run(nc net.Conn) error {
	o.mu.Lock()
	defer o.mu.Unlock()
	defer o.stop()
	for {
		for !o.left && (!o.closed || o.sending) {
			o.work.Wait()
		}
		if o.closed {
			return nil
		}
		for o.left || o.put > o.written {
			if !o.left {
				o.take()
				o.left = true
			}
			o.mu.Unlock()
			err := o.write(nc)
			o.mu.Lock()
			if err != nil {
				return err
			}
			o.sent()
			if o.closed {
				return nil
			}
		}
	}
}

// write writes rest in steps of about writeSize bytes.
func (o *outbox) write(nc net.Conn) error {
	for len(o.rest) > 0 {
		n, size := 0, 0
		for n < len(o.rest) && size < writeSize {
			size += len(o.rest[n])
			n++
		}
		if err := nc.SetWriteDeadline(time.Now().Add(writeTimeout)); err != nil {
			return err
		}
		o.stretch = o.rest[:n]
		if err := turn.WriteAll(nc, &o.stretch); err != nil {
			return err
		}
		o.rest = o.rest[n:]
	}
	return nc.SetWriteDeadline(time.Time{}) // an expired deadline would fail later non-blocking writes
}

// gather returns the bytes and the inserts in the order in which they are written.
func (b *batch) gather() net.Buffers {
	from := 0
	for _, c := range b.inserts {
		b.vectors = append(b.vectors, b.bytes[from:c.at], c.data)
		from = c.at
	}
	if from < len(b.bytes) {
		b.vectors = append(b.vectors, b.bytes[from:])
	}
	return b.vectors
}

// await waits until the given frame no longer references its data.
func (o *outbox) await(number uint64) {
	o.mu.Lock()
	defer o.mu.Unlock()
	for o.written < number && !o.stopped {
		o.changed.Wait()
	}
}

// drain waits until at most limit bytes are unwritten.
func (o *outbox) drain(limit int) {
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.size > limit {
		o.mu.Unlock()
		turn.End() // flush deferred frames
		o.mu.Lock()
	}
	for o.size > limit && !o.closed {
		o.changed.Wait()
	}
}

// close discards the unwritten frames.
func (o *outbox) close() {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.closed = true
	o.work.Signal()
	o.changed.Broadcast()
}

// stop is run's last step, once no other goroutine is sending. mu must be held.
func (o *outbox) stop() {
	o.closed, o.stopped = true, true
	o.changed.Broadcast()
}
