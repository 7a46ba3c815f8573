package volume

import (
	"bytes"
	"context"
	"errors"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/wire"
)

const mib = 1 << 20

func TestReadsBackWhatWasWritten(t *testing.T) {
	t.Parallel()
	c := newCluster(t, 64*mib, chunk.Layout{})
	v := c.attach()
	if got := read(t, v, chunk.Size-100, 200); !bytes.Equal(got, make([]byte, 200)) {
		t.Errorf("a new volume holds %x", got)
	}
	p := pattern(3, 3*mib+777)
	write(t, v, p, chunk.Size-mib-5)
	if got := read(t, v, chunk.Size-mib-5, uint64(len(p))); !bytes.Equal(got, p) {
		t.Error("read something else than was written")
	}
	if err := v.Zero(t.Context(), chunk.Size-10, 5000); err != nil {
		t.Fatal(err)
	}
	clear(p[mib+5-10:][:5000])
	if got := read(t, v, chunk.Size-mib-5, uint64(len(p))); !bytes.Equal(got, p) {
		t.Error("read something else than was written and zeroed")
	}
	if err := v.Close(t.Context()); err != nil {
		t.Fatal(err)
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if len(c.attached) != 0 {
		t.Error("closing did not release the attachment")
	}
}

func TestDiscardKeepsPartsOfBlocks(t *testing.T) {
	t.Parallel()
	v := newCluster(t, 64*mib, chunk.Layout{}).attach()
	p := pattern(1, 4*chunk.BlockSize)
	write(t, v, p, 0)
	for _, r := range [][2]uint64{{100, 3000}, {4095, 4096}, {4000, 3 * 4096}} {
		if err := v.Discard(t.Context(), r[0], r[1]); err != nil {
			t.Fatal(err)
		}
	}
	clear(p[4096 : 3*4096])
	if diff := cmp.Diff(p, read(t, v, 0, uint64(len(p)))); diff != "" {
		t.Errorf("after discarding (-want +got):\n%s", diff)
	}
}

func TestExtents(t *testing.T) {
	t.Parallel()
	for _, layout := range []chunk.Layout{{}, {Unit: 16 << 10, Count: 3}} {
		v := newCluster(t, 64*mib, layout).attach()
		write(t, v, pattern(1, 8192), 32<<10)
		write(t, v, pattern(1, 100), 63<<10)
		got, err := v.Extents(t.Context(), 1000, 127<<10, maxExtents)
		if err != nil {
			t.Fatal(err)
		}
		want := []Extent{
			{32<<10 - 1000, false}, {8 << 10, true}, {20 << 10, false}, {4 << 10, true},
			{63<<10 + 1000, false},
		}
		if diff := cmp.Diff(want, got); diff != "" {
			t.Errorf("layout %v (-want +got):\n%s", layout, diff)
		}
	}
}

func TestExtentsMayStopEarly(t *testing.T) {
	t.Parallel()
	c := newCluster(t, 64*mib, chunk.Layout{Unit: 4096, Count: 2})
	v := c.attach()
	got, err := v.Extents(t.Context(), 0, minQueried-chunk.BlockSize, maxExtents) // so that they are asked about each chunk
	if err != nil {
		t.Fatal(err)
	}
	if want := []Extent{{maxExtentPieces * 4096, false}}; !cmp.Equal(want, got) {
		t.Errorf("got %v, want %v", got, want)
	}
}

func TestRangeOutsideTheVolume(t *testing.T) {
	t.Parallel()
	v := newCluster(t, 8*mib, chunk.Layout{}).attach()
	ctx := t.Context()
	for _, r := range []struct{ off, n uint64 }{{8 * mib, 1}, {8*mib - 1, 2}, {1 << 63, 1}, {^uint64(0), 2}} {
		_, extents := v.Extents(ctx, r.off, r.n, maxExtents)
		_, read := readAt(ctx, v, r.off, r.n)
		for what, err := range map[string]error{
			"read":    read,
			"write":   writeAt(ctx, v, make([]byte, r.n), r.off),
			"zero":    v.Zero(ctx, r.off, r.n),
			"discard": v.Discard(ctx, r.off, r.n),
			"extents": extents,
		} {
			if !errors.Is(err, chunk.ErrInvalid) {
				t.Errorf("%s of %d bytes at %d: %v", what, r.n, r.off, err)
			}
		}
	}
	if err := writeAt(ctx, v, nil, 8*mib); err != nil {
		t.Errorf("empty write at the end: %v", err)
	}
	if _, err := readAt(ctx, v, 8*mib, 0); err != nil {
		t.Errorf("empty read at the end: %v", err)
	}
}

func TestReadOnlyVolumeRefusesChanges(t *testing.T) {
	t.Parallel()
	c := newCluster(t, 8*mib, chunk.Layout{})
	v, err := c.session().Attach(t.Context(), wire.Open{Path: "/v", Snapshot: "snap"})
	if err != nil {
		t.Fatal(err)
	}
	ctx := t.Context()
	for what, err := range map[string]error{
		"write":   writeAt(ctx, v, make([]byte, 1), 0),
		"zero":    v.Zero(ctx, 0, 1),
		"discard": v.Discard(ctx, 0, 1),
	} {
		if !errors.Is(err, wire.ErrReadOnly) {
			t.Errorf("%s: %v", what, err)
		}
	}
	if !v.ReadOnly() {
		t.Error("not read-only")
	}
	read(t, v, 0, 100)
	if err := v.Close(ctx); err != nil {
		t.Error(err)
	}
}

func TestClosedVolume(t *testing.T) {
	t.Parallel()
	v := newCluster(t, 8*mib, chunk.Layout{}).attach()
	for range 2 {
		if err := v.Close(t.Context()); err != nil {
			t.Fatal(err)
		}
	}
	_, read := readAt(t.Context(), v, 0, 1)
	for what, err := range map[string]error{
		"read":  read,
		"write": writeAt(t.Context(), v, make([]byte, 1), 0),
		"sync":  v.Sync(t.Context()),
	} {
		if !errors.Is(err, ErrDetached) {
			t.Errorf("%s: %v", what, err)
		}
	}
}

// A permanent error from a chunkserver reaches the caller unchanged. Only fencing ends the
// attachment.
func TestRefusalsArePassedUp(t *testing.T) {
	t.Parallel()
	for _, refusal := range []error{chunk.ErrNoSpace, chunk.ErrDamaged, chunk.ErrInvalid} {
		c := newCluster(t, 8*mib, chunk.Layout{})
		v := c.attach()
		v.SetSpaceTimeout(20 * time.Millisecond)
		c.mu.Lock()
		c.fault = func(*chunk.Op) (fault, error) { return carryOut, refusal }
		c.onRead = func(*wire.Read) error { return refusal }
		c.mu.Unlock()
		if err := writeAt(t.Context(), v, make([]byte, 4096), 0); !errors.Is(err, refusal) {
			t.Errorf("write: %v, want %v", err, refusal)
		}
		if _, err := readAt(t.Context(), v, 0, 4096); !errors.Is(err, refusal) {
			t.Errorf("read: %v, want %v", err, refusal)
		}
		if err := writeAt(t.Context(), v, make([]byte, 1), 0); !errors.Is(err, refusal) {
			t.Errorf("write of a part of a block: %v, want %v", err, refusal)
		}
		if err := v.Sync(t.Context()); err != nil {
			t.Errorf("sync after %v: %v", refusal, err)
		}
	}
}

// A full chunkserver is retried for a while, because the copyset may drop it.
func TestFullChunkserverIsAskedAgain(t *testing.T) {
	t.Parallel()
	c := newCluster(t, 8*mib, chunk.Layout{})
	v := c.attach()
	refused := 0
	c.setFault(func(*chunk.Op) (fault, error) {
		refused++
		if refused <= 3 {
			return carryOut, chunk.ErrNoSpace
		}
		return carryOut, nil
	})
	write(t, v, pattern(1, 4096), 0)
	c.mu.Lock()
	defer c.mu.Unlock()
	if refused != 4 {
		t.Errorf("got %d attempts", refused)
	}
}

func TestFencedVolumeIsDetached(t *testing.T) {
	t.Parallel()
	for name, use := range map[string]func(*Volume) error{
		"write": func(v *Volume) error { return writeAt(t.Context(), v, make([]byte, 4096), 0) },
		"read":  func(v *Volume) error { _, err := readAt(t.Context(), v, 0, 4096); return err },
	} {
		c := newCluster(t, 8*mib, chunk.Layout{})
		v := c.attach()
		second := c.attach()
		for range 2 {
			if err := use(v); !errors.Is(err, ErrDetached) || !errors.Is(err, chunk.ErrFenced) {
				t.Errorf("%s by a fenced volume: %v", name, err)
			}
		}
		if err := v.Sync(t.Context()); !errors.Is(err, ErrDetached) {
			t.Errorf("sync of a fenced volume: %v", err)
		}
		write(t, second, pattern(1, 4096), 0)
		if err := v.Close(t.Context()); err != nil {
			t.Errorf("closing a fenced volume: %v", err)
		}
	}
}

func TestListAndStat(t *testing.T) {
	t.Parallel()
	c := newCluster(t, 8*mib, chunk.Layout{})
	c.volume.User = "ann"
	s := c.session()
	for user, want := range map[string][]string{"": {"/v", "/v@s"}, "ann": {"/v", "/v@s"}, "bob": nil} {
		if paths, err := s.List(t.Context(), user); err != nil || !cmp.Equal(paths, want) {
			t.Errorf("list for %q: %v, %v", user, paths, err)
		}
	}
	vol, err := s.Stat(t.Context(), "/v", "")
	if err != nil || vol.Size != 8*mib {
		t.Errorf("stat: %+v, %v", vol, err)
	}
	if _, err := s.Stat(t.Context(), "/w", ""); !errors.Is(err, wire.ErrNotExist) {
		t.Errorf("stat of nothing: %v", err)
	}
	if _, err := s.Attach(t.Context(), wire.Open{Path: "/w"}); !errors.Is(err, wire.ErrNotExist) {
		t.Errorf("attaching nothing: %v", err)
	}
	// The leader does not look at what the path named when the session asked for it.
	if _, err := s.Attach(t.Context(), wire.Open{Path: "/v", Volume: vol.ID + 1}); !errors.Is(err, wire.ErrNotExist) {
		t.Errorf("attach after the name was reassigned: %v", err)
	}
	// Nor at whether the volume is as it was left to a client that has lost it.
	if _, err := s.Attach(t.Context(), wire.Open{Path: "/v", Line: 1}); !errors.Is(err, wire.ErrChanged) {
		t.Errorf("attaching for a client that comes back: %v", err)
	}
	c.mu.Lock()
	if len(c.attached) > 0 {
		t.Errorf("the session keeps attachments %v", c.attached)
	}
	c.mu.Unlock()
	s.Close()
	if _, err := s.List(context.Background(), ""); err == nil {
		t.Error("a closed session lists volumes")
	}
}
