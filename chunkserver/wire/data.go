package wire

import (
	"encoding/binary"
	"fmt"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/turn"
)

// Submit asks the primary of a copyset to order an operation:
//
//	0 u32 copyset
//	4 u64 epoch
//	12 the operation, as in chunk.ParseOp
type Submit struct {
	Copyset chunk.CopysetID
	Epoch   chunk.Epoch
	Op      chunk.Op
}

const (
	targetLen = 12
	// maxSubmit is the maximum size of a Submit in bytes, chosen so that its operation also fits in
	// a replica.Message.
	maxSubmit = maxPayload - (messageLen + entryLen - targetLen)
)

func appendTarget(b []byte, copyset chunk.CopysetID, epoch chunk.Epoch) []byte {
	b = binary.LittleEndian.AppendUint32(b, uint32(copyset))
	return binary.LittleEndian.AppendUint64(b, uint64(epoch))
}

func parseTarget(b []byte) (chunk.CopysetID, chunk.Epoch) {
	return chunk.CopysetID(binary.LittleEndian.Uint32(b)), chunk.Epoch(binary.LittleEndian.Uint64(b[4:]))
}

// AppendHead appends the encoding of s without Op.Data, which follows it.
func (s *Submit) AppendHead(b []byte) []byte {
	return s.Op.AppendHeader(appendTarget(b, s.Copyset, s.Epoch))
}

// Submit decodes a KindSubmit or KindDeposited request and verifies the data's checksums.
func (r *Request) Submit() (Submit, error) {
	_, b := r.PayloadID()
	s, err := parseSubmit(b)
	r.lend(&s.Op)
	return s, err
}

// ReplyCommitted is ReplyLater for a Submit. The reply is the copyset's commit point, as a u64.
func (r *Request) ReplyCommitted(lsn chunk.LSN) {
	conn := r.conn
	var head [lsnLen]byte
	binary.LittleEndian.PutUint64(head[:], uint64(lsn))
	r.reply(codeOK, head[:], part{})
	turn.Later(&conn.out.later)
}

// ParseCommitted decodes the reply to a Submit. It returns 0 for a malformed one.
func ParseCommitted(reply []byte) chunk.LSN {
	if len(reply) != lsnLen {
		return 0
	}
	return parseLSN(reply)
}

// lend records in op the buffer that backs its data.
func (r *Request) lend(op *chunk.Op) {
	if op.Data != nil {
		op.Memory = r.shared
	}
}

// parseSubmit decodes a Submit and verifies its checksums. The data aliases b.
func parseSubmit(b []byte) (s Submit, err error) {
	if len(b) < targetLen || len(b) > maxSubmit {
		return s, fmt.Errorf("%w: submit of %d bytes", chunk.ErrInvalid, len(b))
	}
	s.Copyset, s.Epoch = parseTarget(b)
	if s.Op, err = chunk.ParseOp(b[targetLen:]); err != nil {
		return s, err
	}
	return s, s.Op.Verify()
}

// Read asks for a range of a chunk as a view sees it:
//
//	0  u32 copyset
//	4  u64 epoch
//	12 u32 chunk index
//	16 u32 offset
//	20 u32 length
//	24 u64 attachment, u64 sequence number of the token
//	40 the view, as in chunk.ParseView
//
// A local read has u64 Committed before the view.
type Read struct {
	Copyset chunk.CopysetID
	Epoch   chunk.Epoch
	Index   uint32
	Off     uint32
	Len     uint32
	Token   chunk.Token // of the volume's writer; zero for a reader
	View    []byte
	// Local marks a read from an in-sync secondary; see replica.LocalRead. Only a gateway in the
	// chunkserver's own process sets it.
	Local bool
	// Committed, in a local read, is a commit point that the primary has reported in Epoch, or 0.
	Committed chunk.LSN
}

const (
	readLen = targetLen + 28
	// localRead is the bit of the encoded Len that holds Local.
	localRead = 1 << 31
)

// Append appends the encoding of r.
func (r *Read) Append(b []byte) []byte {
	b = appendTarget(b, r.Copyset, r.Epoch)
	b = binary.LittleEndian.AppendUint32(b, r.Index)
	b = binary.LittleEndian.AppendUint32(b, r.Off)
	if r.Local {
		b = binary.LittleEndian.AppendUint32(b, r.Len|localRead)
	} else {
		b = binary.LittleEndian.AppendUint32(b, r.Len)
	}
	b = binary.LittleEndian.AppendUint64(b, r.Token.Attachment)
	b = binary.LittleEndian.AppendUint64(b, uint64(r.Token.Seq))
	if r.Local {
		b = binary.LittleEndian.AppendUint64(b, uint64(r.Committed))
	}
	return append(b, r.View...)
}

// ParseRead decodes a Read of at most limit bytes. The view is not parsed, and aliases b.
func ParseRead(b []byte, limit uint32) (r Read, err error) {
	if len(b) < readLen {
		return r, fmt.Errorf("%w: read of %d bytes", chunk.ErrInvalid, len(b))
	}
	r.Copyset, r.Epoch = parseTarget(b)
	r.Index = binary.LittleEndian.Uint32(b[12:])
	r.Off = binary.LittleEndian.Uint32(b[16:])
	r.Len = binary.LittleEndian.Uint32(b[20:])
	r.Len, r.Local = r.Len&^localRead, r.Len&localRead != 0
	r.Token = chunk.Token{Attachment: binary.LittleEndian.Uint64(b[24:]), Seq: chunk.Seq(binary.LittleEndian.Uint64(b[32:]))}
	r.View = b[readLen:]
	if r.Local {
		if len(r.View) < lsnLen {
			return r, fmt.Errorf("%w: local read of %d bytes", chunk.ErrInvalid, len(b))
		}
		r.Committed, r.View = parseLSN(r.View), r.View[lsnLen:]
	}
	if !chunk.InChunk(r.Off, r.Len, limit) {
		return r, fmt.Errorf("%w: read of %d bytes at %d", chunk.ErrInvalid, r.Len, r.Off)
	}
	return r, nil
}

// Extent is a run of bytes that either hold data or read as zeros.
type Extent struct {
	Len  uint32
	Data bool
}

// AppendExtents appends extents, each as a u32: its length, with the lowest bit set if there
// is data. Lengths are whole blocks, so that bit is free.
func AppendExtents(b []byte, extents []Extent) []byte {
	for _, e := range extents {
		n := e.Len
		if e.Data {
			n |= 1
		}
		b = binary.LittleEndian.AppendUint32(b, n)
	}
	return b
}

// ParseExtents decodes extents that must cover n bytes.
func ParseExtents(b []byte, n uint32) ([]Extent, error) {
	if len(b)%4 != 0 {
		return nil, fmt.Errorf("%w: extents of %d bytes", chunk.ErrInvalid, len(b))
	}
	extents := make([]Extent, 0, len(b)/4)
	for ; len(b) > 0; b = b[4:] {
		v := binary.LittleEndian.Uint32(b)
		e := Extent{v &^ 1, v&1 != 0}
		if e.Len == 0 || e.Len > n {
			return nil, fmt.Errorf("%w: extent of %d bytes where %d are left", chunk.ErrInvalid, e.Len, n)
		}
		n -= e.Len
		extents = append(extents, e)
	}
	if n != 0 {
		return nil, fmt.Errorf("%w: extents leave %d bytes out", chunk.ErrInvalid, n)
	}
	return extents, nil
}
