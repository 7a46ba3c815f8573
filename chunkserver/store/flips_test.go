package store

import (
	"bytes"
	"encoding/binary"
	"errors"
	"flag"
	"fmt"
	"maps"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/store/journal"
)

var flipCount = flag.Int("flips", 40, "number of bits that TestFlippedBitInDatabase flips; at most 4 with -short")

// A specimen is a closed store in format 7. It has a volume and a clone with so many chunks that
// the large buckets of index.db have branch pages.
type specimen struct {
	files map[string][]byte
	state chunk.CopysetState
	dir   string
}

const specimenChunks = 60

func specimenOptions() Options {
	o := small
	o.SegmentBytes = 64 << 10
	return o
}

func newSpecimen(t *testing.T) *specimen {
	p := &specimen{files: make(map[string][]byte), dir: quickDir(t)}
	c := &client{Store: mustOpen(t, p.dir, specimenOptions())}
	must(t, c.Convert(t.Context()))
	for round := range 2 { // free pages keep older versions of the records
		for volume := range chunk.VolumeID(2) {
			for i := range uint32(specimenChunks) {
				ref := chunk.Ref{Volume: 1 + volume, Index: i}
				c.must(t, writeOp(ref, chunk.Seq(1+round), 0, stamped(specimenStamp(ref)+uint64(round)-1, 1)))
			}
		}
		c.Committed(0, c.lsn)
		must(t, c.Checkpoint(t.Context()))
	}
	must(t, c.Close())
	c.Store = mustOpen(t, p.dir, specimenOptions())
	p.state = lastOf(c.Store, 0)
	must(t, c.Close())
	must(t, filepath.WalkDir(p.dir, func(name string, entry os.DirEntry, err error) error {
		if err == nil && !entry.IsDir() {
			p.files[name], err = os.ReadFile(name)
		}
		return err
	}))
	db := p.database()
	pages := max(binary.LittleEndian.Uint64(db[56:]), binary.LittleEndian.Uint64(db[os.Getpagesize()+56:]))
	p.files[filepath.Join(p.dir, indexDBFile)] = db[:int(pages)*os.Getpagesize()]
	return p
}

func specimenStamp(ref chunk.Ref) uint64 { return 1000*uint64(ref.Volume) + 10*uint64(ref.Index) }

func (p *specimen) database() []byte { return p.files[filepath.Join(p.dir, indexDBFile)] }

// restore recreates the directory, with one bit of index.db flipped.
func (p *specimen) restore(t *testing.T, bit int) {
	p.database()[bit/8] ^= 1 << (bit % 8)
	defer func() { p.database()[bit/8] ^= 1 << (bit % 8) }()
	must(t, os.RemoveAll(p.dir))
	must(t, os.MkdirAll(filepath.Join(p.dir, journal.Dir), 0o700))
	for name, content := range p.files {
		must(t, os.WriteFile(name, content, 0o600))
	}
}

// someBit returns a bit of index.db: in a page's header, its elements, or its keys and values.
func (p *specimen) someBit(rng *rand.Rand) int {
	size := os.Getpagesize()
	start := rng.IntN(len(p.database())/size) * size
	page := p.database()[start:][:size]
	used := max(16, len(bytes.TrimRight(page, "\x00")))
	elements := min(used, 16+16*int(binary.LittleEndian.Uint16(page[10:])))
	return 8*start + rng.IntN(8*[]int{16, elements, used, used}[rng.IntN(4)])
}

// exercise uses the store twice, and returns what the corruption has cost. It fails the test if the
// store returns anything wrong.
func (p *specimen) exercise(t *testing.T, errorf func(string, ...any)) (cost string) {
	cost = "nothing"
	want := make(map[chunk.Ref]uint64)
	for i := range uint32(2 * specimenChunks) {
		ref := chunk.Ref{Volume: chunk.VolumeID(1 + i%2), Index: i / 2}
		want[ref] = specimenStamp(ref)
	}
	stops := func(err error) bool {
		if err != nil && !errors.Is(err, ErrDamaged) {
			errorf("%v", err)
		}
		return err != nil
	}
	for round := range 2 {
		s, err := Open(p.dir, specimenOptions())
		if stops(err) {
			return "the store"
		}
		defer s.Close()
		state := lastOf(s, 0)
		if round == 0 && (state.Last != p.state.Last || state.Commit != p.state.Commit || state.Promised != p.state.Promised ||
			state.LastEpoch != p.state.LastEpoch || !maps.Equal(state.Tokens, p.state.Tokens) || s.Whole(0) != 0 || s.Trusted(0) != 0) {
			errorf("state %+v, want %+v", state, p.state)
			return "the store"
		}
		block, refs := make([]byte, chunk.BlockSize), slices.SortedFunc(maps.Keys(want), chunk.Ref.Compare)
		for _, ref := range refs {
			view := head(1)
			if ref.Volume == 2 {
				view = chunk.NewView(2, chunk.NewLineage(), frozen(1, 2, nil))
			}
			if stops(s.ReadAt(view, ref, block, 0)) {
				cost = "some chunks"
			} else if stampOf(block) != want[ref] {
				errorf("chunk %v has stamp %d, want %d", ref, stampOf(block), want[ref])
			}
		}
		surveys, err := s.Survey(0, chunk.Ref{}, len(refs)+1, 0)
		if stops(err) {
			return "the store"
		}
		if !slices.EqualFunc(surveys, refs, func(s chunk.Survey, ref chunk.Ref) bool { return s.Ref == ref }) {
			errorf("the survey lists %d chunks, want %d", len(surveys), len(refs))
		}
		c := &client{Store: s, lsn: state.Last}
		for i := 0; round == 0 && i < len(refs); i += 7 {
			ref := refs[i]
			op := writeOp(ref, 3, 0, stamped(want[ref]+1, 1))
			if want[ref]++; ref.Volume == 2 && i%3 == 0 {
				op = deletion(ref)
				delete(want, ref)
			}
			if stops(c.do(op)) {
				return "the store"
			}
		}
		c.Committed(0, c.lsn)
		if stops(s.Close()) {
			return "the store"
		}
	}
	return cost
}

// A flipped bit in index.db never yields wrong data, an incomplete survey, a panic or a hang.
func TestFlippedBitInDatabase(t *testing.T) {
	t.Parallel()
	p, rng, costs := newSpecimen(t), seeded(t), make(counts)
	for range weight(*flipCount, min(*flipCount, 4)) {
		bit, size := p.someBit(rng), 8*os.Getpagesize()
		where := fmt.Sprintf("bit %d of byte %d of page %d, of type %d", bit%8, bit%size/8, bit/size, p.database()[(bit-bit%size)/8+8])
		p.restore(t, bit)
		if i, err := Inspect(p.dir); err == nil { // it must not end the process either
			_ = errors.Join(i.Verify(t.Context(), func(Finding) {}, func(uint64) {}), i.Close())
		}
		p.restore(t, bit) // a corrupt database stays locked
		costs["flipped bits have cost "+p.exercise(t, func(format string, args ...any) {
			t.Errorf("%s: %s", where, fmt.Sprintf(format, args...))
		})]++
	}
	t.Log(costs)
}
