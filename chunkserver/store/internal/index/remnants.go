package index

import (
	"bytes"
	"errors"
	"fmt"
	"slices"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/store/internal/kv"
)

// A remnant is what a corrupt database says about one chunk. A page whose write was lost has older values, so a
// chunk can have several members and directories.
type remnant struct {
	copyset     chunk.CopysetID
	members     [][]byte    // encoded, and not deleted
	directories [][]byte    // encoded
	layers      []chunk.Seq // according to bucketLayers
}

type remnants map[chunk.Ref]*remnant

func (rs remnants) of(ref chunk.Ref, copyset chunk.CopysetID) *remnant {
	if rs[ref] == nil {
		rs[ref] = &remnant{copyset: copyset}
	}
	return rs[ref]
}

// findRemnants returns the chunks of a corrupt database, and adds its doubts to old.
func findRemnants(old *kv.Remains, witnesses Witnesses) (remnants, error) {
	found, err := collectRemnants(old.Each)
	if err != nil {
		return nil, err
	}
	for ref, r := range found {
		if r.isOutvoted(old) {
			delete(found, ref)
			old.Stale = true
		}
		old.Stale = old.Stale || r.isDisputed()
	}
	if witnesses.refute(found) {
		old.Inexact = true
	}
	if old.Complete(bucketChunks) {
		return found, nil
	}

	earlier, err := collectRemnants(old.EachUnused)
	if err != nil {
		return nil, err
	}
	onePage := old.Damaged == 1 && (old.Paged(bucketChunks) || old.Paged(bucketLayers))
	allListed := old.Complete(bucketLayers) || onePage
	anyListed := old.Paged(bucketLayers) || len(found)+len(earlier) > 0
	if !allListed && !anyListed {
		return nil, fmt.Errorf("%w: all lists of chunks", chunk.ErrDamaged)
	}
	old.Inexact = old.Inexact || !allListed

	for ref, e := range earlier {
		if r := found[ref]; r != nil {
			r.recoverDirectory(e.directories)
		} else if old.Inexact { // the chunk may still exist, so it must not read as zeros
			found[ref] = &remnant{copyset: e.copyset, layers: e.allLayers()}
		}
	}
	return found, nil
}

// collectRemnants returns the chunks in the values that each finds.
func collectRemnants(each func(kv.Bucket, func(key, value []byte) error) error) (remnants, error) {
	found := make(remnants)
	addMember := func(key, value []byte) error {
		if decodeMember(value).deleted == 0 {
			r := found.of(parseChunkKey(key[4:]), chunk.CopysetID(be.Uint32(key)))
			r.members = appendDistinct(r.members, value)
		}
		return nil
	}
	addDirectory := func(key, value []byte) error {
		copyset, _ := uvarint(value)
		r := found.of(parseChunkKey(key), chunk.CopysetID(copyset))
		r.directories = appendDistinct(r.directories, value)
		return nil
	}
	addLayer := func(key, value []byte) error {
		g := parseLayerGroup(key)
		for index := range g.chunks(value) {
			r := found.of(chunk.Ref{Volume: g.volume, Index: index}, g.copyset)
			r.layers = append(r.layers, g.seq)
		}
		return nil
	}
	return found, errors.Join(each(bucketMembers, addMember), each(bucketChunks, addDirectory), each(bucketLayers, addLayer))
}

func appendDistinct(list [][]byte, value []byte) [][]byte {
	if slices.ContainsFunc(list, func(other []byte) bool { return bytes.Equal(other, value) }) {
		return list
	}
	return append(list, bytes.Clone(value))
}

// isOutvoted reports whether two complete buckets agree that the chunk does not exist.
func (r *remnant) isOutvoted(old *kv.Remains) bool {
	against := 0
	for bucket, values := range map[kv.Bucket]int{bucketChunks: len(r.directories), bucketMembers: len(r.members), bucketLayers: len(r.layers)} {
		if values == 0 && old.Complete(bucket) {
			against++
		}
	}
	return against >= 2
}

// isDisputed reports whether the members and directories are of different checkpoints.
func (r *remnant) isDisputed() bool {
	if len(r.members) == 1 && len(r.directories) == 1 {
		return !confirms(r.members[0], r.directories[0])
	}
	return len(r.members) > 1 || len(r.directories) > 1
}

// current returns the member and the directory of the last checkpoint. Each is nil if it is lost or in doubt.
func (r *remnant) current() (member, directory []byte) {
	pairs := 0
	for _, m := range r.members {
		for _, d := range r.directories {
			if confirms(m, d) {
				member, directory = m, d
				pairs++
			}
		}
	}

	switch {
	case pairs == 1:
		return member, directory
	case r.isDisputed():
	case len(r.members) == 1:
		return r.members[0], nil
	case len(r.directories) == 1:
		return nil, r.directories[0]
	}
	return nil, nil
}

// recoverDirectory replaces a lost directory with an equal one from an unused page. A checkpoint rewrites a whole
// page to change one directory, so the page's previous version has all the others.
func (r *remnant) recoverDirectory(candidates [][]byte) {
	if len(r.directories) > 0 || len(r.members) != 1 {
		return
	}
	if _, _, found := cutChecksum(r.members[0]); !found { // the LSN alone does not identify a directory
		return
	}
	if i := slices.IndexFunc(candidates, func(d []byte) bool { return confirms(r.members[0], d) }); i >= 0 {
		r.directories = candidates[i : i+1]
	}
}

// allLayers returns the ascending layers that any bucket lists.
func (r *remnant) allLayers() []chunk.Seq {
	layers := slices.Clone(r.layers)
	for _, member := range r.members {
		eachStamp(member, func(seq chunk.Seq, _ layerStamps) { layers = append(layers, seq) })
	}
	for _, encoded := range r.directories {
		d, _ := decodeLayers(encoded)
		for _, l := range d.layers {
			layers = append(layers, l.seq)
		}
	}
	slices.Sort(layers)
	return slices.Compact(layers)
}
