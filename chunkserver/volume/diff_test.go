package volume

import (
	"bytes"
	"errors"
	"math/rand/v2"
	"slices"
	"sync"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/wire"
	"github.com/localsnap/localsnap/integration/testkit/testseed"
)

// walk describes a whole volume by as many calls as it takes.
func walk(t *testing.T, size uint64, extents func(off, n uint64) ([]Extent, error)) (all []Extent, calls int) {
	t.Helper()
	for off := uint64(0); off < size; calls++ {
		found, err := extents(off, min(size-off, 4<<30))
		if err != nil || len(found) == 0 {
			t.Fatalf("extents from %d on: %v, %v", off, found, err)
		}
		for _, e := range found {
			if n := len(all); n > 0 && all[n-1].Data == e.Data {
				all[n-1].Len += e.Len
			} else {
				all = append(all, e)
			}
			off += e.Len
		}
	}
	return all, calls
}

// Scanning a large volume costs in proportion to its data, and reading holes is almost free.
func TestHolesCostNothing(t *testing.T) {
	t.Parallel()
	for _, layout := range []chunk.Layout{{}, {Unit: 64 << 10, Count: 4}} {
		const size = 1 << 40
		c := newCluster(t, size, layout)
		v := c.attach()
		var want []Extent
		for off := uint64(0); off < size; off += 64 << 30 {
			write(t, v, pattern(1, chunk.BlockSize), off)
			want = append(want, Extent{chunk.BlockSize, true}, Extent{64<<30 - chunk.BlockSize, false})
		}
		c.mu.Lock()
		c.reads, c.maps = 0, 0
		c.mu.Unlock()
		got, calls := walk(t, size, func(off, n uint64) ([]Extent, error) { return v.Extents(t.Context(), off, n, maxExtents) })
		if diff := cmp.Diff(want, got); diff != "" {
			t.Errorf("%+v (-want +got):\n%s", layout, diff)
		}
		if got := read(t, v, 1<<30, 64<<10); !bytes.Equal(got, make([]byte, 64<<10)) {
			t.Error("a hole does not read as zeros")
		}
		c.mu.Lock()
		if c.diffs != 3 || c.reads > calls+1 { // each but the first makes sure that the volume is still ours
			t.Errorf("%+v: %d calls sent diff queries for %d chunks, and %d per-chunk queries", layout, calls, c.diffs, c.reads)
		}
		c.mu.Unlock()
	}
}

// A caller that needs one extent gets a complete one, and does not pay for the later ones.
func TestExtentsStopAtTheLimit(t *testing.T) {
	t.Parallel()
	const size, run = 8 * chunk.Size, 2 * chunk.BlockSize
	v := newCluster(t, size, chunk.Layout{}).attach()
	for i := range uint64(10) {
		write(t, v, pattern(1, run), 2*i*run)
	}

	for i := range uint64(19) {
		got, err := v.Extents(t.Context(), i*run, size-i*run, 1)
		if want := (Extent{run, i%2 == 0}); err != nil || len(got) > 2 || got[0] != want {
			t.Errorf("extent %d: got %v, %v; want %v and at most one more", i, got, err, want)
		}
	}
}

// Data written after or during a query is never mistaken for a hole.
func TestWritesInvalidateCachedExtents(t *testing.T) {
	t.Parallel()
	const size = 64 * chunk.Size
	c := newCluster(t, size, chunk.Layout{})
	v := c.attach()
	seed := testseed.Seed()
	rng := rand.New(rand.NewPCG(seed, 0))
	var mu sync.Mutex               // answers of several chunkservers are made at once
	stamps := make(map[uint64]byte) // by offset; guarded by mu
	change := func() {
		mu.Lock()
		defer mu.Unlock()
		off := uint64(rng.IntN(64))*chunk.Size + uint64(rng.IntN(4))*chunk.BlockSize
		if stamps[off] != 0 && rng.IntN(3) == 0 {
			delete(stamps, off)
			if err := v.Discard(t.Context(), off, chunk.BlockSize); err != nil {
				t.Error(err)
			}
			return
		}
		stamps[off] = byte(1 + rng.IntN(255))
		if err := writeAt(t.Context(), v, bytes.Repeat([]byte{stamps[off]}, chunk.BlockSize), off); err != nil {
			t.Error(err)
		}
	}
	asked := 0 // guarded by mu, too
	c.mu.Lock()
	c.onDiff = func() {
		change()
		mu.Lock()
		defer mu.Unlock()
		asked++
	}
	c.mu.Unlock()
	for step := range 300 {
		if rng.IntN(3) > 0 {
			change()
		}
		if rng.IntN(20) == 0 {
			v.data.latest.Store(nil)
		}
		mu.Lock()
		from, before := uint64(rng.IntN(48))*chunk.Size, asked
		mu.Unlock()
		extents, err := v.Extents(t.Context(), from, 8*chunk.Size, maxExtents)
		if err != nil {
			t.Fatal(err)
		}
		mu.Lock()
		at := from
		if asked != before {
			extents = nil // something has changed meanwhile
		}
		for _, e := range extents {
			for off := range stamps {
				if at <= off && off < at+e.Len && !e.Data {
					t.Fatalf("seed %d, step %d: %d bytes at %d are reported as a hole, but hold %d at %d", seed, step, e.Len, at, stamps[off], off)
				}
			}
			at += e.Len
		}
		off := uint64(rng.IntN(64))*chunk.Size + uint64(rng.IntN(4))*chunk.BlockSize
		mu.Unlock()
		if got := read(t, v, off, chunk.BlockSize); got[0] != stamps[off] {
			t.Fatalf("seed %d, step %d: block at %d has %d, want %d", seed, step, off, got[0], stamps[off])
		}
	}
}

// A replaced writer notices before it trusts cached extents, and a reader before its data can
// be purged.
func TestHolesOfLostVolumes(t *testing.T) {
	t.Parallel()
	for name, use := range map[string]func(*Volume) error{
		"read":    func(v *Volume) error { _, err := readAt(t.Context(), v, chunk.Size, chunk.MaxOp); return err },
		"extents": func(v *Volume) error { _, err := v.Extents(t.Context(), 0, 8*chunk.Size, maxExtents); return err },
	} {
		c := newCluster(t, 64*chunk.Size, chunk.Layout{})
		v := c.attach()
		if _, err := v.Extents(t.Context(), 0, 8*chunk.Size, maxExtents); err != nil || !v.data.lacks(1) {
			t.Fatalf("a hole is not known as such: %v", err)
		}
		c.attach()
		if err := use(v); !errors.Is(err, ErrDetached) {
			t.Errorf("%s of a hole by a writer that was replaced: %v", name, err)
		}
		reader, err := c.session().Attach(t.Context(), wire.Open{Path: "/v", ReadOnly: true})
		if err != nil {
			t.Fatal(err)
		}
		if err := use(reader); err != nil {
			t.Fatal(err)
		}
		reader.attachment.end(errRevoked)
		if err := use(reader); !errors.Is(err, ErrDetached) {
			t.Errorf("%s of a hole by a reader that has lost the volume: %v", name, err)
		}
	}
}

// A volume is compared with a snapshot by chunkservers of any version.
func TestDiffFromSnapshot(t *testing.T) {
	t.Parallel()
	const size = 64 * chunk.Size
	c := newCluster(t, size, chunk.Layout{})
	v := c.attach()
	write(t, v, pattern(1, 2*chunk.BlockSize), 0)
	write(t, v, pattern(1, chunk.BlockSize), 9*chunk.Size)
	if err := c.snapshot(t.Context()); err != nil {
		t.Fatal(err)
	}
	write(t, v, pattern(2, chunk.BlockSize), chunk.BlockSize)
	if err := v.Discard(t.Context(), 9*chunk.Size, chunk.BlockSize); err != nil {
		t.Fatal(err)
	}
	if err := v.Close(t.Context()); err != nil {
		t.Fatal(err)
	}
	open := func() *Volume {
		opened, err := c.session().Attach(t.Context(), wire.Open{Path: "/v", ReadOnly: true})
		if err != nil {
			t.Fatal(err)
		}
		return opened
	}
	now, base := open(), open()
	base.attachment.stamp.View = []byte(c.snapshots[0].view.Key())
	d, err := now.DiffFrom(base)
	if err != nil {
		t.Fatal(err)
	}
	got, _ := walk(t, size, func(off, n uint64) ([]Extent, error) { return d.Extents(t.Context(), off, n, maxExtents) })
	want := []Extent{{chunk.BlockSize, false}, {chunk.BlockSize, true}, {9*chunk.Size - 2*chunk.BlockSize, false}, {chunk.BlockSize, true}, {55*chunk.Size - chunk.BlockSize, false}}
	if diff := cmp.Diff(want, got); diff != "" {
		t.Errorf("(-want +got):\n%s", diff)
	}
	base.volume.PredatesLoss = true
	d, err = now.DiffFrom(base)
	if err != nil {
		t.Fatal(err)
	}
	if got, err := d.Extents(t.Context(), 0, size, maxExtents); err != nil || !slices.Equal(got, []Extent{{size, true}}) {
		t.Errorf("from a snapshot that predates a loss: %v, %v", got, err)
	}
	if _, err := v.DiffFrom(base); !errors.Is(err, chunk.ErrInvalid) {
		t.Errorf("of a volume that is written to: %v", err)
	}
}
