package store

import (
	"context"
	"errors"
	"reflect"
	"slices"

	"github.com/google/go-cmp/cmp"
	"github.com/google/go-cmp/cmp/cmpopts"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/store/files"
	"github.com/localsnap/localsnap/chunkserver/store/internal/layout"
	"github.com/localsnap/localsnap/chunkserver/store/vfs/vfstest"
)

func (r *run) maybeBeside(job func() error) {
	if r.rng.IntN(2) == 0 {
		r.tolerate(job())
		return
	}
	r.beside = job
	r.burst()
}

// maintain runs the background work, with faults aimed at it.
func (r *run) maintain() {
	switch r.rng.IntN(32) {
	case 0, 1:
		r.compact()
	case 2:
		r.aim("write slots", 4)
		r.burst()
		r.checkpoint()
	case 3, 4:
		r.burst()
		r.aim(checkpointOps[r.rng.IntN(len(checkpointOps))], 1)
		r.checkpoint()
	case 5:
		r.burst()
		r.aim(vfstest.Commit, 1)
		r.checkpoint()
	case 6, 7:
		r.compareQueries()
	case 8:
		r.failReads([]string{layout.IndexFile, layout.IndexFile, files.SlotFile}[r.rng.IntN(3)])
	case 9:
		if r.maxParts > 0 && r.rng.IntN(16) == 0 {
			r.fill()
		}
	case 10, 11, 12:
		if r.forgetful {
			r.loseRecords()
		}
	case 13, 14, 15, 16, 17:
		r.resync()
	case 18, 19:
		r.race()
	case 20:
		if r.maxParts > 0 {
			r.stream()
		}
	case 21:
		if r.maxParts > 0 {
			r.returnHome()
		}
	}
}

// stream issues enough large writes for a batch of slots, and plans a fault during or soon after it.
func (r *run) stream() {
	v := r.volumes[r.rng.IntN(len(r.volumes))]
	var ops []issued
	for range 5 {
		ops = append(ops, r.largeWrite(v, uint32(r.rng.IntN(modelChunks))))
	}
	r.aim("", 16)
	r.issue(ops)
}

// returnHome displaces blocks of a whole part, and compacts the part beside other work and faults. At
// times the holes are not yet saved, or the part's entry may still be sent again.
func (r *run) returnHome() {
	v, index := r.volumes[r.rng.IntN(len(r.volumes))], uint32(r.rng.IntN(modelChunks))
	r.issue([]issued{r.write(v, index, 0, chunk.PartBlocks), r.write(v, index, r.rng.IntN(3), 1), r.write(v, index, 62, 1)})
	if r.rng.IntN(4) > 0 {
		r.committed(int(index), r.last[index])
	}
	if r.rng.IntN(4) > 0 {
		r.checkpoint()
	}
	r.note("return home")
	r.aim("", 12)
	moved := 0
	r.maybeBeside(func() (err error) {
		moved, err = r.s.compactPart(chunk.Ref{Volume: v.id, Index: index}, 0, anyScatter)
		return err
	})
	if moved < chunk.PartBlocks/2 {
		r.counts["blocks returned home"] += moved
	}
	r.checkpoint()
}

// fill writes so many parts that the records of a chunk take several pages.
func (r *run) fill() {
	v, index := r.volumes[r.rng.IntN(len(r.volumes))], uint32(r.rng.IntN(modelChunks))
	for part := 10; part < 26; part++ {
		r.issue([]issued{r.write(v, index, part*chunk.PartBlocks, chunk.PartBlocks)})
		r.data.used = 0
	}
	r.counts["chunks filled"]++
}

// compact scatters a part, and compacts all parts that have several of the model's blocks.
func (r *run) compact() {
	r.note("compact")
	v, index := r.volumes[r.rng.IntN(len(r.volumes))], uint32(r.rng.IntN(modelChunks))
	r.issue([]issued{r.write(v, index, 1+r.rng.IntN(2)*63, 1), r.write(v, index, 62, 1)})
	r.checkpoint()
	aim := func() {}
	if r.rng.IntN(2) == 0 {
		aim = r.plan("", 8)
	}
	moved := 0
	r.maybeBeside(func() error {
		volumes, err := r.s.Volumes()
		for _, volume := range volumes { // few of the model's parts become candidates
			for i := range 2 * modelChunks {
				n, failed := r.s.compactPart(chunk.Ref{Volume: volume, Index: uint32(i / 2)}, i%2, anyScatter)
				moved, err = moved+n, errors.Join(err, failed)
			}
		}
		if moved == 0 || err != nil {
			return errors.Join(err, r.s.Compact(context.Background()))
		}
		return r.during("compaction", func() error {
			aim()
			return r.s.Compact(context.Background())
		})
	})
	r.counts["compactions that moved blocks"] += min(moved, 1)
}

// miscounted compares the reference counts with the index.
func miscounted(s *Store) (failure error) {
	if err := s.lockCheckpoint(context.Background()); err != nil {
		return err
	}
	defer s.unlockCheckpoint()
	s.applying.Lock()
	defer s.applying.Unlock()
	err := s.index.Audit(func(err error) { failure = errors.Join(failure, err) })
	return errors.Join(err, failure)
}

// compareQueries compares the secondary indexes and the space counters with those of the twin.
func (r *run) compareQueries() {
	if r.incomplete {
		return
	}
	same := func(what string, query func(*Store) (any, error)) {
		got, err := query(r.s)
		want, failed := query(r.twin)
		if r.excuses(err) || err == nil && failed == nil && reflect.DeepEqual(want, got) {
			return
		}
		if diff := cmp.Diff(want, got, cmpopts.EquateEmpty()); diff != "" || err != nil || failed != nil {
			r.errorf("%s differs from the twin's: %v, %v\n%s", what, err, failed, diff)
		}
	}
	same("Volumes", func(s *Store) (any, error) { return s.Volumes() })
	for _, v := range r.volumes {
		from := chunk.Seq(r.rng.IntN(int(v.seq) + 1))
		copyset, ranges := chunk.CopysetID(r.rng.IntN(modelChunks)), []chunk.Range{{From: from, To: from + chunk.Seq(r.rng.IntN(3))}}
		same("Written", func(s *Store) (any, error) { return s.Written(copyset, v.id, ranges) })
		same("Unwritten", func(s *Store) (any, error) {
			if s == r.twin {
				indices, err := s.Written(copyset, v.id, ranges)
				return len(indices) == 0, err
			}
			unwritten, err := s.Unwritten([]chunk.CopysetID{copyset + 1, copyset}, v.id, ranges)
			return slices.Contains(unwritten, copyset), err
		})
		same("Chunks", func(s *Store) (any, error) { return s.Chunks([]chunk.VolumeID{v.id}) })
		same("Lacking", func(s *Store) (any, error) {
			ops, err := s.Lacking(chunk.Ref{Volume: v.id, Index: uint32(copyset)}, v.listed())
			var spans [][2]uint32
			for _, op := range ops {
				spans = append(spans, [2]uint32{op.Off, op.Len})
			}
			return spans, err
		})
		r.compareLives(v)
	}
	r.compareChanges(chunk.CopysetID(r.rng.IntN(modelChunks)))
}

// compareChanges checks that Changes lists every chunk whose digests differ from those at an
// earlier call.
func (r *run) compareChanges(copyset chunk.CopysetID) {
	now := pastState{r.last[copyset], make(map[chunk.Ref][][16]byte)}
	for volume := range r.nextID {
		ref := chunk.Ref{Volume: volume + 1, Index: uint32(copyset)}
		digests, _ := r.twin.Digest(ref)
		now.digests[ref] = nil
		for _, d := range digests {
			now.digests[ref] = append(now.digests[ref], d.Digest)
		}
	}
	then := r.past[copyset]
	r.past[copyset] = now
	changes, err := r.s.Changes(copyset, chunk.Ref{}, 1000, then.lsn)
	if errors.Is(err, ErrChangesUnknown) || r.excuses(err) {
		return
	}
	for ref, digests := range now.digests {
		listed := slices.ContainsFunc(changes, func(c chunk.Survey) bool { return c.Ref == ref })
		if err != nil || !listed && !slices.Equal(digests, then.digests[ref]) {
			r.errorf("chunk %v changed after LSN %d, but is not listed: %v", ref, then.lsn, err)
		}
	}
}

// pastState holds the digests of a copyset's chunks at an LSN.
type pastState struct {
	lsn     chunk.LSN
	digests map[chunk.Ref][][16]byte
}
