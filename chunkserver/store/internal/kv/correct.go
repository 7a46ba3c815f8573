package kv

import (
	"bytes"
	"maps"
	"slices"

	"github.com/localsnap/localsnap/chunkserver/store/internal/bitflip"
)

// The pages that list the buckets also hold all small ones. One flipped bit in their structure would
// therefore cost a small store both copies of a value. These pages are few, and their values have checksums. So
// Salvage tries each bit, until the list is intact again.

const (
	// maxListDepth bounds the depth of the list's tree, which corruption may turn into a cycle.
	maxListDepth = 4
	// maxTriedBytes bounds the bytes of one page whose bits are tried.
	maxTriedBytes = 16 << 10
)

// A bucketList is the tree that lists the buckets.
type bucketList struct {
	*Remains
	loaded map[uint64]page
	err    error // of the first read that has failed
}

// correctList corrects one flipped bit in the structure of the list whose root is the given page.
func (r *Remains) correctList(root uint64) error {
	l := &bucketList{Remains: r, loaded: make(map[uint64]page)}
	if l.check(root, nil, maxListDepth, isBucketList) {
		return nil
	}
	intact := func() bool {
		return l.check(root, nil, maxListDepth, isBucketList) && l.check(root, nil, maxListDepth, hasIntactValues)
	}
	for _, id := range slices.Sorted(maps.Keys(l.loaded)) {
		p := l.loaded[id]
		for bit := range bitflip.Bit(8 * min(len(p), maxTriedBytes)) {
			bit.Flip(p)
			if intact() {
				dropAmbiguous(p, bit, intact)
				r.corrected = map[uint64]page{id: p}
				return nil
			}
			bit.Flip(p)
		}
	}
	return l.err
}

// dropAmbiguous invalidates the value that a corrected bit belongs to, if another correction is possible. A
// checksum does not show where its key ends. So a flipped bit in the length of a key may also be offset by one
// in the length of its value, which comes next.
func dropAmbiguous(p page, corrected bitflip.Bit, intact func() bool) {
	other := corrected + 32
	if int(other) >= 8*len(p) {
		return
	}
	values := p.values()
	corrected.Flip(p)
	other.Flip(p)
	if !intact() {
		corrected.Flip(p)
		other.Flip(p)
		return
	}
	for i, e := range p.values() {
		if len(e.key) != len(values[i].key) {
			e.value[len(e.value)-1] ^= 0xff
		}
	}
}

// check reports whether the subtree at a page is well-formed, and whether valid accepts each of its leaves.
// The subtree's first key must be first, unless that is nil.
func (l *bucketList) check(id uint64, first []byte, depth int, valid func(page, []element) bool) bool {
	p, known := l.loaded[id]
	if !known && l.err == nil {
		p, l.err = l.page(id)
		l.loaded[id] = p
	}
	elements, wellFormed := p.elements()
	if !wellFormed || le.Uint64(p) != id || l.isFree(id) || depth == 0 || first != nil && !bytes.Equal(elements[0].key, first) {
		return false
	}
	if p.kind() == leafPage {
		return valid(p, elements)
	}
	return !slices.ContainsFunc(elements, func(e element) bool { return !l.check(e.child, e.key, depth-1, valid) })
}

func isBucketList(_ page, elements []element) bool {
	return !slices.ContainsFunc(elements, func(e element) bool { return !e.isBucket() })
}

func hasIntactValues(p page, _ []element) bool {
	return !slices.ContainsFunc(p.values(), func(e element) bool {
		_, intact := decode(e.inlineIn.sequence(), e.key, e.value)
		return !intact
	})
}
