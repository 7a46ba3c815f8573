package vfs

import (
	"slices"
	"unsafe"

	"golang.org/x/sys/unix"
)

// A Write is the content of consecutive buffers at a file offset.
type Write struct {
	Off     int64
	Buffers [][]byte
}

// batchDepth is the number of writes that WriteBatch has in flight. More would delay the journal,
// which shares the disk's queue.
const batchDepth = 64

// smallBatch is the size, in bytes, of the largest batch during which WriteBatch pauses.
const smallBatch = 256 << 10

// A batchContext is an AIO context for batchDepth writes.
type batchContext struct {
	ring     *aioRing
	signal   eventSignal
	signals  bool // completions raise signal, because WriteBatch waits in the poller
	requests [batchDepth]iocb
	list     [batchDepth]*iocb
	lengths  [batchDepth]int64
	events   [batchDepth]ioEvent
	vectors  []unix.Iovec
}

var spareBatches contextPool[batchContext]

func newBatchContext() (*batchContext, error) {
	c := new(batchContext)
	var err error
	c.ring, c.signal, err = newSignalingRing(batchDepth)
	return c, err
}

func (c *batchContext) giveBack() {
	clear(c.vectors[:cap(c.vectors)])
	spareBatches.put(c)
}

// WriteBatch writes to a file with O_DIRECT and Linux AIO, many writes at a time. They must not
// overlap, and their buffers must satisfy [IsWhole]. They are durable after the next Sync.
//
// WriteBatch may call pause while the disk writes a small batch. If the pause outlasts the writes, no
// thread has to wait for them. If pause is nil, WriteBatch waits in the network poller.
//
// WriteBatch returns the writes that did not succeed, which are all if AIO is unavailable. The caller
// repeats them with WriteAt, which reports the error.
func WriteBatch(direct File, writes []Write, pause func()) (left []Write) {
	fd, ok := direct.Descriptor()
	if !ok {
		return writes
	}
	c, err := spareBatches.take(newBatchContext)
	if err != nil {
		return writes
	}
	defer c.giveBack()
	c.signals = pause == nil
	queue := queueOf(direct)
	if len(writes) > batchDepth {
		pause = nil
	}

	for some := range slices.Chunk(writes, batchDepth) {
		queue.enter(int64(len(some)))
		left = append(left, c.write(fd, some, pause)...)
		queue.leave(int64(len(some)))
	}
	return left
}

// write executes up to batchDepth writes, and returns those that failed. pause may be nil.
func (c *batchContext) write(fd uintptr, writes []Write, pause func()) (left []Write) {
	bytes := c.prepare(fd, writes)
	inFlight, _, errno := unix.Syscall(unix.SYS_IO_SUBMIT, c.ring.id(), uintptr(len(writes)), uintptr(unsafe.Pointer(&c.list)))
	if errno != 0 {
		return writes
	}

	if pause != nil && bytes <= smallBatch {
		pause()
	}
	return c.await(writes, int(inFlight))
}

// prepare fills in the requests for up to batchDepth writes, and returns their total length.
func (c *batchContext) prepare(fd uintptr, writes []Write) (bytes int64) {
	c.vectors = c.vectors[:0]
	for i, w := range writes {
		c.lengths[i] = 0
		for _, p := range w.Buffers {
			v := unix.Iovec{Base: unsafe.SliceData(p)}
			v.SetLen(len(p))
			c.vectors, c.lengths[i] = append(c.vectors, v), c.lengths[i]+int64(len(p))
		}
		bytes += c.lengths[i]
	}
	vectors := c.vectors
	for i, w := range writes {
		c.requests[i] = iocb{
			index: uint64(i), opcode: opcodePwritev, fd: uint32(fd), offset: w.Off,
			buffer: uint64(uintptr(unsafe.Pointer(&vectors[0]))), length: uint64(len(w.Buffers)),
		}
		if c.signals {
			c.signal.attach(&c.requests[i])
		}
		c.list[i], vectors = &c.requests[i], vectors[len(w.Buffers):]
	}
	return bytes
}

// await waits for the first inFlight of the prepared writes, and returns all that are not written.
func (c *batchContext) await(writes []Write, inFlight int) (left []Write) {
	ended := 0
	collect := func(uintptr) (all bool) {
		for ended < inFlight && c.ring.take(&c.events[ended]) {
			ended++
		}
		return ended == inFlight
	}
	if !collect(0) && c.signals {
		_ = c.signal.await(collect) // after an error, the loop below waits
	}
	for ended < inFlight {
		rest := uintptr(inFlight - ended)
		n, _, errno := unix.Syscall6(unix.SYS_IO_GETEVENTS, c.ring.id(), rest, rest, uintptr(unsafe.Pointer(&c.events[ended])), 0, 0)
		if errno == 0 { // or EINTR; the other errors concern the arguments, and the kernel still uses the buffers
			ended += int(n)
		}
	}
	var written [batchDepth]bool
	for _, e := range c.events[:ended] {
		written[e.index] = e.result == c.lengths[e.index]
	}
	for i, w := range writes {
		if !written[i] {
			left = append(left, w)
		}
	}
	return left
}
