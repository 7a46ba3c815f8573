package backup

import (
	"errors"
	"slices"
	"sync"
	"testing"

	"github.com/localsnap/localsnap/cmd/internal/backup/place"
)

// dataPieces returns the objects of the pieces in the first region of a backup.
func (n nightly) dataPieces(b Backup) (objects []string) {
	n.Helper()
	all, err := n.r.list(n.Context(), 0, b.lists[0].name)
	if err != nil {
		n.Fatal(err)
	}
	for _, piece := range all {
		objects = append(objects, pieceObject(piece.name))
	}
	return objects
}

// flipBit corrupts an object, and keeps its size.
func (n nightly) flipBit(object string) {
	n.Helper()
	data := n.at.Objects()[object]
	data[len(data)/2] ^= 1
	if err := n.at.Put(n.Context(), object, data); err != nil {
		n.Fatal(err)
	}
}

// A comparison repairs a piece that has decayed, although the volume has not changed. That repairs the first backup too.
func TestComparisonRepairsCorruptPiece(t *testing.T) {
	t.Parallel()
	const period = 4
	for name, c := range map[string]struct {
		full, losesBase bool
		nights          int
	}{
		"full":                    {full: true, nights: 1},
		"full, without a base":    {full: true, losesBase: true, nights: 1},
		"a period":                {nights: period},
		"a period, without bases": {losesBase: true, nights: period},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			n := newNightly(t)
			n.write(0, pieceBlocks+10)
			first := n.backUp(-1, new(Work))
			for _, object := range n.dataPieces(first) {
				n.flipBit(object)
			}

			last := first
			for range c.nights {
				if c.losesBase {
					n.past[last.Snapshot] = nil
				}
				last = n.backUp(-1, &Work{Full: c.full, CheckPeriod: period * day})
			}
			wantRestored(t, n.r, n.volume, last)
			if found, err := n.r.Verify(t.Context(), new(Work)); err != nil || found.Damaged > 0 || !last.Healed.IsZero() {
				t.Errorf("verify: %+v, %v; healed at %v", found, err, last.Healed)
			}
		})
	}
}

// A backup that finds a damaged piece does not use it outside its share either.
func TestFoundDamageIsAvoidedInAllRegions(t *testing.T) {
	t.Parallel()
	const period = 4
	n := newNightly(t)
	n.size = 2 * regionSize
	n.write(0, 100)
	for at := range 100 {
		n.now[regionBlocks+at] = n.now[at]
	}
	n.flipBit(n.dataPieces(n.backUp(-1, new(Work)))[0])
	n.write(7, 1) // so that neither region can reproduce the piece
	n.write(regionBlocks+8, 1)

	for range period {
		made := n.backUp(-1, &Work{CheckPeriod: period * day})
		if len(objectsUnder(n.at, damages)) > 0 {
			wantRestored(t, n.r, n.volume, made)
			return
		}
	}
	t.Error("no backup found the damage")
}

// The backups of one run download a piece once, however many clones use it, wholly or in part.
func TestRunDownloadsEachPieceOnce(t *testing.T) {
	t.Parallel()
	n := newNightly(t)
	n.write(0, pieceBlocks+100)
	shared := n.dataPieces(n.backUp(-1, new(Work)))
	volumes := []*volume{n.volume, n.clone("a"), n.clone("b")}
	for i, clone := range volumes[1:] {
		clone.write(i, 1)
		create(t, n.r, clone)
	}

	var mu sync.Mutex
	downloads := make(map[string]int)
	n.at.On = func(operation, name string, _ func()) error {
		mu.Lock()
		defer mu.Unlock()
		if operation == "get" {
			downloads[name]++
		}
		return nil
	}
	run := &Work{Full: true}
	for _, v := range volumes {
		b := v.snapshot()
		if made, err := n.r.Create(t.Context(), b, v.source(b), run); err != nil || !made.Healed.IsZero() {
			t.Fatalf("%+v, %v", made, err)
		}
	}
	for _, object := range shared {
		if downloads[object] != 1 {
			t.Errorf("%s was downloaded %d times", object, downloads[object])
		}
	}
}

// A piece that cannot be downloaded is neither recorded as damaged nor replaced.
func TestUnavailablePieceIsNoDamage(t *testing.T) {
	t.Parallel()
	unreachable := errors.New("connection refused")
	for name, c := range map[string]struct {
		full          bool
		failure, want error
	}{
		"unreachable":    {failure: unreachable, want: unreachable},
		"archived":       {failure: place.ErrArchived},
		"archived, full": {failure: place.ErrArchived, full: true, want: place.ErrArchived},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			n := newNightly(t)
			n.write(0, pieceBlocks+100)
			objects := n.dataPieces(n.backUp(-1, new(Work)))
			n.write(7, 1) // one piece stays whole, and the other does not
			n.at.On = func(operation, name string, _ func()) error {
				if !slices.Contains(objects, name) {
					return nil
				}
				if operation == "put" {
					t.Errorf("%s was replaced", name)
				}
				return c.failure
			}

			b := n.next()
			_, err := n.r.Create(t.Context(), b, n.source(b), &Work{Full: c.full, CheckPeriod: day})
			if records := objectsUnder(n.at, damages); !errors.Is(err, c.want) || len(records) > 0 {
				t.Errorf("got %v, want %v; the damage records are %v", err, c.want, records)
			}
		})
	}
}
