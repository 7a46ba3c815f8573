package chunk

import (
	"crypto/sha256"
	"encoding/binary"
	"fmt"
	"math/bits"
)

const (
	// PartBlocks is the number of blocks in a part, the unit in which a resync compares and copies
	// layers.
	PartBlocks = 64
	// PartSize is the length of a part in bytes.
	PartSize = PartBlocks * BlockSize
	// Parts is the number of parts in a layer.
	Parts = Blocks / PartBlocks
)

// Part identifies one part of a layer.
type Part struct {
	Ref  Ref
	Seq  Seq
	Part uint8 // index in the layer; the first block is Part * PartBlocks
}

func (p Part) String() string {
	return fmt.Sprintf("part %d of layer %d of chunk %v", p.Part, p.Seq, p.Ref)
}

// Off returns the part's byte offset in its chunk.
func (p Part) Off() uint32 { return uint32(p.Part) * PartSize }

// Hash identifies a block's content during a resync. It is the first half of the content's SHA-256.
type Hash [16]byte

// HashBlock returns the hash of a block's content.
func HashBlock(block []byte) Hash {
	sum := sha256.Sum256(block)
	return Hash(sum[:16])
}

// Outline summarizes a part so that two replicas can compare it. Data has a bit for each block that
// holds data, and Zero has one for each zero block.
type Outline struct {
	Data, Zero uint64
	Hashes     []Hash // one per bit of Data, in block order
}

// Copy is the complete target state of one part, as the primary sends it to a member during a
// resync. Blocks in neither Data nor Zero become absent.
type Copy struct {
	Part
	Data, Zero uint64
	Sent       uint64   // subset of Data included in Content; the receiver already has the rest
	Sums       []uint32 // Checksum of each block in Sent, in block order
	Content    []byte   // the blocks in Sent, in block order

	// Lost is the subset of Data that is corrupt on every reachable replica, and LostSums holds the
	// expected checksums in block order. These blocks stay corrupt until a replica with matching
	// content returns.
	Lost     uint64
	LostSums []uint32

	// Shared lists blocks of Data, in neither Sent nor Lost, that the receiver takes from another
	// of its layers without storing them again. Only [AppendCopies] encodes it.
	Shared []Share

	// Memory, if not nil, is the pooled buffer that backs Content. A callee that retains the copy
	// after it returns must pin it.
	Memory Memory
}

// copyFixed is the length in bytes of the fixed-size fields of an encoded Copy.
const copyFixed = 56

// AppendHeader appends the encoding of c to b, except for Content, which the caller sends next. The
// format is little-endian:
//
//	 0 u64 volume
//	 8 u32 chunk index
//	12 u32 part
//	16 u64 sequence number
//	24 u64 data
//	32 u64 zero
//	40 u64 sent
//	48 u64 lost
//	56 u32 checksum of each sent block, then of each lost block
//	   content
func (c *Copy) AppendHeader(b []byte) []byte {
	le := binary.LittleEndian
	b = le.AppendUint64(b, uint64(c.Ref.Volume))
	b = le.AppendUint32(b, c.Ref.Index)
	b = le.AppendUint32(b, uint32(c.Part.Part))
	b = le.AppendUint64(b, uint64(c.Seq))
	b = le.AppendUint64(b, c.Data)
	b = le.AppendUint64(b, c.Zero)
	b = le.AppendUint64(b, c.Sent)
	b = le.AppendUint64(b, c.Lost)
	for _, sums := range [][]uint32{c.Sums, c.LostSums} {
		for _, sum := range sums {
			b = le.AppendUint32(b, sum)
		}
	}
	return b
}

// EncodedLen returns the length of the encoding of c, including Content.
func (c *Copy) EncodedLen() int { return copyFixed + 4*(len(c.Sums)+len(c.LostSums)) + len(c.Content) }

// ParseCopy decodes a Copy that occupies all of b. The result's Content aliases b and is not
// checked against Sums; see [Copy.Verify].
func ParseCopy(b []byte) (Copy, error) {
	if len(b) < copyFixed {
		return Copy{}, fmt.Errorf("%w: copy of %d bytes", ErrInvalid, len(b))
	}
	le := binary.LittleEndian
	part := le.Uint32(b[12:])
	if part >= Parts {
		return Copy{}, fmt.Errorf("%w: copy of part %d", ErrInvalid, part)
	}
	c := Copy{
		Part: Part{Ref: Ref{VolumeID(le.Uint64(b)), le.Uint32(b[8:])}, Seq: Seq(le.Uint64(b[16:])), Part: uint8(part)},
		Data: le.Uint64(b[24:]),
		Zero: le.Uint64(b[32:]),
		Sent: le.Uint64(b[40:]),
		Lost: le.Uint64(b[48:]),
	}
	n, lost := bits.OnesCount64(c.Sent), bits.OnesCount64(c.Lost)
	rest := b[copyFixed:]
	if len(rest) != n*BlockSize+4*(n+lost) {
		return Copy{}, fmt.Errorf("%w: copy of %d blocks with %d bytes of sums and content", ErrInvalid, n, len(rest))
	}
	sums := make([]uint32, n+lost)
	for i := range sums {
		sums[i] = le.Uint32(rest[4*i:])
	}
	c.Sums, c.LostSums, c.Content = sums[:n:n], sums[n:], rest[4*len(sums):]
	return c, c.Validate()
}

// Validate returns [ErrInvalid] if the fields of c are inconsistent.
func (c *Copy) Validate() error {
	n := bits.OnesCount64(c.Sent)
	switch {
	case c.Ref.Volume == 0, c.Seq == MaxSeq, c.Part.Part >= Parts:
		return fmt.Errorf("%w: copy of %v", ErrInvalid, c.Part)
	case c.Data&c.Zero != 0, c.Sent&^c.Data != 0:
		return fmt.Errorf("%w: copy of %v with data %x, zeros %x, sent %x", ErrInvalid, c.Part, c.Data, c.Zero, c.Sent)
	case c.Lost&^c.Data != 0, c.Lost&c.Sent != 0, len(c.LostSums) != bits.OnesCount64(c.Lost):
		return fmt.Errorf("%w: copy of %v with data %x, sent %x, lost %x and %d lost sums", ErrInvalid, c.Part, c.Data, c.Sent, c.Lost, len(c.LostSums))
	case len(c.Sums) != n, len(c.Content) != n*BlockSize:
		return fmt.Errorf("%w: copy of %v: %d blocks with %d sums and %d bytes", ErrInvalid, c.Part, n, len(c.Sums), len(c.Content))
	}
	return c.validateShares()
}

// Verify checks Content against Sums.
func (c *Copy) Verify() error {
	for i, sum := range c.Sums {
		if got := Checksum(c.Content[i*BlockSize : (i+1)*BlockSize]); got != sum {
			return fmt.Errorf("%w: block %d of the copy of %v has checksum %08x, want %08x", ErrInvalid, i, c.Part, got, sum)
		}
	}
	return nil
}

// Survey lists the layers of a chunk.
type Survey struct {
	Ref    Ref
	Layers []LayerSurvey // in ascending order of Seq
}

// LayerSurvey summarizes a layer in enough detail to find the parts in which another replica may
// differ.
type LayerSurvey struct {
	Seq    Seq
	Parts  uint64 // bitmap of the non-empty parts
	Fresh  uint64 // subset of Parts changed after the LSN given in the request
	Sizes  []byte `json:",omitempty"` // number of data blocks in each Fresh part
	Shared []byte `json:",omitempty"` // for each of Sizes, how many of the blocks are in a Share; nil if none
	Digest [16]byte
}
