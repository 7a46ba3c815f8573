package index

import (
	"testing"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/store/internal/blockspace"
	"github.com/localsnap/localsnap/integration/testkit/testseed"
)

// Spans cover each stored block once, also if a run crosses the end of a slot.
func TestSpansLocateEachBlock(t *testing.T) {
	rng := testseed.Rand(t, 0)
	for range 2000 {
		var e, decoded Entry
		var base Location
		for j := range Each(rng.Uint64() | rng.Uint64()) {
			if base == 0 || rng.IntN(20) == 0 {
				base = []Location{Missing, Location(64 + rng.IntN(128)), 128}[rng.IntN(3)]
			}
			e.Set(j, base+Location(j), rng.Uint32())
		}

		var raw rawEntry
		r := record{rest: e.appendTo(nil)}
		r.next(&raw)
		raw.decode(&decoded, 0)
		if decoded != e || raw.isStored() != (e.Unstored() == 0) {
			t.Fatalf("%+v is decoded as %+v, and stored: %v", e, decoded, raw.isStored())
		}

		var covered uint64
		for s := range e.Spans() {
			for j := range Each(s.Blocks) {
				a := blockspace.Addr(e.Locations[j])
				bit := uint64(1) << (a % chunk.PartBlocks)
				if a.Slot() != s.Slot || s.InSlot()&bit == 0 || s.Among(bit) != 1<<j || covered>>j&1 != 0 {
					t.Fatalf("span %+v misplaces block %d at %d", s, j, a)
				}
			}
			covered |= s.Blocks
		}
		if want := e.Data &^ e.Unstored(); covered != want {
			t.Fatalf("the spans cover %x, want %x", covered, want)
		}
	}
}
