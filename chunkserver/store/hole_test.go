package store

import (
	"slices"
	"strings"
	"testing"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/store/journal"
	"github.com/localsnap/localsnap/integration/testkit/polltest"
)

// forget zeros the page of the journal at a position.
func (w *wreck) forget(at journal.Position) {
	w.disk.Poke(journal.SegmentName(at.Segment), at.Off, make([]byte, chunk.BlockSize))
}

// openWithGaps opens the store, and expects both histories to end at last, with a gap.
func (w *wreck) openWithGaps(last chunk.LSN) *Store {
	w.t.Helper()
	s := mustOpen(w.t, "", w.options())
	for id, state := range s.Copysets() {
		if state.Last != last || chunk.GapOf(state.Tokens) != chunk.GapAtEnd {
			w.t.Fatalf("copyset %d is %+v, want a gap after entry %d", id, state, last)
		}
		clear(w.content[id][(chunk.PartBlocks+last-1)*chunk.BlockSize:])
		if n := w.unreadable(s, id); n > 0 {
			w.t.Fatalf("copyset %d has %d unreadable blocks", id, n)
		}
	}

	if drive, device := s.Forgetful(); !drive || device {
		w.t.Errorf("the store blames its drive: %t, and a journal device: %t", drive, device)
	}
	if !s.LossIncomplete() || !w.hasOldSegments() {
		w.t.Errorf("the promises await their renewal: %t; the journal has %v", s.LossIncomplete(), w.disk.Names(journal.Dir))
	}
	return s
}

func (w *wreck) hasOldSegments() bool {
	_, first := w.disk.Links(journal.SegmentName(1))
	_, second := w.disk.Links(journal.SegmentName(2))
	return first == nil && second == nil
}

// holes has ways to lose pages of a wreck's journal, each with the last entry that is left.
var holes = map[string]struct {
	punch func(*wreck)
	last  chunk.LSN
}{
	"after the checkpoint": {func(w *wreck) { w.forget(w.entries[0][4].At) }, 4},
	"up to the checkpoint": {func(w *wreck) { w.forget(w.entries[1][wreckSaved-1].At) }, wreckSaved},
	"start of a segment":   {func(w *wreck) { w.forget(journal.Position{Segment: 2, Off: chunk.BlockSize}) }, 5},
	"header of a new file": {func(w *wreck) { w.forget(journal.Position{Segment: 2}) }, wreckEntries},
	"header of a reused file": {func(w *wreck) {
		w.disk.Poke(journal.SegmentName(2), 0, w.disk.Peek(journal.SegmentName(1), 0, chunk.BlockSize))
	}, wreckEntries},
	"data before a hole": {func(w *wreck) {
		at := w.entries[0][3].At
		w.forget(journal.Position{Segment: at.Segment, Off: at.Off + chunk.BlockSize})
		w.forget(w.entries[1][4].At)
	}, 3},
	"all records": {func(w *wreck) {
		for segment := range uint64(2) {
			w.disk.Poke(journal.SegmentName(segment+1), chunk.BlockSize, make([]byte, wreckSegment-chunk.BlockSize))
		}
	}, wreckSaved},
}

// A store opens at the last record before a hole. It keeps the old segments until it has recovered, and never replays them.
func TestHoleInJournal(t *testing.T) {
	t.Parallel()
	for name, hole := range holes {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			w := newWreck(t, true)
			hole.punch(w)
			must(t, w.openWithGaps(hole.last).Close())

			s := w.openWithGaps(hole.last)
			_, err := s.CompleteLoss(t.Context(), nil)
			must(t, err)
			for id := range chunk.CopysetID(2) {
				must(t, await(func(done func(error)) error { return s.Reset(t.Context(), id, 1, hole.last, nil, done) }))
			}
			polltest.Await(t, "the old segments to be freed", func() bool { return !w.hasOldSegments() })

			c := &client{Store: s, lsn: hole.last}
			for next := s.journal.Last() + 3; s.journal.Last() < next; { // reuses the old files
				c.must(t, writeOp(chunk.Ref{Volume: 3}, 1, 0, filled(30, 1)))
			}
			w.disk.Kill(s)
			s = mustOpen(t, "", w.options())
			if state := lastOf(s, 0); state.Last != c.lsn || chunk.HasGap(state.Tokens) {
				t.Errorf("the history ends at %d instead of %d, with tokens %v", state.Last, c.lsn, state.Tokens)
			}
			if drive, _ := s.Forgetful(); drive || w.unreadable(s, 1) > 0 {
				t.Errorf("the store still blames its drive (%t), or has unreadable blocks", drive)
			}
		})
	}
}

// The recovery from a hole outlasts a crash at each of its disk operations.
func TestInterruptedStartAfterHole(t *testing.T) {
	t.Parallel()
	for _, name := range []string{"after the checkpoint", "up to the checkpoint"} {
		w, rng := newWreck(t, true), seeded(t)
		holes[name].punch(w)
		punched := w.disk.Now()
		for n, opened := 1, false; !opened; n++ {
			w.disk.ForgetAll(rng, punched)
			w.disk.CutAfter(n)
			s, err := Open("", w.options())
			if opened = err == nil; opened {
				w.disk.Kill(s)
			}
			w.disk.Crash(rng)
			w.disk.Kill(w.openWithGaps(holes[name].last))
		}
	}
}

// A drive can lose a checkpoint, but keep the release of the segments before it. Those are then replayed again, also
// after a rebuild, and after a crash in the first steps.
func TestReleasedSegmentIsRevived(t *testing.T) {
	t.Parallel()
	for n := range 16 {
		w, name := newWreck(t, true), journal.SegmentName(1)
		must(t, w.disk.Rename(name, strings.Replace(name, ".seg", ".free", 1)))
		must(t, w.disk.SyncDir(journal.Dir))
		if n%2 == 1 {
			must(t, requestRebuild(w.disk))
		}

		w.disk.CutAfter(n / 2)
		if s, err := Open("", w.options()); err == nil {
			w.disk.Kill(s)
		}
		w.disk.Lose(newRand(uint64(n)))
		if got := w.open(); got != [2]cost{} {
			t.Errorf("case %d costs %+v", n, got)
		}
	}
}

// A journal device that has lost writes takes the blame. The abandoned segments do not make the journal outgrow it.
func TestHoleOnDevice(t *testing.T) {
	t.Parallel()
	r := newDeviceRig(t, ssd)
	r.write(1)
	since := r.disks[ssd].Now()
	r.write(1)
	must(t, r.Checkpoint(t.Context()))
	r.crashAfterCommit()
	r.disks[ssd].ForgetAll(seeded(t), since)

	r.Store = mustOpen(t, "", r.opts)
	if state := lastOf(r.Store, 0); state.Last != r.lsn || !chunk.HasGap(state.Tokens) {
		t.Errorf("the replica is %+v, want a gap after entry %d", state, r.lsn)
	}
	if drive, device := r.Forgetful(); drive || !device {
		t.Errorf("the store blames its drive: %t, and its journal device: %t", drive, device)
	}
	for last := r.journal.Last() + journal.DeviceSegments - 1; r.journal.Last() < last; {
		must(t, await(func(done func(error)) error { return r.Promise(t.Context(), 0, 1, done) }))
	}
	if names := r.disks[ssd].Names(journal.Dir); seriesCount(names) > 1 {
		t.Errorf("the device has %v", names)
	}
}

// seriesCount returns the number of series among the sorted names of segments.
func seriesCount(names []string) int {
	return len(slices.CompactFunc(slices.Clone(names), func(a, b string) bool { return a[:8] == b[:8] }))
}
