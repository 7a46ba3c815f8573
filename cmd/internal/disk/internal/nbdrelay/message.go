package nbdrelay

import (
	"encoding/binary"
	"fmt"
	"io"

	"github.com/localsnap/localsnap/cmd/internal/disk/internal/readahead"
)

// These constants of the transmission phase are from NBD's specification.
const (
	magicRequest    = 0x25609513
	magicSimple     = 0x67446698
	magicStructured = 0x668e33ef

	requestSize    = 28
	simpleSize     = 16
	structuredSize = 20
	offsetSize     = 8 // the field before the data of a structured reply

	cmdRead        = 0
	cmdWrite       = 1
	cmdDisc        = 2
	cmdFlush       = 3
	cmdBlockStatus = 7

	chunkDone       = 1 << 0 // the flag of a reply's last chunk
	chunkNone       = 0
	chunkOffsetData = 1
	chunkError      = 1 << 15 // set in all error types
)

var bigEndian = binary.BigEndian

// A request is the fixed part of a request.
type request struct {
	flags, command uint16
	cookie         uint64
	readahead.Range
}

// readRequest reads the fixed part of a request.
func readRequest(in *input) (request, error) {
	raw, err := in.take(requestSize)
	if err != nil {
		return request{}, err
	}
	if magic := bigEndian.Uint32(raw); magic != magicRequest {
		return request{}, fmt.Errorf("%w: a request begins with %#x", errProtocol, magic)
	}

	r := request{flags: bigEndian.Uint16(raw[4:]), command: bigEndian.Uint16(raw[6:]), cookie: bigEndian.Uint64(raw[8:])}
	r.Offset, r.Length = int64(bigEndian.Uint64(raw[16:])), int64(bigEndian.Uint32(raw[24:]))
	return r, nil
}

func (r request) appendTo(b []byte) []byte {
	b = bigEndian.AppendUint32(b, magicRequest)
	b = bigEndian.AppendUint16(b, r.flags)
	b = bigEndian.AppendUint16(b, r.command)
	b = bigEndian.AppendUint64(b, r.cookie)
	b = bigEndian.AppendUint64(b, uint64(r.Offset))
	return bigEndian.AppendUint32(b, uint32(r.Length))
}

// payload returns the number of bytes that follow the request.
func (r request) payload() int64 {
	if r.command == cmdWrite {
		return r.Length
	}
	return 0
}

// writes reports whether the request may change its range. That includes commands that the relay does not know.
func (r request) writes() bool {
	switch r.command {
	case cmdRead, cmdDisc, cmdFlush, cmdBlockStatus:
		return false
	}
	return true
}

// A reply is the header of a simple reply, or that of one chunk of a structured reply.
type reply struct {
	structured bool
	cookie     uint64

	errno uint32 // of a simple reply

	flags, kind uint16 // of a chunk
	length      uint32 // of a chunk's payload
}

// readReply reads the header of a reply.
func readReply(in *input) (reply, error) {
	raw, err := in.take(simpleSize)
	if err != nil {
		return reply{}, err
	}

	r := reply{cookie: bigEndian.Uint64(raw[8:])}
	switch magic := bigEndian.Uint32(raw); magic {
	case magicSimple:
		r.errno = bigEndian.Uint32(raw[4:])
		return r, nil
	case magicStructured:
		r.structured, r.flags, r.kind = true, bigEndian.Uint16(raw[4:]), bigEndian.Uint16(raw[6:])
	default:
		return reply{}, fmt.Errorf("%w: a reply begins with %#x", errProtocol, magic)
	}

	if raw, err = in.take(structuredSize - simpleSize); err != nil {
		return reply{}, err
	}
	r.length = bigEndian.Uint32(raw)
	return r, nil
}

func (r reply) appendTo(b []byte) []byte {
	if !r.structured {
		b = bigEndian.AppendUint32(b, magicSimple)
		b = bigEndian.AppendUint32(b, r.errno)
		return bigEndian.AppendUint64(b, r.cookie)
	}

	b = bigEndian.AppendUint32(b, magicStructured)
	b = bigEndian.AppendUint16(b, r.flags)
	b = bigEndian.AppendUint16(b, r.kind)
	b = bigEndian.AppendUint64(b, r.cookie)
	return bigEndian.AppendUint32(b, r.length)
}

func (r reply) failed() bool { return r.errno != 0 || r.kind&chunkError != 0 }

// last reports whether r completes its request.
func (r reply) last() bool { return !r.structured || r.flags&chunkDone != 0 }

// payload returns the number of bytes that follow the header. Those of a simple reply depend on its request.
func (r reply) payload(to request) int64 {
	switch {
	case r.structured:
		return int64(r.length)
	case to.command == cmdRead && !r.failed():
		return to.Length
	}
	return 0
}

// successOf returns the header of a successful reply to a flush or a read. The read's data must follow it.
func successOf(to request, structured bool) []byte {
	r := reply{structured: structured, cookie: to.cookie, flags: chunkDone, kind: chunkNone}
	if !structured || to.command != cmdRead {
		return r.appendTo(nil)
	}

	r.kind, r.length = chunkOffsetData, uint32(offsetSize+to.Length)
	return bigEndian.AppendUint64(r.appendTo(nil), uint64(to.Offset))
}

// readBlock reads the payload of a reply to a fetch, and reports whether it has filled the fetch's Data.
// It skips any payload but the whole block.
func readBlock(in *input, r reply, f *readahead.Fetch) (filled bool, err error) {
	payload := r.payload(request{command: cmdRead, Range: f.Range})
	if r.kind == chunkOffsetData && payload == offsetSize+f.Length {
		raw, err := in.take(offsetSize)
		if err != nil {
			return false, err
		}
		if offset := int64(bigEndian.Uint64(raw)); offset != f.Offset {
			return false, fmt.Errorf("%w: a read at %d has returned the data at %d", errProtocol, f.Offset, offset)
		}
	} else if r.structured || r.failed() {
		return false, in.copyTo(io.Discard, payload)
	}

	_, err = io.ReadFull(in, f.Data)
	return err == nil, err
}
