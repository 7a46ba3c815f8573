package journal

import (
	"cmp"
	"context"
	"encoding/binary"
	"fmt"
	"math/bits"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/store/slots"
)

// A Share names blocks of a part that are stored once for this layer and layer From, which belongs
// to a chunk with the same index.
type Share struct {
	From   chunk.LayerID
	Blocks uint64
	Sums   []uint32 // checksum of each block, in block order
}

// An Install is a [chunk.Copy] that may take blocks from other layers.
type Install struct {
	chunk.Copy
	Shares []Share // disjoint subsets of Data that are neither sent nor lost
}

// Validate returns [chunk.ErrInvalid] if the fields of in are inconsistent.
func (in *Install) Validate() error {
	left := in.Data &^ in.Sent &^ in.Lost
	for _, s := range in.Shares {
		if s.Blocks == 0 || s.Blocks&^left != 0 || len(s.Sums) != bits.OnesCount64(s.Blocks) || s.From.Ref.Index != in.Ref.Index {
			return fmt.Errorf("%w: copy of %v shares blocks %x of %v with %d sums", chunk.ErrInvalid, in.Part, s.Blocks, s.From, len(s.Sums))
		}
		left &^= s.Blocks
	}
	return in.Copy.Validate()
}

// Install records the new states of several parts, and passes the first error to done. If aparts[i]
// is not nil, part i must be sent whole, and waits for [Journal.Placed].
func (j *Journal) Install(ctx context.Context, copyset chunk.CopysetID, parts []Install, aparts []*Apart, done func(error)) error {
	var first error // only Run's goroutine calls the callbacks
	note := func(err error) { first = cmp.Or(first, err) }
	items := make([]*item, len(parts))
	for i := range parts {
		it := installItem(copyset, &parts[i])
		if it.done = note; i < len(aparts) && aparts[i] != nil {
			it.waits, aparts[i].it = true, it
		}
		items[i] = it
	}
	err := j.queue.accept(ctx, items, func(err error) { done(cmp.Or(first, err)) }, noCheck)
	if err == nil {
		j.beginNext()
	}
	return err
}

// installItem returns a KindCopy item if the part has no shares, which older versions can replay.
func installItem(copyset chunk.CopysetID, in *Install) *item {
	if len(in.Shares) == 0 {
		return copyItem(copyset, &in.Copy)
	}
	le := binary.LittleEndian
	it := newItem()
	it.head = le.AppendUint32(it.head, uint32(len(in.Shares)))
	for _, s := range in.Shares {
		it.head = le.AppendUint64(it.head, uint64(s.From.Ref.Volume))
		it.head = le.AppendUint64(it.head, uint64(s.From.Seq))
		it.head = le.AppendUint64(it.head, s.Blocks)
		for _, sum := range s.Sums {
			it.head = le.AppendUint32(it.head, sum)
		}
	}
	it.head = in.AppendHeader(it.head)
	return it.fill(Record{Kind: KindSharedCopy, Copyset: copyset, Copied: &in.Copy, Shares: in.Shares}, in.Content, in.Sums)
}

func parseSharedCopy(b []byte) (in Install, err error) {
	const shareFixed = 24
	le := binary.LittleEndian
	truncated := fmt.Errorf("%w: truncated shares", chunk.ErrInvalid)
	if len(b) < 4 {
		return in, truncated
	}
	n := le.Uint32(b)
	for b = b[4:]; n > 0; n-- {
		if len(b) < shareFixed {
			return in, truncated
		}
		s := Share{Blocks: le.Uint64(b[16:])}
		s.From.Ref.Volume, s.From.Seq = chunk.VolumeID(le.Uint64(b)), chunk.Seq(le.Uint64(b[8:]))
		if s.Sums, b = parseSums(b[shareFixed:], bits.OnesCount64(s.Blocks)); s.Sums == nil {
			return in, truncated
		}
		in.Shares = append(in.Shares, s)
	}
	if in.Copy, err = chunk.ParseCopy(b); err != nil {
		return in, err
	}
	for i := range in.Shares {
		in.Shares[i].From.Ref.Index = in.Ref.Index
	}
	return in, in.Validate()
}

// parseSums decodes n checksums. It returns nil if b is too short.
func parseSums(b []byte, n int) (sums []uint32, rest []byte) {
	if len(b) < 4*n {
		return nil, b
	}
	for ; n > 0; n, b = n-1, b[4:] {
		sums = append(sums, binary.LittleEndian.Uint32(b))
	}
	return sums, b
}

// slotCopyLen is the length of the payload of KindSlotCopy.
const slotCopyLen = 28 + 4*chunk.PartBlocks

func appendSlotCopy(b []byte, c *chunk.Copy, in slots.ID) []byte {
	le := binary.LittleEndian
	b = le.AppendUint64(b, uint64(c.Ref.Volume))
	b = le.AppendUint32(b, c.Ref.Index)
	b = le.AppendUint32(b, uint32(c.Part.Part))
	b = le.AppendUint64(b, uint64(c.Seq))
	b = le.AppendUint32(b, uint32(in))
	for _, sum := range c.Sums {
		b = le.AppendUint32(b, sum)
	}
	return b
}

// parseSlotCopy returns a Copy without Content.
func parseSlotCopy(b []byte) (*chunk.Copy, []slots.ID, error) {
	le := binary.LittleEndian
	if len(b) != slotCopyLen || le.Uint32(b[12:]) >= chunk.Parts {
		return nil, nil, fmt.Errorf("%w: copy to a slot of %d bytes", chunk.ErrInvalid, len(b))
	}
	ref := chunk.Ref{Volume: chunk.VolumeID(le.Uint64(b)), Index: le.Uint32(b[8:])}
	c := &chunk.Copy{Part: chunk.Part{Ref: ref, Seq: chunk.Seq(le.Uint64(b[16:])), Part: b[12]}, Data: ^uint64(0), Sent: ^uint64(0)}
	c.Sums, _ = parseSums(b[28:], chunk.PartBlocks)
	return c, []slots.ID{slots.ID(le.Uint32(b[24:]))}, nil
}
