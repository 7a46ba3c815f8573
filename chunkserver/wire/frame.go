package wire

import (
	"encoding/binary"
	"fmt"
	"io"

	"github.com/localsnap/localsnap/chunkserver/buffer"
	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/turn"
)

// Every frame has a header of 16 bytes, little-endian, before its payload:
//
//	0 u32 length of the payload
//	4 u8  kind
//	5 u8  flags: 1 reply, 2 one-way (no reply will come)
//	6 u16 code of a reply, else 0
//	8 u64 id: a reply has its request's
const headerLen = 16

// maxPayload is the maximum payload size in bytes. It fits the largest operation with its checksums
// and views.
const maxPayload = chunk.MaxOp + 3<<20

const (
	flagReply  = 1
	flagOneWay = 2
)

type header struct {
	length uint32
	kind   Kind
	flags  uint8
	code   Code
	id     uint64
}

func (h header) append(b []byte) []byte {
	b = binary.LittleEndian.AppendUint32(b, h.length)
	b = append(b, byte(h.kind), h.flags)
	b = binary.LittleEndian.AppendUint16(b, uint16(h.code))
	return binary.LittleEndian.AppendUint64(b, h.id)
}

// reader reads frames. It is buffered, so one system call reads many small frames or the start of a
// large one.
type reader struct {
	io.Reader
	header [headerLen]byte
	shared *buffer.Shared // holds the last payload, unless that was a reply
	spare  []byte         // for replies to writes, which are too many to allocate one by one
}

func newReader(r io.Reader) *reader {
	return &reader{Reader: turn.BufferedReader(r)}
}

// allocPayload allocates a frame's payload. In a large request the data, which comes last, is aligned for
// O_DIRECT.
func (r *reader) allocPayload(h header) []byte {
	n := int(h.length)
	switch {
	case h.flags&flagReply == 0:
		r.shared = buffer.Share(n)
		return r.shared.Bytes
	case h.kind == KindRead:
		return buffer.Take(n)
	case n == lsnLen:
		if len(r.spare) == 0 {
			r.spare = make([]byte, 512*lsnLen)
		}
		payload := r.spare[:n:n]
		r.spare = r.spare[n:]
		return payload
	}
	return make([]byte, n)
}

// readFrame reads one frame. The caller owns a reply's payload, which for KindRead comes from
// package buffer. Any other payload is shared, and pinned for the caller.
func (r *reader) readFrame() (header, []byte, error) {
	h, err := r.readHeader()
	if err != nil {
		return header{}, nil, err
	}
	payload, err := r.readPayload(h)
	return h, payload, err
}

func (r *reader) readHeader() (header, error) {
	r.shared = nil
	b := r.header[:]
	if _, err := io.ReadFull(r, b); err != nil {
		return header{}, err
	}
	return header{
		length: binary.LittleEndian.Uint32(b),
		kind:   Kind(b[4]),
		flags:  b[5],
		code:   Code(binary.LittleEndian.Uint16(b[6:])),
		id:     binary.LittleEndian.Uint64(b[8:]),
	}, nil
}

// readPayload reads the rest of the frame whose header was just read.
func (r *reader) readPayload(h header) ([]byte, error) {
	if h.length > maxPayload {
		return nil, fmt.Errorf("frame of kind %d has %d bytes, more than the limit of %d", h.kind, h.length, maxPayload)
	}
	if h.length == 0 {
		return nil, nil
	}
	payload := r.allocPayload(h)
	if _, err := io.ReadFull(r, payload); err != nil {
		return nil, fmt.Errorf("truncated frame: %w", err)
	}
	return payload, nil
}
