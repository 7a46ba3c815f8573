package metadb

import (
	"encoding/binary"
	"time"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/store/internal/scrub"
	"github.com/localsnap/localsnap/chunkserver/store/journal"
)

func encodeScrub(s scrub.Position) []byte {
	var began int64
	if !s.Began.IsZero() {
		began = s.Began.Unix()
	}
	b := binary.LittleEndian.AppendUint64(nil, uint64(began))
	b = binary.LittleEndian.AppendUint64(b, uint64(s.Next.Volume))
	return binary.LittleEndian.AppendUint32(b, s.Next.Index)
}

func decodeScrub(b []byte) (s scrub.Position, ok bool) {
	if len(b) != 20 {
		return scrub.Position{}, false
	}
	if began := int64(binary.LittleEndian.Uint64(b)); began != 0 {
		s.Began = time.Unix(began, 0)
	}
	s.Next = chunk.Ref{Volume: chunk.VolumeID(binary.LittleEndian.Uint64(b[8:])), Index: binary.LittleEndian.Uint32(b[16:])}
	return s, true
}

func encodeEnd(e *journal.End) []byte {
	b := appendPosition(nil, e.Position)
	b = binary.LittleEndian.AppendUint64(b, e.Batch)
	b = binary.LittleEndian.AppendUint32(b, e.Chain)
	for _, at := range e.Kept {
		b = appendPosition(b, at)
	}
	return b
}

// decodeEnd decodes the end of the journal. It returns nil if b is nil.
func decodeEnd(b []byte) (e *journal.End, ok bool) {
	const fixed, each = 28, 16
	if b == nil {
		return nil, true
	}
	if len(b) < fixed || (len(b)-fixed)%each != 0 {
		return nil, false
	}
	e = &journal.End{Position: parsePosition(b), Batch: binary.LittleEndian.Uint64(b[16:]), Chain: binary.LittleEndian.Uint32(b[24:])}
	for b = b[fixed:]; len(b) > 0; b = b[each:] {
		e.Kept = append(e.Kept, parsePosition(b))
	}
	return e, true
}

func appendPosition(b []byte, at journal.Position) []byte {
	return binary.LittleEndian.AppendUint64(binary.LittleEndian.AppendUint64(b, at.Segment), uint64(at.Off))
}

func parsePosition(b []byte) journal.Position {
	return journal.Position{Segment: binary.LittleEndian.Uint64(b), Off: int64(binary.LittleEndian.Uint64(b[8:]))}
}
