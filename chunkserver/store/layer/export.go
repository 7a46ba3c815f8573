package layer

import (
	"math/bits"

	"github.com/localsnap/localsnap/chunkserver/chunk"
)

// An Exported is a part with its identity and the LSN of its last change.
type Exported struct {
	Part
	Of  chunk.Part
	LSN chunk.LSN
}

// Export returns the copyset of a chunk and all its parts, in ascending order of layer.
func (t *Table) Export(ref chunk.Ref) (copyset chunk.CopysetID, parts []Exported, err error) {
	err = t.look(ref, func(c *column) {
		for _, l := range c.layers {
			l.each(func(i int, p *part) {
				e := Exported{Part{Data: p.data, Zero: p.zero, Apart: p.apart, Slot: p.slot}, chunk.Part{Ref: ref, Seq: l.id.Seq, Part: uint8(i)}, p.changed}
				for m := p.data; m != 0; m &= m - 1 {
					in := bits.TrailingZeros64(m)
					e.Sums[in] = p.sums[in] ^ mix(l.id, i*chunk.PartBlocks+in)
				}
				copyset, parts = l.last.Copyset, append(parts, e)
			})
		}
	})
	return copyset, parts, err
}
