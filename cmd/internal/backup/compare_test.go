package backup

import (
	"context"
	"errors"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"pgregory.net/rapid"

	"github.com/localsnap/localsnap/cmd/internal/backup/place/placetest"
	"github.com/localsnap/localsnap/integration/testkit/testseed"
)

const day = 24 * time.Hour

// lying is a source that omits one block from the changed ranges.
type lying struct {
	source
	block int
}

func (s lying) Changed(ctx context.Context, since string, off, n int64) ([]Range, error) {
	ranges, err := s.source.Changed(ctx, since, off, n)
	return slices.DeleteFunc(ranges, func(r Range) bool { return r.Offset == int64(s.block)*blockSize }), err
}

// nightly makes one backup a day of a small volume.
type nightly struct {
	*testing.T
	*volume
	at *placetest.Memory
	r  *Repository
}

func newNightly(t *testing.T) nightly {
	n := nightly{T: t, volume: newVolume("db", 1), at: new(placetest.Memory)}
	n.size, n.r = 3*pieceBlocks*blockSize, open(t, n.at, nil)
	return n
}

func (n nightly) next() Backup {
	b := n.snapshot()
	b.Time = b.Time.Add(time.Duration(len(n.past)-365) * day)
	return b
}

// backUp omits a block from the changes, unless that is negative.
func (n nightly) backUp(omit int, w *Work) Backup {
	n.Helper()
	b := n.next()
	made, err := n.r.Create(n.Context(), b, lying{n.source(b), omit}, w)
	if err != nil {
		n.Fatal(err)
	}
	return made
}

// The shares of successive backups cover a volume within the period, at any intervals, also while it grows.
func TestSharesCoverTheVolume(t *testing.T) {
	t.Parallel()
	testseed.Check(t, func(t *rapid.T) {
		first := Backup{ID: rapid.StringN(1, 8, 32).Draw(t, "id"), Time: time.Unix(rapid.Int64Range(1e9, 2e9).Draw(t, "time"), 0)}
		first.Size = rapid.Uint64Range(1, 4000).Draw(t, "sectors") * 512
		seen, b := make([]int, (first.Size+blockSize-1)/blockSize), first
		grows := rapid.Bool().Draw(t, "grows")
		// After growth, the cursor is further on at the same phase, so one period still covers the first size.
		for b.Time.Sub(first.Time) < defaultCheckPeriod {
			base := b
			b.Time = b.Time.Add(time.Duration(rapid.IntRange(60, 40*24*60).Draw(t, "minutes")) * time.Minute)
			if grows {
				b.Size += rapid.Uint64Range(0, 100).Draw(t, "growth") * 512
			}
			for _, s := range spansByRegion(share(base, b, defaultCheckPeriod), 0, regionSize)[0] {
				for at := s.at; at < min(s.at+s.count, len(seen)); at++ {
					seen[at]++
				}
			}
		}
		if slices.Min(seen) == 0 || !grows && slices.Max(seen) > 2 {
			t.Fatalf("blocks were compared from %d to %d times", slices.Min(seen), slices.Max(seen))
		}
	})
}

// A change that one increment missed is healed within the period, and the earlier backups become doubtful.
func TestWrongIncrementIsHealed(t *testing.T) {
	t.Parallel()
	const block, period = 700, 5
	for name, miss := range map[string]func(v *volume) int{
		"in a whole piece":       func(v *volume) int { v.write(block, 1); return block },
		"in a partly used piece": func(v *volume) int { v.write(block, 2); return block },
		"in a hole":              func(v *volume) int { v.write(2*pieceBlocks+block, 1); return 2*pieceBlocks + block },
		"a trim":                 func(v *volume) int { delete(v.now, block); return block },
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			n := newNightly(t)
			n.write(0, pieceBlocks+10)
			n.backUp(-1, new(Work))
			n.backUp(miss(n.volume), new(Work))
			n.write(pieceBlocks+5, 1) // a second error, which the same backup must heal
			n.backUp(pieceBlocks+5, new(Work))
			var healed Backup
			for night := 0; healed.Healed.IsZero(); night++ {
				if night == period {
					t.Fatal("no backup found the error")
				}
				healed = n.backUp(-1, &Work{CheckPeriod: period * day})
			}
			wantRestored(t, n.r, n.volume, healed)
			if healed.Sent > 2*blockSize {
				t.Errorf("%d bytes were sent for two blocks", healed.Sent)
			}
			// The doubt outlives the backup that raised it.
			last := n.backUp(-1, &Work{Full: true})
			if err := n.r.Delete(t.Context(), healed); err != nil {
				t.Fatal(err)
			}
			all, err := n.r.List(t.Context())
			if err != nil || len(all) < 4 {
				t.Fatal(all, err)
			}
			for _, b := range all {
				if b.Doubtful != b.Time.Before(last.Time) {
					t.Errorf("%v: doubtful is %t", b, b.Doubtful)
				}
			}
		})
	}
}

// A backup that is interrupted while it heals leaves the error for the next one to find.
func TestInterruptedHealing(t *testing.T) {
	t.Parallel()
	n := newNightly(t)
	n.write(0, 100)
	n.backUp(-1, new(Work))
	n.write(7, 1)
	n.backUp(7, new(Work))
	ctx, cancel := context.WithCancel(t.Context())
	n.read.Store(0)
	n.onAll = func() {
		if n.read.Load() >= 100*blockSize { // the first pass has ended
			cancel()
		}
	}
	b := n.next()
	if _, err := n.r.Create(ctx, b, n.source(b), &Work{CheckPeriod: day}); !errors.Is(err, context.Canceled) {
		t.Fatal(err)
	}
	n.onAll = nil
	made := n.backUp(-1, &Work{CheckPeriod: day})
	wantRestored(t, n.r, n.volume, made)
	if !made.Healed.Equal(made.Time) {
		t.Errorf("healed at %v", made.Healed)
	}
}

// Full also corrects a first backup, and an existing backup of the same snapshot.
func TestFull(t *testing.T) {
	t.Parallel()
	for _, again := range []bool{false, true} {
		n := newNightly(t)
		n.write(0, 100)
		b := n.next()
		made, err := n.r.Create(t.Context(), b, lying{n.source(b), 7}, &Work{Full: !again})
		if again && err == nil {
			made, err = n.r.Create(t.Context(), b, n.source(b), &Work{Full: true})
		}
		if err != nil {
			t.Fatal(err)
		}
		wantRestored(t, n.r, n.volume, made)
	}
}

// Correct increments raise no doubt, and a period reads the volume's data about once, and not its holes.
func TestCorrectIncrementsRaiseNoDoubt(t *testing.T) {
	t.Parallel()
	const period = 6
	n, random := newNightly(t), testseed.Rand(t, 0)
	n.write(0, 2*pieceBlocks)
	n.backUp(-1, new(Work))
	n.read.Store(0)
	for range period {
		n.write(random.IntN(3*pieceBlocks), 1)
		delete(n.now, random.IntN(3*pieceBlocks))
		if made := n.backUp(-1, &Work{CheckPeriod: period * day}); !made.Healed.IsZero() {
			t.Fatalf("%v was healed", made)
		}
	}
	const data = 2 * pieceBlocks * blockSize
	if read := n.read.Load(); read < data*9/10 || read > data*5/4 {
		t.Errorf("%d bytes were read of a volume with %d bytes of data", read, data)
	}
}

// A corrupt piece is damage, not a wrong increment, and the backup does not inherit it.
func TestComparisonMeetsDamage(t *testing.T) {
	t.Parallel()
	n := newNightly(t)
	n.write(0, 100)
	first := n.backUp(-1, new(Work))
	for name := range n.at.Objects() {
		if strings.HasPrefix(name, pieces) && name != pieceObject(first.lists[0].name) {
			if err := n.at.Put(t.Context(), name, []byte("corrupt")); err != nil {
				t.Fatal(err)
			}
		}
	}
	n.write(7, 1)
	made := n.backUp(-1, &Work{CheckPeriod: day})
	wantRestored(t, n.r, n.volume, made)
	if !made.Healed.IsZero() {
		t.Error("the damage counts as a wrong increment")
	}
}

func TestComparisonObeysTheLimit(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		n, began := newNightly(t), time.Now()
		n.write(0, 3*pieceBlocks)
		n.backUp(-1, new(Work))
		n.backUp(-1, &Work{Full: true, Limit: pieceBlocks * blockSize})
		if took := time.Since(began); took < 2*time.Second {
			t.Errorf("three unchanged pieces took %v at one per second", took)
		}
	})
}
