package wire

import (
	"encoding/binary"
	"fmt"

	"github.com/localsnap/localsnap/chunkserver/chunk"
)

// A TrimQuery asks a primary which ranges of a trim have anything to hide or free. The volume's writer submits an
// OpZero for each of those, and omits the others. The query itself changes no chunk. The encoding is little-endian:
//
//	 0 u64 attachment, u64 sequence number of the token
//	16 u16 number of ranges
//	18 u32 copyset, u64 epoch, u32 chunk index, u32 offset, u32 length of each range
//	   the view, as in chunk.ParseView
//
// The reply has one byte for each range, which is TrimOmit or TrimSubmit.
type TrimQuery struct {
	Token  chunk.Token // of the volume's writer
	Ranges []TrimRange
	View   []byte // of the volume's writer
}

// A TrimRange is a block-aligned range of a chunk.
type TrimRange struct {
	Copyset  chunk.CopysetID
	Epoch    chunk.Epoch
	Index    uint32
	Off, Len uint32
}

// The verdicts in the reply to a TrimQuery.
const (
	TrimSubmit byte = 0
	TrimOmit   byte = 1
)

// MaxTrimRanges is the maximum number of ranges in a TrimQuery. Each may cost the primary a read of its index.
const MaxTrimRanges = 256

const (
	trimQueryLen = 18
	trimRangeLen = targetLen + 12
)

// Append appends the encoding of q.
func (q *TrimQuery) Append(b []byte) []byte {
	le := binary.LittleEndian
	b = le.AppendUint64(b, q.Token.Attachment)
	b = le.AppendUint64(b, uint64(q.Token.Seq))
	b = le.AppendUint16(b, uint16(len(q.Ranges)))
	for _, r := range q.Ranges {
		b = appendTarget(b, r.Copyset, r.Epoch)
		b = le.AppendUint32(b, r.Index)
		b = le.AppendUint32(b, r.Off)
		b = le.AppendUint32(b, r.Len)
	}
	return append(b, q.View...)
}

// ParseTrimQuery decodes a TrimQuery. The view is not parsed, and aliases b.
func ParseTrimQuery(b []byte) (q TrimQuery, err error) {
	le := binary.LittleEndian
	if len(b) < trimQueryLen {
		return q, fmt.Errorf("%w: trim query of %d bytes", chunk.ErrInvalid, len(b))
	}
	q.Token = chunk.Token{Attachment: le.Uint64(b), Seq: chunk.Seq(le.Uint64(b[8:]))}
	n := int(le.Uint16(b[16:]))
	b = b[trimQueryLen:]
	if n > MaxTrimRanges || len(b) < n*trimRangeLen {
		return q, fmt.Errorf("%w: trim query with %d ranges in %d bytes", chunk.ErrInvalid, n, len(b))
	}
	q.Ranges = make([]TrimRange, n)
	for i := range q.Ranges {
		r := &q.Ranges[i]
		r.Copyset, r.Epoch = parseTarget(b)
		r.Index, r.Off, r.Len = le.Uint32(b[targetLen:]), le.Uint32(b[targetLen+4:]), le.Uint32(b[targetLen+8:])
		if !chunk.InChunk(r.Off, r.Len, chunk.Size) {
			return q, fmt.Errorf("%w: trim of %d bytes at %d", chunk.ErrInvalid, r.Len, r.Off)
		}
		b = b[trimRangeLen:]
	}
	q.View = b
	return q, nil
}
