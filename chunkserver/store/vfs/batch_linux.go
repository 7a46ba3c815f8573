package vfs

import (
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
const batchDepth = 32

const opcodePwritev = 8 // IOCB_CMD_PWRITEV

// A batchContext is an AIO context for batchDepth writes.
type batchContext struct {
	id       uintptr
	requests [batchDepth]iocb
	list     [batchDepth]*iocb
	events   [batchDepth]ioEvent
	vectors  []unix.Iovec
}

var spareBatches contextPool[batchContext]

func newBatchContext() (*batchContext, error) {
	c := new(batchContext)
	_, _, errno := unix.Syscall(unix.SYS_IO_SETUP, batchDepth, uintptr(unsafe.Pointer(&c.id)), 0)
	return c, asError(errno)
}

func (c *batchContext) giveBack() {
	clear(c.vectors[:cap(c.vectors)])
	spareBatches.put(c)
}

// WriteBatch writes to a file with O_DIRECT and Linux AIO, many writes at a time. They must not
// overlap, and their buffers must satisfy [IsWhole]. They are durable after the next Sync.
//
// WriteBatch returns the writes that did not succeed, which are all if AIO is unavailable. The caller
// repeats them with WriteAt, which reports the error.
func WriteBatch(direct File, writes []Write) (left []Write) {
	fd, ok := direct.Descriptor()
	if !ok {
		return writes
	}
	c, err := spareBatches.take(newBatchContext)
	if err != nil {
		return writes
	}
	defer c.giveBack()
	for len(writes) > 0 {
		n := min(len(writes), batchDepth)
		written := c.write(fd, writes[:n])
		for i, w := range writes[:n] {
			if !written[i] {
				left = append(left, w)
			}
		}
		writes = writes[n:]
	}
	return left
}

// write submits up to batchDepth writes, waits for them, and reports which succeeded.
func (c *batchContext) write(fd uintptr, writes []Write) (written [batchDepth]bool) {
	var lengths [batchDepth]int64
	c.vectors = c.vectors[:0]
	for i, w := range writes {
		for _, p := range w.Buffers {
			v := unix.Iovec{Base: unsafe.SliceData(p)}
			v.SetLen(len(p))
			c.vectors, lengths[i] = append(c.vectors, v), lengths[i]+int64(len(p))
		}
	}
	vectors := c.vectors
	for i, w := range writes {
		c.requests[i] = iocb{
			index: uint64(i), opcode: opcodePwritev, fd: uint32(fd), offset: w.Off,
			buffer: uint64(uintptr(unsafe.Pointer(&vectors[0]))), length: uint64(len(w.Buffers)),
		}
		c.list[i], vectors = &c.requests[i], vectors[len(w.Buffers):]
	}
	inFlight, _, errno := unix.Syscall(unix.SYS_IO_SUBMIT, c.id, uintptr(len(writes)), uintptr(unsafe.Pointer(&c.list)))
	if errno != 0 {
		return written
	}
	for inFlight > 0 {
		n, _, errno := unix.Syscall6(unix.SYS_IO_GETEVENTS, c.id, inFlight, inFlight, uintptr(unsafe.Pointer(&c.events)), 0, 0)
		if errno != 0 {
			continue // EINTR; the other errors concern the arguments, and the kernel still uses the buffers
		}
		for _, e := range c.events[:n] {
			written[e.index] = e.result == lengths[e.index]
		}
		inFlight -= n
	}
	return written
}
