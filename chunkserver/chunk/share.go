package chunk

import (
	"encoding/binary"
	"fmt"
	"math/bits"
	"slices"
)

// Share describes blocks of a part that are stored only once, together with the blocks at the same
// position in another layer. A flatten creates such blocks, so From has the same chunk index.
type Share struct {
	From   LayerID  // of a volume with a lower ID
	Blocks uint64   // bitmap within the part
	Sums   []uint32 // Checksum of each of Blocks, in block order
}

// SharedBlocks returns the bitmap of the blocks in c.Shared.
func (c *Copy) SharedBlocks() (blocks uint64) {
	for _, s := range c.Shared {
		blocks |= s.Blocks
	}
	return blocks
}

// validateShares returns [ErrInvalid] if c.Shared is inconsistent with the other fields.
func (c *Copy) validateShares() error {
	left := c.Data &^ c.Sent &^ c.Lost
	for _, s := range c.Shared {
		from := s.From.Ref
		if s.Blocks == 0 || s.Blocks&^left != 0 || len(s.Sums) != bits.OnesCount64(s.Blocks) ||
			from.Index != c.Ref.Index || from.Volume == 0 || from.Volume >= c.Ref.Volume {
			return fmt.Errorf("%w: copy of %v shares blocks %x with %v", ErrInvalid, c.Part, s.Blocks, s.From)
		}
		left &^= s.Blocks
	}
	return nil
}

// shareFixed is the length in bytes of the fixed-size fields of an encoded Share.
const shareFixed = 24

// AppendCopies appends the encoding of several copies to b, including their shares and content. For
// each copy, in little-endian:
//
//	u32 length of the copy | u32 number of shares | the copy, as in ParseCopy
//	for each share: u64 volume | u64 sequence number | u64 blocks | u32 checksum of each block
func AppendCopies(b []byte, copies []Copy) []byte {
	le, size := binary.LittleEndian, 0
	for i := range copies {
		size += 8 + copies[i].EncodedLen()
	}
	b = slices.Grow(b, size)
	for i := range copies {
		c := &copies[i]
		b = le.AppendUint32(b, uint32(c.EncodedLen()))
		b = le.AppendUint32(b, uint32(len(c.Shared)))
		b = append(c.AppendHeader(b), c.Content...)
		for _, s := range c.Shared {
			b = le.AppendUint64(b, uint64(s.From.Ref.Volume))
			b = le.AppendUint64(b, uint64(s.From.Seq))
			b = le.AppendUint64(b, s.Blocks)
			for _, sum := range s.Sums {
				b = le.AppendUint32(b, sum)
			}
		}
	}
	return b
}

// ParseCopies is the inverse of AppendCopies. The copies' Content aliases b and is not checked
// against their checksums; see [Copy.Verify].
func ParseCopies(b []byte) (copies []Copy, err error) {
	le := binary.LittleEndian
	for len(b) > 0 {
		if len(b) < 8 || uint64(le.Uint32(b)) > uint64(len(b)-8) {
			return nil, fmt.Errorf("%w: truncated list of copies", ErrInvalid)
		}
		end, shares := 8+int(le.Uint32(b)), le.Uint32(b[4:])
		c, err := ParseCopy(b[8:end])
		if err != nil {
			return nil, err
		}
		for b = b[end:]; shares > 0; shares-- {
			var s Share
			if s, b, err = parseShare(b, c.Ref.Index); err != nil {
				return nil, err
			}
			c.Shared = append(c.Shared, s)
		}
		if err := c.validateShares(); err != nil {
			return nil, err
		}
		copies = append(copies, c)
	}
	return copies, nil
}

func parseShare(b []byte, index uint32) (s Share, rest []byte, err error) {
	le := binary.LittleEndian
	if len(b) < shareFixed || len(b) < shareFixed+4*bits.OnesCount64(le.Uint64(b[16:])) {
		return s, nil, fmt.Errorf("%w: truncated share", ErrInvalid)
	}
	s.From = LayerID{Ref: Ref{Volume: VolumeID(le.Uint64(b)), Index: index}, Seq: Seq(le.Uint64(b[8:]))}
	s.Blocks = le.Uint64(b[16:])
	s.Sums, rest = make([]uint32, bits.OnesCount64(s.Blocks)), b[shareFixed:]
	for i := range s.Sums {
		s.Sums[i], rest = le.Uint32(rest), rest[4:]
	}
	return s, rest, nil
}
