package layer

import (
	"encoding/binary"
	"math/bits"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/store/internal/digest"
	"github.com/localsnap/localsnap/chunkserver/store/slots"
)

// The conversion reads three buckets. Keys are big-endian, and values little-endian:
//
//	parts   u64 volume, u32 chunk, u64 seq, u8 part
//	          -> u64 bitmap of data, u64 bitmap of zeros, u64 LSN of the last change,
//	          for each block of data the u32 CRC32C of its content, XOR digest.Mix,
//	          and if some blocks lie in a slot: u32 slot, u64 bitmap of those
//	layers  u64 volume, u32 chunk, u64 seq
//	          -> the digest of its parts in 16 bytes, u64 bitmap of those parts,
//	          u64 LSN of the last change, u32 copyset
//	slots   u32 first slot / 1024
//	          -> 1024 x u16 number of parts that reference the slot
var (
	bucketParts  = []byte("parts")
	bucketLayers = []byte("layers")
	bucketSlots  = []byte("slots")
)

// The lengths of keys and values.
const (
	partKeyLen  = 21
	partHeadLen = 24 // before the checksums
	partSlotLen = 12 // after them
	layerLen    = 36
)

// An Exported is a part with its identity, its location and the LSN of its last change.
type Exported struct {
	Part
	Of  chunk.Part
	LSN chunk.LSN

	Apart uint64 // the blocks of Data that lie in Slot; the others are in the layer's file
	Slot  slots.ID
}

func (p *Exported) layer() chunk.LayerID { return chunk.LayerID{Ref: p.Of.Ref, Seq: p.Of.Seq} }

// block returns the position in the chunk of the part's block i.
func (p *Exported) block(i int) int { return int(p.Of.Part)*chunk.PartBlocks + i }

func chunkKey(ref chunk.Ref) []byte {
	b := binary.BigEndian.AppendUint64(make([]byte, 0, partKeyLen), uint64(ref.Volume))
	return binary.BigEndian.AppendUint32(b, ref.Index)
}

func layerKey(id chunk.LayerID) []byte {
	return binary.BigEndian.AppendUint64(chunkKey(id.Ref), uint64(id.Seq))
}

func parsePartKey(k []byte) (of chunk.Part, ok bool) {
	if len(k) != partKeyLen {
		return of, false
	}

	be := binary.BigEndian
	of.Ref = chunk.Ref{Volume: chunk.VolumeID(be.Uint64(k)), Index: be.Uint32(k[8:])}
	of.Seq, of.Part = chunk.Seq(be.Uint64(k[12:])), k[20]
	return of, of.Part < chunk.Parts
}

// parsePart decodes a record of bucketParts.
func parsePart(k, v []byte) (p Exported, ok bool) {
	p.Of, ok = parsePartKey(k)
	if !ok || len(v) < partHeadLen {
		return p, false
	}

	le := binary.LittleEndian
	p.Data, p.Zero, p.LSN = le.Uint64(v), le.Uint64(v[8:]), chunk.LSN(le.Uint64(v[16:]))
	v = v[partHeadLen:]
	if p.Data&p.Zero != 0 || p.Data|p.Zero == 0 || len(v) < 4*bits.OnesCount64(p.Data) {
		return p, false
	}

	for m := p.Data; m != 0; m &= m - 1 {
		i := bits.TrailingZeros64(m)
		p.Sums[i], v = le.Uint32(v)^digest.Mix(p.layer(), p.block(i)), v[4:]
	}
	if len(v) != partSlotLen {
		return p, len(v) == 0
	}

	p.Slot, p.Apart = slots.ID(le.Uint32(v)), le.Uint64(v[4:])
	return p, p.Slot != 0 && p.Apart != 0 && p.Apart&^p.Data == 0
}

// A summary is what the record of a layer says about its parts.
type summary struct {
	digest digest.Sum
	parts  uint64
}

func (s *summary) add(p *Exported) {
	s.parts |= 1 << p.Of.Part
	for m := p.Zero; m != 0; m &= m - 1 {
		s.digest.Toggle(p.block(bits.TrailingZeros64(m)), true, 0)
	}
	for m := p.Data; m != 0; m &= m - 1 {
		i := bits.TrailingZeros64(m)
		s.digest.Toggle(p.block(i), false, p.Sums[i]^digest.Mix(p.layer(), p.block(i)))
	}
}

// parseLayer decodes a value of bucketLayers.
func parseLayer(v []byte) (s summary, copyset chunk.CopysetID, ok bool) {
	if len(v) != layerLen {
		return s, 0, false
	}

	le := binary.LittleEndian
	s = summary{digest: digest.Sum{le.Uint64(v), le.Uint64(v[8:])}, parts: le.Uint64(v[16:])}
	return s, chunk.CopysetID(le.Uint32(v[32:])), true
}
