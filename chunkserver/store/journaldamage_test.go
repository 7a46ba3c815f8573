package store

import (
	"bytes"
	"errors"
	"fmt"
	"math"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/store/files"
	"github.com/localsnap/localsnap/chunkserver/store/internal/blockspace"
	"github.com/localsnap/localsnap/chunkserver/store/internal/history"
	"github.com/localsnap/localsnap/chunkserver/store/internal/layout"
	"github.com/localsnap/localsnap/chunkserver/store/journal"
	"github.com/localsnap/localsnap/chunkserver/store/vfs/vfstest"
)

// A wreck is a stopped store with uncommitted entries in two copysets. Copyset i writes volume i+1.
type wreck struct {
	t       *testing.T
	disk    *vfstest.Disk
	entries [2][]history.Entry
	content [2][]byte
}

const (
	wreckEntries = 6
	wreckSaved   = 3 // entries that the checkpoint covers
	wreckSegment = chunk.PartSize + 4*chunk.BlockSize
	// Offsets in the record of a small write.
	inHeader, inOperation, inData = 20, 64 + 9, 64 + 100
)

// newWreck writes a whole part and then single blocks. The two copysets take turns, so the last record
// belongs to copyset 1.
func newWreck(t *testing.T, killed bool) *wreck {
	w := &wreck{t: t, disk: vfstest.NewDisk()}
	s := mustOpen(t, "", w.options())
	for n := range wreckEntries {
		for id := range w.content {
			data := distinct(uint64(1000*id+100*n+1), 1)
			if n == 0 {
				data = distinct(uint64(1000*id+1), chunk.PartBlocks)
			}
			c := &client{Store: s, copyset: chunk.CopysetID(id), lsn: chunk.LSN(n)}
			c.must(t, writeOp(chunk.Ref{Volume: chunk.VolumeID(id + 1)}, 1, len(w.content[id])/chunk.BlockSize, data))
			w.content[id] = append(w.content[id], data...)
		}
		if n+1 == wreckSaved {
			must(t, s.Checkpoint(t.Context()))
		}
		for n == wreckEntries-2 && s.journal.Last() == 1 { // the last entries are in another segment
			must(t, await(func(done func(error)) error { return s.Promise(t.Context(), 0, 1, done) }))
		}
	}
	for id := range w.entries {
		w.entries[id] = tailOf(s, chunk.CopysetID(id))
	}
	if killed {
		w.disk.Kill(s)
	} else {
		must(t, s.Close())
	}
	return w
}

func (w *wreck) options() Options {
	o := onDisk(w.disk)
	o.SegmentBytes = wreckSegment
	return o
}

// invert inverts some bits of a byte of a file.
func (w *wreck) invert(name string, off int64, bits byte) {
	w.disk.Poke(name, off, []byte{w.disk.Peek(name, off, 1)[0] ^ bits})
}

// invertRecord inverts some bits of a byte of an entry's record.
func (w *wreck) invertRecord(copyset int, lsn chunk.LSN, off int64, bits byte) {
	at := w.entries[copyset][lsn-1].At
	w.invert(journal.SegmentName(at.Segment), at.Off+off, bits)
}

// A cost is what corruption has cost a copyset.
type cost struct {
	blocks  int // unreadable
	corrupt chunk.LSN
	gap     bool
}

// open opens the store twice, with a kill in between, and returns what each copyset has lost. No entry may
// be missing, and only a replica with a gap may return wrong data.
func (w *wreck) open() (costs [2]cost) {
	w.t.Helper()
	for round := range 2 {
		s := mustOpen(w.t, "", w.options())
		for id, state := range s.Copysets() {
			got := cost{corrupt: state.Corrupt, gap: chunk.HasGap(state.Tokens)}
			if state.Last != wreckEntries || len(state.Tail) != wreckEntries {
				w.t.Fatalf("copyset %d ends at %d, with a tail of %d", id, state.Last, len(state.Tail))
			}
			for _, e := range state.Tail[state.Corrupt:] {
				must(w.t, errors.Join(e.Op.Validate(), e.Op.Verify()))
			}
			if !got.gap {
				got.blocks = w.unreadable(s, id)
			}
			if round > 0 && (got.blocks != costs[id].blocks || got.gap != costs[id].gap) {
				w.t.Errorf("copyset %d has lost %+v after another restart, and %+v before", id, got, costs[id])
			}
			if round == 0 {
				costs[id] = got
			}
		}
		w.disk.Kill(s)
	}
	return costs
}

func (w *wreck) unreadable(s *Store, id int) (blocks int) {
	volume, got := chunk.VolumeID(id+1), make([]byte, chunk.BlockSize)
	for i := range len(w.content[id]) / chunk.BlockSize {
		err := s.ReadAt(head(volume), chunk.Ref{Volume: volume}, got, uint32(i*chunk.BlockSize))
		if _, corrupt := errors.AsType[*DamageError](err); corrupt {
			blocks++
		} else if err != nil || !bytes.Equal(got, blockOf(w.content[id], i)) {
			w.t.Fatalf("block %d of volume %d is wrong: %v", i, volume, err)
		}
	}
	return blocks
}

func TestCostOfCorruptJournal(t *testing.T) {
	t.Parallel()
	slotOf := func(w *wreck) int64 {
		return int64(blockspace.First(w.entries[0][0].Slots[0])) - chunk.PartBlocks
	}
	spoil := func(lsn chunk.LSN, block int64) func(*wreck) {
		return func(w *wreck) {
			at := w.entries[0][lsn-1].At
			w.disk.Spoil(journal.SegmentName(at.Segment), at.Off/chunk.BlockSize+block)
		}
	}
	for name, test := range map[string]struct {
		stopped bool
		damage  func(*wreck)
		want    [2]cost
	}{
		"slot":                         {false, func(w *wreck) { w.invert(files.SlotFile, slotOf(w)*chunk.BlockSize, 1) }, [2]cost{{blocks: 1, corrupt: 1}}},
		"slot after a stop":            {true, func(w *wreck) { w.invert(files.SlotFile, slotOf(w)*chunk.BlockSize, 1) }, [2]cost{{blocks: 1, corrupt: 1}}},
		"bad sector in a slot":         {false, func(w *wreck) { w.disk.Spoil(files.SlotFile, slotOf(w)) }, [2]cost{{blocks: 1, corrupt: 1}}},
		"data":                         {false, func(w *wreck) { w.invertRecord(0, 5, inData, 0xff) }, [2]cost{{blocks: 1, corrupt: 5}}},
		"bad sector in data":           {false, spoil(5, 1), [2]cost{{blocks: 1, corrupt: 5}}},
		"bit in the last data":         {false, func(w *wreck) { w.invertRecord(1, 6, inData, 1) }, [2]cost{1: {blocks: 1, corrupt: 6}}},
		"saved data":                   {false, func(w *wreck) { w.invertRecord(0, 2, inData, 0xff) }, [2]cost{{corrupt: 2}}},
		"data after a stop":            {true, func(w *wreck) { w.invertRecord(0, 5, inData, 0xff) }, [2]cost{{corrupt: 5}}},
		"bit in an operation":          {false, func(w *wreck) { w.invertRecord(0, 5, inOperation, 1) }, [2]cost{}},
		"bit in a header":              {false, func(w *wreck) { w.invertRecord(0, 5, inHeader, 1) }, [2]cost{}},
		"operation":                    {false, func(w *wreck) { w.invertRecord(0, 5, inOperation, 0xff) }, [2]cost{{corrupt: 6, gap: true}}},
		"saved operation":              {false, func(w *wreck) { w.invertRecord(0, 2, inOperation, 0xff) }, [2]cost{{corrupt: 3}}},
		"saved header":                 {false, func(w *wreck) { w.invertRecord(0, 2, inHeader, 0xff) }, [2]cost{{corrupt: 3}, {corrupt: 2}}},
		"bad sector in a saved header": {false, spoil(2, 0), [2]cost{{corrupt: 3}, {corrupt: 2}}},
		"header after a stop":          {true, func(w *wreck) { w.invertRecord(0, 1, inHeader, 0xff) }, [2]cost{{corrupt: 2}}},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			w := newWreck(t, !test.stopped)
			test.damage(w)
			if got := w.open(); got != test.want {
				t.Errorf("it costs %+v, want %+v", got, test.want)
			}
		})
	}
}

// A store does not open without records that the operator may be able to bring back.
func TestUnknownRecordIsNotSkipped(t *testing.T) {
	t.Parallel()
	for name, damage := range map[string]func(*wreck){
		"bad sector":      func(w *wreck) { w.disk.Spoil(journal.SegmentName(1), w.entries[0][4].At.Off/chunk.BlockSize) },
		"missing segment": func(w *wreck) { must(t, w.disk.Remove(journal.SegmentName(1))) },
		"bad sector in the last record": func(w *wreck) {
			at := w.entries[1][wreckEntries-1].At
			w.disk.Spoil(journal.SegmentName(at.Segment), at.Off/chunk.BlockSize)
		},
	} {
		w := newWreck(t, true)
		damage(w)
		if _, err := Open("", w.options()); !errors.Is(err, ErrDamaged) || !strings.Contains(err.Error(), "do not erase") {
			t.Errorf("%s: error %v", name, err)
		}
	}
}

// No flipped bit in the format file or in the journal costs more than one block.
func TestFlippedBitInJournal(t *testing.T) {
	t.Parallel()
	rng := seeded(t)
	for n := range weight(*flipCount, min(*flipCount, 7)) {
		w := newWreck(t, n%5 != 0)
		at := w.entries[rng.IntN(2)][rng.IntN(wreckEntries)].At
		name, off := journal.SegmentName(at.Segment), at.Off+rng.Int64N([]int64{64, 128, 64 + chunk.BlockSize}[n%3])
		switch n % 7 {
		case 0:
			name, off = layout.FormatFile, rng.Int64N(formatLen)
		case 1:
			off = rng.Int64N(48) // in the segment's header
		}
		w.invert(name, off, 1<<rng.IntN(8))
		if got := w.open(); got[0].blocks+got[1].blocks > 1 || got[0].gap || got[1].gap {
			t.Errorf("a bit of byte %d of %s costs %+v", off, name, got)
		}
	}
}

// A resync closes a gap permanently, and trusts nothing of the replica.
func TestResyncClosesGap(t *testing.T) {
	t.Parallel()
	w := newWreck(t, true)
	w.invertRecord(0, 5, inOperation, 0xff)
	s := mustOpen(t, "", w.options())
	must(t, await(func(done func(error)) error { return s.Trust(t.Context(), 0, 1, done) }))
	s.Committed(0, wreckEntries)
	must(t, await(func(done func(error)) error { return s.Reset(t.Context(), 0, 1, wreckEntries, nil, done) }))
	if trusted := s.Trusted(0); trusted != 0 || !s.Scrub().Suspect {
		t.Errorf("trusted up to %d, scrub %+v", trusted, s.Scrub())
	}
	w.disk.Kill(s)
	if state := lastOf(mustOpen(t, "", w.options()), 0); chunk.HasGap(state.Tokens) {
		t.Errorf("the gap is back: %+v", state)
	}
}

// A running store outlives the corruption of an old uncommitted entry, and frees its segment.
func TestCorruptEntryIsNotKept(t *testing.T) {
	t.Parallel()
	w := newWreck(t, false)
	busy := &client{Store: mustOpen(t, "", w.options()), copyset: 2}
	w.invertRecord(0, 2, inHeader, 0xff)
	for busy.journal.Last() < 3*maxKept {
		busy.must(t, writeOp(chunk.Ref{Volume: 3}, 1, 0, filled(30, 1)))
	}
	busy.Committed(2, busy.lsn)
	must(t, busy.Checkpoint(t.Context()))
	if first := (history.Capture{Tails: busy.histories.Before(math.MaxUint64)}).FirstSegment(busy.applied); first < maxKept {
		t.Errorf("segment %d is still needed", first)
	}
	w.disk.Kill(busy.Store)
	if state := lastOf(mustOpen(t, "", w.options()), 0); state.Corrupt != 3 || len(state.Tail) != wreckEntries {
		t.Errorf("the tail has %d entries, and is corrupt up to %d", len(state.Tail), state.Corrupt)
	}
}

// In a small store, the root page of index.db holds most buckets, with both copies of the state.
func TestFlippedBitInSmallDatabase(t *testing.T) {
	t.Parallel()
	whole, rng := killedStore(t), seeded(t)
	p := &specimen{files: make(map[string][]byte)}
	p.load(t, whole)
	dir := quickDir(t)
	for n := range weight(*flipCount, min(*flipCount, 7)) {
		_, bit := p.someBit(rng, []string{"root", "root", "leaf", "freelist"}[n%4])
		t.Run(fmt.Sprintf("page %d byte %d bit %d", bit/8/os.Getpagesize(), bit/8%os.Getpagesize(), bit%8), func(t *testing.T) {
			p.files[layout.IndexDBFile][bit/8] ^= 1 << (bit % 8)
			defer func() { p.files[layout.IndexDBFile][bit/8] ^= 1 << (bit % 8) }()
			must(t, os.WriteFile(filepath.Join(p.copy(t, dir), rebuildRequest), nil, 0o600))
			if state := lastOf(mustOpen(t, dir, small), 7); state.Last != 8 {
				t.Errorf("the history ends at %d", state.Last)
			}
		})
	}
}
