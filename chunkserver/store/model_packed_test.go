package store

import (
	"context"
	"errors"
	"slices"

	"github.com/google/go-cmp/cmp"
	"github.com/google/go-cmp/cmp/cmpopts"
	"golang.org/x/sys/unix"

	"github.com/localsnap/localsnap/chunkserver/chunk"
)

// aim makes the power fail, one time in three, within the next n disk operations.
func (r *run) aim(n int) {
	if !r.finishing && r.rng.IntN(3) == 0 {
		n = 1 + r.rng.IntN(n)
		r.disk.CutAfter(n)
		r.note("the power goes in %d operations", n)
	}
}

// postponed accepts the errors after which a conversion is retried later.
func (r *run) postponed(err error) error {
	var damage *DamageError
	if r.crowded && errors.Is(err, ErrNoSpace) || r.rotting && errors.As(err, &damage) {
		return nil
	}
	if r.crowded && r.s.Err() == nil && !r.disk.Lost() && errors.Is(err, unix.ENOSPC) {
		return nil
	}
	return err
}

// convert converts the store to format 7, at times concurrently with other operations.
func (r *run) convert() {
	r.note("convert")
	r.aim(60)
	r.maybeBeside(func() error { return r.postponed(r.s.Convert(context.Background())) })
}

func (r *run) maybeBeside(job func() error) {
	if r.rng.IntN(2) == 0 {
		r.tolerate(job())
		return
	}
	r.beside = job
	r.burst()
}

// resumed waits for the conversion that Open has resumed, and reports false if the power failed.
func (r *run) resumed() bool {
	if !r.s.Conversion().Active {
		return true
	}
	err := r.postponed(r.s.Convert(context.Background()))
	if err != nil && !r.disk.Lost() {
		r.errorf("resumed conversion: %v", err)
	}
	return err == nil || !r.disk.Lost()
}

// maintain runs the background work of format 7, with power failures aimed at it.
func (r *run) maintain() {
	switch r.rng.IntN(12) {
	case 0:
		r.note("compact")
		r.aim(20)
		r.maybeBeside(func() error {
			e := r.s.packed.Load()
			volumes, err := r.s.Volumes()
			for _, volume := range volumes { // the model's parts are too small to become candidates
				for i := range 2 * modelChunks {
					_, failed := e.compactPart(chunk.Ref{Volume: volume, Index: uint32(i / 2)}, i%2)
					err = errors.Join(err, failed)
				}
			}
			return errors.Join(err, r.s.Compact(context.Background()))
		})
	case 1:
		r.aim(8) // write-back, then the checkpoint
		r.burst()
		r.checkpoint()
	case 2:
		r.compareQueries()
	}
}

// miscounted compares the reference counts with the index.
func miscounted(e *packed) (failure error) {
	if err := e.lockCheckpoint(context.Background()); err != nil {
		return err
	}
	defer e.unlockCheckpoint()
	e.applying.Lock()
	defer e.applying.Unlock()
	return errors.Join(e.audit(func(err error) { failure = errors.Join(failure, err) }), failure)
}

// compareQueries compares the secondary indexes and the space counters with those of the twin.
func (r *run) compareQueries() {
	same := func(what string, query func(*Store) (any, error)) {
		got, err := query(r.s)
		want, failed := query(r.twin)
		if diff := cmp.Diff(want, got, cmpopts.EquateEmpty()); !r.disk.Lost() && (diff != "" || err != nil || failed != nil) {
			r.errorf("%s differs from the twin's: %v, %v\n%s", what, err, failed, diff)
		}
	}
	same("Volumes", func(s *Store) (any, error) { return s.Volumes() })
	for _, v := range r.volumes {
		from := chunk.Seq(r.rng.IntN(int(v.seq) + 1))
		copyset, ranges := chunk.CopysetID(r.rng.IntN(modelChunks)), []chunk.Range{{From: from, To: from + chunk.Seq(r.rng.IntN(3))}}
		same("Written", func(s *Store) (any, error) { return s.Written(copyset, v.id, ranges) })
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
	if errors.Is(err, ErrChangesUnknown) || r.disk.Lost() {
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
