package wire

import (
	"encoding/binary"
	"fmt"

	"github.com/localsnap/localsnap/chunkserver/chunk"
)

// Peek names the state in which a member asks another for its replica, without stopping writes. The
// callee replies with a state at or after LSN. The caller must ignore what has changed since LSN.
type Peek struct {
	Copyset chunk.CopysetID
	Epoch   chunk.Epoch
	LSN     chunk.LSN
}

// PeekLayers asks for the layers of Chunks or, if there are none, of the next chunks after After.
type PeekLayers struct {
	Peek
	Chunks []chunk.Ref `json:",omitempty"`
	After  chunk.Ref
}

// PeekedLayers is the reply to PeekLayers. It may cover only a prefix of the request, but is empty only
// if there are no more chunks. Only parts with lost index records are fresh.
type PeekedLayers struct {
	Chunks []chunk.Survey
	Until  chunk.LSN // no later operation is reflected

	// LostAt is set if the request names one chunk. For each layer with lost records, it has the LSN after
	// which those records miss no change.
	LostAt map[chunk.Seq]chunk.LSN `json:",omitempty"`
}

// PeekParts asks for copies of some parts of one chunk.
type PeekParts struct {
	Peek
	Parts []chunk.Part
	Share bool `json:",omitempty"` // the caller accepts chunk.Copy.Shared
}

// PeekedParts is the reply to PeekParts. It covers a non-empty prefix of the parts.
//
//	0 u64 Until, little-endian
//	8     the copies, as in chunk.AppendCopies
type PeekedParts struct {
	Copies []chunk.Copy
	Until  chunk.LSN // no later operation is reflected
}

// Append appends the encoding of p.
func (p *PeekedParts) Append(b []byte) []byte {
	return chunk.AppendCopies(binary.LittleEndian.AppendUint64(b, uint64(p.Until)), p.Copies)
}

// ParsePeekedParts decodes a PeekedParts and verifies its checksums. The content aliases b.
func ParsePeekedParts(b []byte) (p PeekedParts, err error) {
	if len(b) <= lsnLen {
		return p, fmt.Errorf("%w: parts of %d bytes", chunk.ErrInvalid, len(b))
	}
	p.Until = chunk.LSN(binary.LittleEndian.Uint64(b))
	p.Copies, err = chunk.ParseCopies(b[lsnLen:])
	for i := 0; i < len(p.Copies) && err == nil; i++ {
		err = p.Copies[i].Verify()
	}
	return p, err
}
