package index

import (
	"cmp"
	"encoding/binary"

	"go.etcd.io/bbolt"

	"github.com/localsnap/localsnap/chunkserver/chunk"
)

// An entry has the LSN of its last change, but loses it with its page. So each layer has stamps too,
// which show whether a stale replica still has the content of a lost entry. They are saved with the
// chunk's membership, where they also outlast a corrupt directory.
//
// Each stamp is an upper bound. A chunk in memory has only those that were set since it was loaded.
// The others are 0.
//
// The entries in shared pages have no LSN of their own. One stamp of the chunk bounds them all, and is always in memory.
// It follows the directory's checksum in the member (crosscheck.go), as a uvarint. Version 0.12.0 ignores it, and drops it
// when it changes the chunk. The chunk's last change then takes its place.

// layerStamps are the stamps of one layer.
type layerStamps struct {
	// written is the LSN of the last change. Purges do not count: they remove only blocks that no view reads.
	written chunk.LSN
	// lostAt is the LSN up to which the lost entries have forgotten changes. They have all later ones.
	lostAt chunk.LSN
}

// with completes s with the saved stamps.
func (s layerStamps) with(saved layerStamps) layerStamps {
	return layerStamps{max(s.written, saved.written), cmp.Or(s.lostAt, saved.lostAt)}
}

// stamp records a change of an entry, whose part the directory has recorded.
func (d *directory) stamp(e *Entry, by Stamp, why cause) {
	if e.empty() && !e.Lost {
		d.pruned = max(d.pruned, by.LSN)
	}
	n, found := d.find(e.Seq)
	if !found || why == purging {
		return
	}
	s := &d.layers[n].layerStamps
	s.written = max(s.written, by.LSN)
	if e.forgot {
		s.lostAt = s.written
	}
}

// appendStamps appends the stamps of d to an encoded member:
//
//	uvarint pruned
//	each layer: uvarint sequence number minus the previous one | uvarint written | uvarint lostAt
func (d *directory) appendStamps(b []byte) []byte {
	b = binary.AppendUvarint(b, uint64(d.pruned))
	var seq chunk.Seq
	for _, l := range d.layers {
		if l.lost == 0 {
			l.lostAt = 0
		}
		for _, x := range [...]uint64{uint64(l.seq - seq), uint64(l.written), uint64(l.lostAt)} {
			b = binary.AppendUvarint(b, x)
		}
		seq = l.seq
	}
	return b
}

// completeStamps is like addStamps. But a chunk without a member may have had a tombstone that has expired, so it may
// have lost parts up to its copyset's horizon.
func (d *directory) completeStamps(member []byte, horizon chunk.LSN) {
	if member == nil {
		d.pruned = max(d.pruned, horizon)
	}
	d.addStamps(member)
}

// addStamps completes the stamps of d with those in an encoded member, which may be nil. Version 0.4.0 saved
// none, and the chunk's last change bounds them all.
func (d *directory) addStamps(value []byte) {
	if value == nil {
		return
	}
	if len(value) == memberLen {
		d.raiseStamps(decodeMember(value).lsn)
		return
	}
	pruned, _ := uvarint(value[memberLen:])
	d.pruned = max(d.pruned, chunk.LSN(pruned))
	eachStamp(value, func(seq chunk.Seq, saved layerStamps) {
		if n, found := d.find(seq); found {
			d.layers[n].layerStamps = d.layers[n].with(saved)
		}
	})
}

// eachStamp calls fn for each layer in an encoded member. The layers ascend, so a repeated sequence number ends the
// list. eachStamp returns the bytes after that; see crosscheck.go.
func eachStamp(member []byte, fn func(chunk.Seq, layerStamps)) (rest []byte) {
	if len(member) == memberLen {
		return nil
	}

	_, rest = uvarint(member[memberLen:])
	for seq, first := chunk.Seq(0), true; len(rest) > 0; first = false {
		var x [3]uint64
		for i := range x {
			x[i], rest = uvarint(rest)
		}
		if x[0] == 0 && !first {
			break
		}
		seq += chunk.Seq(x[0])
		fn(seq, layerStamps{chunk.LSN(x[1]), chunk.LSN(x[2])})
	}
	return rest
}

// appendInherited appends the stamp of the entries in shared pages to a member that ends with its checksum.
func (d *directory) appendInherited(member []byte) []byte {
	if !d.inherits {
		return member
	}
	return binary.AppendUvarint(member, uint64(d.inherited))
}

// loadInherited reads that stamp, if it is saved. The member must have confirmed v's directory.
func (v *version) loadInherited(tx *bbolt.Tx) {
	if !v.inherits {
		return
	}

	if _, rest, _ := cutChecksum(bucketMembers.Get(tx, memberKey(v.copyset, v.ref))); len(rest) > 0 {
		lsn, _ := uvarint(rest)
		v.inherited = chunk.LSN(lsn)
	}
}

// raiseStamps assumes that everything in d has changed at lsn.
func (d *directory) raiseStamps(lsn chunk.LSN) {
	d.pruned = max(d.pruned, lsn)
	for n := range d.layers {
		d.layers[n].layerStamps = d.layers[n].with(layerStamps{lsn, lsn})
	}
}

// stamped is like outline, but the result has all its stamps.
func (t *Table) stamped(ref chunk.Ref) (version, error) {
	v, err := t.outline(ref) // first, because a checkpoint moves stamps from memory to the database
	if err != nil || len(v.layers) == 0 {
		return v, err
	}
	err = t.db.View(func(tx *bbolt.Tx) error {
		t.mu.Lock()
		horizon := t.horizons[v.copyset]
		t.mu.Unlock()
		v.completeStamps(bucketMembers.Get(tx, memberKey(v.copyset, ref)), horizon)
		return nil
	})
	return v, err
}

// Unchanged reports whether one part of a layer is known and has not changed after lsn, not even in a
// purge. Of a lost entry, it covers the blocks written since the loss.
func (t *Table) Unchanged(of chunk.Part, lsn chunk.LSN) (bool, error) {
	e, err := t.Entry(of)
	if err != nil || !e.empty() {
		return err == nil && e.LSN <= lsn, err
	}
	v, err := t.stamped(of.Ref)
	_, found := v.find(of.Seq)
	return err == nil && found && !e.Lost && v.pruned <= lsn, err
}

// Backdate lowers the lostAt of each layer of a chunk to other, if it is still before. It is a writer.
func (t *Table) Backdate(ref chunk.Ref, before, other map[chunk.Seq]chunk.LSN) error {
	v, err := t.stamped(ref)
	if err != nil {
		return err
	}
	c, err := t.lock(ref, true)
	if err != nil {
		return err
	}
	defer t.unlock()
	for n, l := range v.layers {
		if at := other[l.seq]; l.lost != 0 && l.lostAt == before[l.seq] && at != 0 && at < l.lostAt {
			c.layers[n].lostAt = at
			t.touch(c)
			t.freeing.Store(true) // a checkpoint follows soon
		}
	}
	return nil
}
