package journal

import (
	"errors"
	"math/rand/v2"
	"testing"

	"github.com/google/uuid"

	"github.com/localsnap/localsnap/chunkserver/store/vfs/vfstest"
	"github.com/localsnap/localsnap/integration/testkit/testseed"
)

// withEmptyDir returns a journal that has no segments yet, and keeps no spares.
func withEmptyDir(t *testing.T) (*Journal, *vfstest.Disk) {
	d := vfstest.NewDisk()
	must(t, errors.Join(d.Mkdir(Dir), d.SyncDir(".")))
	return New(d, uuid.New(), Options{SegmentBytes: minSegment, Ahead: d}), d
}

// The segments past the journal's end are counted while they exist. A power failure must not bring them back, because
// the journal is about to use their numbers again.
func TestDiscardedSegmentsAreGone(t *testing.T) {
	for seed := range testseed.Range(t, 8) {
		j, d := withEmptyDir(t)
		numbers := []uint64{1, 2, 3}
		for _, number := range numbers {
			segment, err := j.prepare(j.own, number, "", true, nil)
			must(t, err)
			must(t, segment.log.Close())
		}
		if extra := j.ExtraBytes(); extra != minSegment {
			t.Errorf("three segments take %d extra bytes, want %d", extra, minSegment)
		}

		must(t, j.discardFrom(numbers))
		d.Lose(rand.New(rand.NewPCG(seed, 0)))
		if names := d.Names(Dir); len(names) > 0 || j.ExtraBytes() != 0 {
			t.Errorf("seed %d: %q are left, with %d extra bytes", seed, names, j.ExtraBytes())
		}
	}
}

// The writer must allocate the place of each batch in a sparse segment, or the batch would fail on a full disk.
func TestSegmentWithoutRoomIsSparse(t *testing.T) {
	j, d := withEmptyDir(t)
	d.PermitSparseLogs()
	j.own.room = func() int64 { return 0 }

	segment, err := j.prepare(j.own, 1, "", true, nil)
	must(t, err)
	defer segment.log.Close()
	if !segment.sparse {
		t.Error("the segment counts as allocated")
	}
}
