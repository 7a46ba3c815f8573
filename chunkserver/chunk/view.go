package chunk

import (
	"encoding/binary"
	"fmt"
)

// MaxDepth is the maximum length of a view's chain: the volume itself and the ancestors that it
// still reads from.
const MaxDepth = 64

// maxRanges is the maximum number of ranges in an encoded lineage.
const maxRanges = 4096

// View is a readable version of a volume: its head or a snapshot. Each block comes from the newest
// layer in the lineage that has it, or else from the parent. Without a parent it reads as zeros.
//
// A View is immutable. Two views are equal if their keys are equal.
type View struct {
	volume  VolumeID
	lineage Lineage
	parent  *View
	key     string
}

// NewView returns a view of volume with the given lineage. parent is nil unless the volume is a
// clone that has not been flattened.
func NewView(volume VolumeID, lineage Lineage, parent *View) *View {
	v := &View{volume: volume, lineage: lineage, parent: parent}
	v.key = string(v.encode(nil))
	return v
}

// Volume returns the volume that the view belongs to.
func (v *View) Volume() VolumeID { return v.volume }

// Lineage returns the sequence numbers that the view sees.
func (v *View) Lineage() Lineage { return v.lineage }

// Parent returns the view of the snapshot that the volume was cloned from, or nil.
func (v *View) Parent() *View { return v.parent }

// Key returns the view's encoding, which identifies it. [ParseView] decodes it.
func (v *View) Key() string { return v.key }

// MissesFlatten reports whether v reads from a parent, but does not see [FlattenSeq]. A flatten for such a view would
// overwrite the clone's own blocks in that layer, and the view would not see the result.
func (v *View) MissesFlatten() bool { return v.parent != nil && !v.lineage.Sees(FlattenSeq) }

// Depth returns the number of volumes in the view's chain, including its own.
func (v *View) Depth() int {
	depth := 0
	for ; v != nil; v = v.parent {
		depth++
	}
	return depth
}

// validate returns an error unless v is a view of volume that ParseView would accept.
func (v *View) validate(volume VolumeID) error {
	if v.volume != volume {
		return fmt.Errorf("%w: view of volume %d, not of %d", ErrInvalid, v.volume, volume)
	}
	if depth := v.Depth(); depth > MaxDepth {
		return fmt.Errorf("%w: view of %d volumes", ErrInvalid, depth)
	}
	for ; v != nil; v = v.parent {
		if !v.lineage.valid() || len(v.lineage) > maxRanges {
			return fmt.Errorf("%w: lineage %v", ErrInvalid, v.lineage)
		}
	}
	return nil
}

// encode appends the little-endian encoding of v to b:
//
//	u64 volume | u16 number of ranges | (u64 from, u64 to) each | u8 1 if the parent's encoding follows, else 0
func (v *View) encode(b []byte) []byte {
	b = binary.LittleEndian.AppendUint64(b, uint64(v.volume))
	b = binary.LittleEndian.AppendUint16(b, uint16(len(v.lineage)))
	for _, r := range v.lineage {
		b = binary.LittleEndian.AppendUint64(b, uint64(r.From))
		b = binary.LittleEndian.AppendUint64(b, uint64(r.To))
	}
	if v.parent == nil {
		return append(b, 0)
	}
	return append(append(b, 1), v.parent.key...)
}

// ParseView decodes a view from the start of b and returns the remaining bytes.
func ParseView(b []byte) (v *View, rest []byte, err error) {
	return parseView(b, MaxDepth)
}

func parseView(b []byte, depth int) (*View, []byte, error) {
	if depth == 0 {
		return nil, nil, fmt.Errorf("%w: view deeper than %d volumes", ErrInvalid, MaxDepth)
	}
	const fixed = 10
	if len(b) < fixed {
		return nil, nil, fmt.Errorf("%w: truncated view", ErrInvalid)
	}
	volume := VolumeID(binary.LittleEndian.Uint64(b))
	n := int(binary.LittleEndian.Uint16(b[8:]))
	b = b[fixed:]
	if n > maxRanges || len(b) < 16*n+1 {
		return nil, nil, fmt.Errorf("%w: view with %d ranges in %d bytes", ErrInvalid, n, len(b))
	}
	lineage := make(Lineage, n)
	for i := range lineage {
		lineage[i] = Range{Seq(binary.LittleEndian.Uint64(b[16*i:])), Seq(binary.LittleEndian.Uint64(b[16*i+8:]))}
	}
	if !lineage.valid() {
		return nil, nil, fmt.Errorf("%w: lineage %v", ErrInvalid, lineage)
	}
	hasParent, b := b[16*n], b[16*n+1:]
	switch hasParent {
	case 0:
		return NewView(volume, lineage, nil), b, nil
	case 1:
		parent, rest, err := parseView(b, depth-1)
		if err != nil {
			return nil, nil, err
		}
		return NewView(volume, lineage, parent), rest, nil
	}
	return nil, nil, fmt.Errorf("%w: view with parent flag %d", ErrInvalid, hasParent)
}
