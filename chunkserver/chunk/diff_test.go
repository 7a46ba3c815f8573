package chunk

import (
	"errors"
	"maps"
	"math/rand/v2"
	"reflect"
	"slices"
	"testing"

	"github.com/localsnap/localsnap/integration/testkit/testseed"
)

// randomBlocks has some blocks of a chunk, or all of some parts.
func randomBlocks(rng *rand.Rand) (blocks BlockSet) {
	for range rng.IntN(4) {
		blocks[rng.IntN(Parts)] |= 3 << rng.IntN(64)
	}
	for first, n := rng.IntN(Parts), rng.IntN(3); n > 0 && first+n <= Parts; n-- {
		blocks[first+n-1] = ^uint64(0)
	}
	return blocks
}

// A Diff's byte ranges match the added blocks for any layout, also after encoding and joining.
func TestDiffOfBytes(t *testing.T) {
	t.Parallel()
	seed := testseed.Seed()
	rng := rand.New(rand.NewPCG(seed, 0))
	for _, l := range []Layout{{}, {Unit: 64 << 10, Count: 1}, {Unit: 64 << 10, Count: 3}, {Unit: BlockSize, Count: 2}, {Unit: Size, Count: 4}} {
		const chunks = 24
		parts := make([]Diff, 3) // of different chunkservers
		changed := make(map[uint32]BlockSet)
		for i := range parts {
			parts[i].From = 0
		}
		for index := range uint32(chunks) {
			if blocks := randomBlocks(rng); blocks != (BlockSet{}) {
				changed[index] = blocks
				parts[rng.IntN(len(parts))].Add(index, &blocks)
			}
		}
		for i := range parts {
			parts[i].Next = chunks
			sent := parts[i].Append(nil)
			if len(sent) != parts[i].EncodedLen() {
				t.Errorf("%d bytes, EncodedLen is %d", len(sent), parts[i].EncodedLen())
			}
			got, err := ParseDiff(sent)
			if err != nil || !reflect.DeepEqual(got, parts[i]) {
				t.Fatalf("seed %d: sent %+v, got %+v, %v", seed, parts[i], got, err)
			}
		}
		d := JoinDiffs(parts)
		if got := maps.Collect(d.Chunks()); !maps.Equal(got, changed) {
			t.Fatalf("seed %d: joined %v, want %v", seed, got, changed)
		}
		if from, to := d.Reach(l); from != 0 || to != chunks*Size {
			t.Errorf("%+v: reaches from %d to %d", l, from, to)
		}
		off := uint64(rng.IntN(chunks*Blocks/2)) * BlockSize
		got := slices.Repeat([]bool{false}, chunks*Blocks)
		last := uint64(0)
		for at, n := range d.Ranges(l, off) {
			if at < off || n == 0 || last > 0 && at <= last {
				t.Fatalf("seed %d: %+v: a run of %d at %d, after one that ends at %d", seed, l, n, at, last)
			}
			last = at + n
			for b := at / BlockSize; b < last/BlockSize; b++ {
				got[b] = true
			}
		}
		for b := off / BlockSize; b < chunks*Blocks; b++ {
			index, in, _ := l.Locate(b * BlockSize)
			blocks := changed[index]
			if want := blocks[in/PartSize]>>(in/BlockSize%PartBlocks)&1 != 0; got[b] != want {
				t.Fatalf("seed %d: %+v: block %d of the volume, in chunk %d at %d: got %v", seed, l, b, index, in, got[b])
			}
		}
	}
}

// A Diff that ends within a stripe set does not cover that set's bytes.
func TestReachOfDiffs(t *testing.T) {
	t.Parallel()
	d := Diff{From: 3, Next: 9}
	if from, to := d.Reach(Layout{Unit: 64 << 10, Count: 4}); from != 4*Size || to != 8*Size {
		t.Errorf("from %d to %d", from, to)
	}
	short, long := Diff{Next: 4}, Diff{Next: 9}
	long.Add(2, &BlockSet{1})
	long.Add(5, &BlockSet{1})
	if d := JoinDiffs([]Diff{long, short}); d.Next != 4 || !d.Has(2) || d.Has(5) {
		t.Errorf("joined: %+v", d)
	}
}

func TestMalformedDiffsAreRefused(t *testing.T) {
	t.Parallel()
	good := Diff{From: 2}
	good.Add(2, &BlockSet{1, ^uint64(0)})
	good.Add(5, &BlockSet{3: 7})
	whole := good.Append(nil)
	for n := range whole {
		if _, err := ParseDiff(whole[:n]); n != diffFixed && n != diffFixed+diffChunkFixed+8 && !errors.Is(err, ErrInvalid) {
			t.Errorf("%d of %d bytes: %v", n, len(whole), err)
		}
	}
	for name, spoil := range map[string]func([]byte){
		"ends before it begins":      func(b []byte) { b[4] = 1 },
		"a chunk before it":          func(b []byte) { b[8] = 1 },
		"a chunk behind it":          func(b []byte) { b[8] = 6 },
		"a chunk out of order":       func(b []byte) { b[8] = 5 },
		"a part that is both":        func(b []byte) { b[12] = 3 },
		"more parts than there are":  func(b []byte) { b[20] = 0xff },
		"a chunk without any blocks": func(b []byte) { b[12], b[20] = 0, 0 },
	} {
		b := slices.Clone(whole)
		spoil(b)
		if _, err := ParseDiff(b); !errors.Is(err, ErrInvalid) {
			t.Errorf("%s: %v", name, err)
		}
	}
}
