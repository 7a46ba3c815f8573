package store

import (
	"context"
	"errors"
	"maps"
	"slices"
	"testing"

	"github.com/google/go-cmp/cmp"
	"github.com/google/go-cmp/cmp/cmpopts"
	"go.etcd.io/bbolt"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/space"
	"github.com/localsnap/localsnap/chunkserver/store/internal/index"
	"github.com/localsnap/localsnap/chunkserver/store/internal/kv"
)

func everyChunk(uint32) bool { return true }

// livesOf returns the complete result of Lives.
func livesOf(s *Store, of Whole, wanted func(uint32) bool) (space.Lives, error) {
	total := make(space.Lives)
	for from := uint32(0); ; {
		lives, next, err := s.Lives(of, from, wanted)
		total.Add(lives, 1)
		from = next
		if from == 0 || err != nil {
			return total, err
		}
	}
}

// countLives computes the result of Lives from the index records.
func countLives(s *Store, of Whole, wanted func(uint32) bool) (space.Lives, error) {
	total := make(space.Lives)
	for i := range uint32(modelChunks) {
		if !wanted(i) {
			continue
		}
		layers := make(map[chunk.Seq]space.Layer)
		err := s.index.Walk(chunk.Ref{Volume: of.ID, Index: i}, func(part int, entry *index.Entry) error {
			l := layers[entry.Seq]
			l.Seq, l.Data[part], l.Zero[part] = entry.Seq, entry.Data, entry.Zero
			layers[entry.Seq] = l
			return nil
		})
		if err != nil {
			return nil, err
		}
		var ascending []space.Layer
		for _, seq := range slices.Sorted(maps.Keys(layers)) {
			ascending = append(ascending, layers[seq])
		}
		total.Add(space.Of(ascending, of.Turns), 1)
	}
	return total, nil
}

// ownersOf counts the wanted blocks of a volume by the number of references to their locations.
func ownersOf(s *Store, volume chunk.VolumeID, wanted func(uint32) bool) (map[uint32]uint64, error) {
	volumes, err := s.Volumes()
	references, own := make(map[index.Location]uint32), []index.Location(nil)
	for _, id := range volumes {
		for i := range uint32(modelChunks) {
			err = errors.Join(err, s.index.Walk(chunk.Ref{Volume: id, Index: i}, func(_ int, entry *index.Entry) error {
				for j := range index.Each(entry.Data) {
					if _, stored := entry.Locations[j].Addr(); stored {
						references[entry.Locations[j]]++
					}
					if id == volume && wanted(i) {
						own = append(own, entry.Locations[j])
					}
				}
				return nil
			}))
		}
	}
	blocks := make(map[uint32]uint64)
	for _, at := range own {
		blocks[max(1, references[at])]++
	}
	return blocks, err
}

// compareLives compares a volume's space counters with a count in the twin, and their owners with a recount.
// The store has exact totals unless a checkpoint would free blocks, and exact lifetimes after one.
func (r *run) compareLives(v *modelVolume) {
	if r.leaky { // the counts keep the blocks of lost records
		return
	}
	var lineages []chunk.Lineage
	for _, view := range v.listed() {
		lineages = append(lineages, view.Lineage())
	}
	of, skip := Whole{ID: v.id, UpTo: v.seq, Turns: space.Turns(lineages)}, r.rng.IntN(3) == 0
	wanted := func(i uint32) bool { return i > 0 || !skip }
	s, exact := r.s, r.rng.IntN(4) == 0
	if exact {
		if r.s.Checkpoint(context.Background()) != nil {
			return // the next step finds the failure
		}
	} else {
		if s.index.Stats().Freeing || r.s.lockCheckpoint(context.Background()) != nil {
			return
		}
		r.s.unlockCheckpoint()
	}
	got, err := livesOf(r.s, of, wanted)
	for exact && err == nil {
		if _, stale := s.index.Lives(index.Query{Volume: v.id, Turns: of.Turns, Wanted: wanted}); !stale {
			break
		}
		_, err = livesOf(r.s, of, wanted)
	}
	if err == nil {
		got, err = livesOf(r.s, of, wanted)
	}
	want, failed := countLives(r.twin, of, wanted)
	if exact {
		recount, unreadable := ownersOf(s, v.id, wanted)
		owners := make(map[uint32]uint64)
		for life, n := range got {
			owners[max(1, life.Owners)] += n
		}
		if diff := cmp.Diff(recount, owners); diff != "" && unreadable == nil && s.index.Stats().DirtyBytes == 0 && !r.excuses(err) {
			r.errorf("owners of volume %d: %v\n%s", v.id, err, diff)
		}
	}
	simplify := func(lives space.Lives) space.Lives {
		simple := make(space.Lives)
		for life, n := range lives {
			life.Owners, life.Rank = 0, space.Unranked
			if !exact && len(of.Turns) > 0 {
				life = space.Life{}
			}
			simple[life] += n
		}
		return simple
	}
	if r.excuses(r.s.Err()) { // a failed checkpoint has not subtracted the deleted chunks
		return
	}
	if diff := cmp.Diff(simplify(want), simplify(got), cmpopts.EquateEmpty()); !r.excuses(err) && (diff != "" || err != nil || failed != nil) {
		r.errorf("lives of volume %d differ from the twin's: %v, %v\n%s", v.id, err, failed, diff)
	}
}

// A space query reads the records only of chunks whose sharing or branches have changed.
func TestSpaceQueriesFollowChanges(t *testing.T) {
	t.Parallel()
	const chunks = 50
	r := newRig(t, func(o *Options) { o.CacheBytes = 1 })
	for i := range uint32(chunks) {
		r.apply(writeOp(chunk.Ref{Volume: 1, Index: i}, 1, 0, stamped(1, 2)))
	}
	expect := func(of Whole, maxReads uint64, want space.Lives) {
		t.Helper()
		reads := r.index.Stats().PageReads
		lives, err := livesOf(r.Store, of, everyChunk)
		reads = r.index.Stats().PageReads - reads
		if !cmp.Equal(lives, want) || reads > maxReads || err != nil {
			t.Errorf("lives %v after %d page reads, want %v after %d: %v", lives, reads, want, maxReads, err)
		}
	}
	until := func(seqs ...byte) (s string) {
		for _, seq := range seqs {
			s += "\x00\x00\x00\x00\x00\x00\x00" + string(seq)
		}
		return s
	}
	r.reopen()
	parent := Whole{ID: 1}
	expect(parent, 0, space.Lives{{From: 1}: 100})
	if lives, err := livesOf(r.Store, parent, func(uint32) bool { return false }); len(lives) > 0 || err != nil {
		t.Errorf("lives %v of an unwanted copyset: %v", lives, err)
	}

	r.apply(writeOp(ref10, 2, 0, stamped(2, 1)))
	expect(parent, 0, space.Lives{{From: 1}: 99, {From: 1, Until: until(2)}: 1, {From: 2}: 1})

	r.apply(writeOp(ref10, 3, 0, stamped(3, 1))) // after a rollback to 1
	r.reopen()
	parent.Turns = []space.Turn{{At: 3, After: 1}}
	expect(parent, 1, space.Lives{{From: 1}: 99, {From: 1, Until: until(2, 3)}: 1, {From: 2}: 1, {From: 3}: 1})

	r.flatten(2, frozen(1, 1, nil))
	r.reopen()
	shared := space.Lives{
		{From: 1}: 98, {From: 2}: 1, {From: 3}: 1,
		{From: 1, Owners: 2, Rank: space.First}: 1, {From: 1, Until: until(2, 3), Owners: 2, Rank: space.First}: 1,
	}
	expect(parent, 1, shared)
	expect(Whole{ID: 2}, 2, space.Lives{{Owners: 2, Rank: space.Later}: 2}) // it also reads the first owner
	r.reopen()
	expect(parent, 0, shared)

	r.apply(writeOp(chunk.Ref{Volume: 2}, 2, 0, stamped(4, 1)))
	expect(Whole{ID: 2}, 0, space.Lives{{Owners: 2, Rank: space.Later}: 1, {Until: until(2)}: 1, {From: 2}: 1}) // the total is right before a checkpoint

	_, since := r.Altered(0)
	r.apply(deletion(chunk.Ref{Volume: 2}))
	r.save()
	if altered, _ := r.Altered(since); !slices.Equal(altered, []chunk.VolumeID{1, 2}) {
		t.Errorf("altered volumes %v after the deletion of a relative", altered)
	}
	expect(parent, 1, space.Lives{{From: 1}: 99, {From: 1, Until: until(2, 3)}: 1, {From: 2}: 1, {From: 3}: 1})

	for i := range uint32(chunks) {
		r.apply(deletion(chunk.Ref{Volume: 1, Index: i}))
	}
	r.save()
	must(t, r.meta.KV().View(func(tx *bbolt.Tx) error {
		for _, name := range []string{"lives", "corrections", "stale", "turns", "layers"} {
			for key := range kv.Bucket(name).All(tx, nil, nil) {
				t.Errorf("bucket %s has key %x after everything was deleted", name, key)
			}
		}
		return nil
	}))
}

// A chunk whose correction two checkpoints mark as stale is corrected once.
func TestCorrectionIsAppliedOnce(t *testing.T) {
	t.Parallel()
	r, of := newRig(t), Whole{ID: 1, Turns: []space.Turn{{At: 3, After: 1}}}
	r.apply(writeOp(ref10, 2, 0, stamped(1, 2)))
	r.save()
	_, err := livesOf(r.Store, of, everyChunk)
	must(t, err)
	for block := range 2 {
		r.apply(writeOp(ref10, 3, block, stamped(2, 1)))
		r.save()
	}
	for range 2 {
		if lives, err := livesOf(r.Store, of, everyChunk); !cmp.Equal(lives, space.Lives{{From: 2}: 2, {From: 3}: 2}) || err != nil {
			t.Errorf("lives %v: %v", lives, err)
		}
	}
}

// A block loses an owner when a clone overwrites it, also right after another block of its slot was
// released, and also if the clone is counted before the next checkpoint.
func TestOwnersFollowOverwrites(t *testing.T) {
	t.Parallel()
	for _, early := range []bool{false, true} {
		r, clone, other := newRig(t), chunk.Ref{Volume: 2}, chunk.Ref{Volume: 3, Index: 1}
		r.apply(writeOp(ref10, 1, 0, stamped(1, 1)))
		r.apply(writeOp(other, 1, 0, stamped(2, 1)))
		r.flatten(2, frozen(1, 1, nil))
		r.save()
		count := func(volume chunk.VolumeID) space.Lives {
			lives, err := livesOf(r.Store, Whole{ID: volume}, everyChunk)
			must(t, err)
			return lives
		}
		count(1)
		if !early {
			r.apply(zeroOp(other, 1, 0, 1))
		}
		r.apply(zeroOp(clone, 1, 0, 1))
		r.apply(chunk.Op{Kind: chunk.OpPurge, Ref: clone, Views: []*chunk.View{frozen(2, 1, nil)}, UpTo: 1})
		if early {
			count(2)
		}
		r.save()
		if lives := count(1); !cmp.Equal(lives, space.Lives{{From: 1}: 1}) {
			t.Errorf("counted early %t: lives %v", early, lives)
		}
	}
}

// A write can change the lifetime of a block that a correction has moved to a branch. The total is
// exact before the next checkpoint too.
func TestTotalIsExactWithStaleCorrection(t *testing.T) {
	t.Parallel()
	r := newRig(t)
	of := Whole{ID: 1, UpTo: 4, Turns: []space.Turn{{At: 4, After: 1}}}
	expectTotal := func(want uint64) {
		t.Helper()
		lives, err := livesOf(r.Store, of, everyChunk)
		must(t, err)
		if total, _, _ := lives.Blocks(); total != want {
			t.Errorf("%d blocks are counted, want %d: %v", total, want, lives)
		}
	}
	r.apply(writeOp(ref10, 1, 0, stamped(1, 1)))
	r.apply(writeOp(ref10, 3, 0, stamped(2, 1)))
	r.apply(writeOp(ref10, 4, 0, stamped(3, 1)))
	r.save()
	expectTotal(3)
	r.apply(writeOp(ref10, 2, 0, stamped(4, 1)))
	expectTotal(4)
}
