package index

import (
	"bytes"
	"errors"
	"slices"
	"time"

	"go.etcd.io/bbolt"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/space"
	"github.com/localsnap/localsnap/chunkserver/store/internal/blockspace"
	"github.com/localsnap/localsnap/chunkserver/store/internal/kv"
)

// The counts of a writer (tally.go) are wrong for a chunk that shares blocks, or that has layers on
// a branch which a rollback has left. Such a chunk has a saved correction, which its shard's counts
// include. A correction moves blocks between lifetimes, and never changes their total.
//
// A checkpoint only marks corrections as stale. Queries recompute them, because only a query knows
// the rollbacks, and because flattening one clone changes the corrections of all its relatives.
const (
	bucketCorrections kv.Bucket = "corrections" // shard, u32 index -> see [space.Lives.Encode]
	bucketStale       kv.Bucket = "stale"       // shard, u32 index -> nothing
	bucketTurns       kv.Bucket = "turns"       // u64 volume -> u64 At and u64 After of each turn
)

func correctionKey(s shard, index uint32) []byte { return be.AppendUint32(s.key(), index) }

// savedTurns returns the turns for which a volume's corrections are computed.
func savedTurns(tx *bbolt.Tx, volume chunk.VolumeID) (turns []space.Turn) {
	for b := bucketTurns.Get(tx, volumeKey(volume)); len(b) > 0; b = b[16:] {
		turns = append(turns, space.Turn{At: chunk.Seq(le.Uint64(b)), After: chunk.Seq(le.Uint64(b[8:]))})
	}
	return turns
}

// skipped returns the sequence numbers that turns skip. Turns do not affect a chunk without a layer
// among them.
func skipped(turns []space.Turn) (ranges []chunk.Range) {
	for _, turn := range turns {
		if turn.After+1 < turn.At {
			ranges = append(ranges, chunk.Range{From: turn.After + 1, To: turn.At - 1})
		}
	}
	return ranges
}

// setTurns replaces a volume's saved turns, and marks the corrections that may depend on them.
func setTurns(tx *bbolt.Tx, volume chunk.VolumeID, turns []space.Turn) error {
	var (
		b     batch
		value []byte
	)
	ranges := skipped(append(savedTurns(tx, volume), turns...))
	for copyset := range shardsOf(tx, volume) {
		s := shard{volume, copyset}
		eachWritten(tx, s, ranges, func(index uint32) { b.mark(bucketStale, correctionKey(s, index), true) })
	}
	for _, turn := range turns {
		value = le.AppendUint64(le.AppendUint64(value, uint64(turn.At)), uint64(turn.After))
	}
	b.set(bucketTurns, volumeKey(volume), value)
	return b.apply(tx)
}

// hasUnranked reports whether a version before 0.13.0 has counted shared blocks in a shard that q wants.
func hasUnranked(tx *bbolt.Tx, q Query) bool {
	for copyset, index := range shardsOf(tx, q.Volume) {
		if !q.Wanted(index) {
			continue
		}
		prefix := shard{q.Volume, copyset}.key()
		for key := range bucketLives.All(tx, prefix, prefix) {
			var life space.Life
			life.SetSharing(be.Uint32(key[shardKeyLen:]))
			if life.Owners > 1 && life.Rank == space.Unranked {
				return true
			}
		}
	}
	return false
}

// markVolume marks all corrections of a volume as stale.
func markVolume(tx *bbolt.Tx, volume chunk.VolumeID) error {
	var b batch
	for key := range bucketCorrections.All(tx, volumeKey(volume), volumeKey(volume)) {
		b.mark(bucketStale, bytes.Clone(key), true)
	}
	return b.apply(tx)
}

// markStale marks the corrections that the captured changes may have outdated. The chunks and the
// reference counts must be saved in tx already.
func (u *Capture) markStale(tx *bbolt.Tx) error {
	var (
		b        batch
		branches []chunk.Range
		columns  = make(map[[2]uint32]bool) // copyset and index of the chunks whose sharing may have changed
	)
	u.stale = make(map[shard]bool)
	anyCorrected := bucketCorrections.HasPrefix(tx, nil)
	mark := func(s shard, index uint32) {
		u.stale[s] = true
		if !bucketStale.Has(tx, correctionKey(s, index)) {
			b.mark(bucketStale, correctionKey(s, index), true)
		}
	}
	for i := range u.chunks {
		c := &u.chunks[i]
		if i == 0 || c.ref.Volume != u.chunks[i-1].ref.Volume {
			branches = skipped(savedTurns(tx, c.ref.Volume))
		}
		key := correctionKey(c.shard(), c.ref.Index)
		corrected := anyCorrected && bucketCorrections.Has(tx, key)
		if corrected || c.hasLayerIn(branches) {
			mark(c.shard(), c.ref.Index)
		}
		if u.data.Sharing && (c.linked || c.released && (corrected || bucketStale.Has(tx, key))) {
			columns[[2]uint32{uint32(c.copyset), c.ref.Index}] = true
		}
	}
	if u.swept && u.data.Sharing {
		markCorrections(tx, mark)
	}
	for column := range columns {
		prefix := be.AppendUint32(nil, column[1])
		for key, value := range bucketRelatives.All(tx, prefix, prefix) {
			if le.Uint32(value) == column[0] {
				mark(shard{chunk.VolumeID(be.Uint64(key[4:])), chunk.CopysetID(column[0])}, column[1])
			}
		}
	}
	return b.apply(tx)
}

// correction computes a chunk's correction from its current records.
func (t *Table) correction(ref chunk.Ref, turns []space.Turn, owners *blockspace.Counter) (space.Lives, error) {
	s, err := t.snapshot(ref)
	if err != nil {
		return nil, err
	}
	// An unsaved release is not in the result, so markStale could not tell that the block was shared.
	t.mu.Lock()
	if c := t.chunks[ref]; c != nil && c.released {
		c.linked = true
	}
	t.mu.Unlock()
	// Each kind of sharing has its own layers, in which the other blocks only hide older ones.
	own := make([]space.Layer, len(s.layers))
	bySharing := map[space.Life][]space.Layer{{}: own}
	counted, kin := delta{blocks: make(map[lifetime]int64)}, t.Kin(ref)
	for i, r := range s.parts {
		counted.count(r, all, 1)
		for e := (rawEntry{}); r.next(&e); {
			n, _ := s.find(e.seq)
			own[n].Data[i], own[n].Zero[i] = e.data, e.zero
			groups, err := kin.groupShared(&s.directory, &e, i, owners)
			if err != nil {
				return nil, err
			}
			for _, g := range groups {
				if bySharing[g.sharing] == nil {
					bySharing[g.sharing] = make([]space.Layer, len(own))
				}
				bySharing[g.sharing][n].Data[i] |= g.blocks
				own[n].Data[i], own[n].Zero[i] = own[n].Data[i]&^g.blocks, own[n].Zero[i]|g.blocks
			}
		}
	}
	lives := make(space.Lives)
	counted.addTo(lives, -1)
	for sharing, layers := range bySharing {
		for n := range layers {
			layers[n].Seq = s.layers[n].seq
			for i := range chunk.Parts {
				layers[n].Zero[i] = (own[n].Data[i] | own[n].Zero[i]) &^ layers[n].Data[i]
			}
		}
		for life, blocks := range space.Of(layers, turns) {
			life.Owners, life.Rank = sharing.Owners, sharing.Rank
			addLife(lives, life, blocks)
		}
	}
	return lives, nil
}

// A sharedGroup is a set of blocks in one entry that are shared alike.
type sharedGroup struct {
	sharing space.Life // only Owners and Rank are set
	blocks  uint64
}

// groupShared returns the shared blocks of an entry in part i of k's chunk, which has the directory d.
func (k *Kin) groupShared(d *directory, e *rawEntry, i int, owners *blockspace.Counter) (groups []sharedGroup, err error) {
	var shared uint64
	for s := range k.decode(e).Spans() {
		for s.Blocks != 0 {
			count, alike := owners.Alike(s.Slot, s.InSlot())
			blocks := s.Among(alike)
			if count > 1 {
				groups = append(groups, sharedGroup{space.Life{Owners: uint32(count), Rank: space.First}, blocks})
				shared |= blocks
			}
			s.Blocks &^= blocks
		}
	}
	if !d.inherits || e.seq > chunk.FlattenSeq {
		return groups, nil
	}

	shares, err := k.find(d.copyset, e, i, shared, false)
	later := blocksOf(shares)
	for n, g := range groups {
		switch g.blocks & later {
		case 0:
		case g.blocks:
			groups[n].sharing.Rank = space.Later
		default:
			groups[n].blocks &^= later
			groups = append(groups, sharedGroup{space.Life{Owners: g.sharing.Owners, Rank: space.Later}, g.blocks & later})
		}
	}
	return groups, err
}

// A recount holds recomputed corrections that are not saved yet.
type recount struct {
	batch
	changes map[shard]space.Lives
}

// staleBatch is the number of stale chunks that one transaction lists.
const staleBatch = 256

// recountShard recomputes the stale corrections of a shard from chunk from on. It reports whether
// it has reached the end before the deadline. If not, next is the chunk at which to continue.
func (t *Table) recountShard(r *recount, s shard, turns []space.Turn, from uint32, deadline time.Time) (next uint32, done bool, err error) {
	owners := t.data.Counter()
	for {
		var keys, saved [][]byte
		err := t.db.View(func(tx *bbolt.Tx) error {
			for key := range bucketStale.All(tx, s.key(), correctionKey(s, from)) {
				keys = append(keys, bytes.Clone(key))
				saved = append(saved, bytes.Clone(bucketCorrections.Get(tx, key)))
				if len(keys) == staleBatch {
					break
				}
			}
			return nil
		})
		if err != nil {
			return from, false, err
		}
		for i, key := range keys {
			from = be.Uint32(key[shardKeyLen:])
			if len(r.batch) > 0 && time.Now().After(deadline) {
				return from, false, nil
			}
			now, err := t.correction(chunk.Ref{Volume: s.volume, Index: from}, turns, owners)
			if err != nil {
				return from, false, err
			}
			r.mark(bucketStale, key, false)
			if value := now.Encode(); !slices.Equal(value, saved[i]) {
				if r.changes[s] == nil {
					r.changes[s] = make(space.Lives)
				}
				was, _ := space.Parse(saved[i]) // it has a checksum
				addLives(r.changes[s], now, 1)
				addLives(r.changes[s], was, -1)
				r.set(bucketCorrections, key, value)
			}
		}
		from++
		if len(keys) < staleBatch || from == 0 {
			return 0, true, nil
		}
	}
}

// save saves r. If the transaction fails, it may be called again.
func (r *recount) save(tx *bbolt.Tx) error {
	var counts batch
	for s, change := range r.changes {
		counts.addCounts(tx, s, change)
	}
	return errors.Join(r.apply(tx), counts.apply(tx))
}
