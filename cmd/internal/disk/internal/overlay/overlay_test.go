package overlay

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"hash/crc32"
	"os"
	"runtime"
	"slices"
	"testing"
)

// The model test is in package localdisk.

// A world is a base whose bytes are all 1, and a drive.
type world struct {
	dir     string
	failure error // of the base
}

func (w *world) ReadAt(_ context.Context, p []byte, _ int64) error {
	copy(p, filled(1, len(p)))
	return w.failure
}

func (w *world) CreateTemp() (*os.File, error) { return os.CreateTemp(w.dir, "") }
func (w *world) MakeRoom(int64) bool           { return false }
func (w *world) Evict(int64) bool              { return false }

func filled(value byte, n int) []byte { return bytes.Repeat([]byte{value}, n) }

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func newOverlay(t *testing.T) (*Overlay, *world) {
	w := &world{dir: t.TempDir()}
	o, err := New(t.Context(), w, w)
	must(t, err)
	t.Cleanup(o.Close)
	return o, w
}

func TestRangesCrossRegionsAndFiles(t *testing.T) {
	const step = 2*BlockSize + 7
	o, _ := newOverlay(t)
	want := slices.Concat(filled(1, step), filled(2, step), filled(0, 2*step), filled(2, step), filled(1, step))

	for _, boundary := range []int64{groupSize, regionSize, fileSize, 19 * fileSize} {
		must(t, o.WriteAt(filled(2, 4*step), boundary-2*step))
		must(t, o.ReadAt(t.Context(), make([]byte, 4*step), boundary-2*step))
		must(t, o.Zero(boundary-step, 2*step))

		got := make([]byte, len(want))
		must(t, o.ReadAt(t.Context(), got, boundary-3*step))
		if !bytes.Equal(got, want) {
			t.Errorf("wrong content around offset %d", boundary)
		}
	}
}

func TestTrimOfTheLargestVolumeTakesLittleMemory(t *testing.T) {
	const size = 20 << 40
	o, _ := newOverlay(t)
	must(t, o.WriteAt([]byte{2}, size-1))

	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	must(t, o.Zero(0, size))
	runtime.ReadMemStats(&after)

	if allocated := after.TotalAlloc - before.TotalAlloc; allocated > 4<<20 {
		t.Errorf("the trim has allocated %d bytes", allocated)
	}
	if state, end := o.SpanAt(0, size); state != Zeroed || end != size {
		t.Errorf("the state is %d up to offset %d", state, end)
	}
}

// All blocks that end in their own CRC32C have the same CRC32C.
func TestLostWriteOfASuperblockIsFound(t *testing.T) {
	superblock := func(value byte) []byte {
		body := filled(value, BlockSize-crc32.Size)
		return binary.LittleEndian.AppendUint32(body, crc32.Checksum(body, crc32.MakeTable(crc32.Castagnoli)))
	}
	o, _ := newOverlay(t)
	must(t, o.WriteAt(superblock(3), 0))
	must(t, o.files.writeAt(superblock(2), 0))

	readErr := o.ReadAt(t.Context(), make([]byte, 1), 0)
	if _, ok := errors.AsType[*DriveError](readErr); !ok || o.Zero(0, BlockSize) == nil {
		t.Errorf("the read has returned %v, or the overlay has forgotten that", readErr)
	}
}

func TestUnreadableBaseFailsTheOverlayOnlyForAWrite(t *testing.T) {
	o, w := newOverlay(t)
	w.failure = errors.New("lost chunk")
	if err := o.ReadAt(t.Context(), make([]byte, 1), 0); err != w.failure {
		t.Errorf("the read has returned %v", err)
	}
	must(t, o.WriteAt(filled(2, BlockSize), 0))

	if err := o.Zero(BlockSize, 1); !errors.Is(err, w.failure) || o.Life().Err() == nil {
		t.Errorf("a partial trim has returned %v, and the overlay's state is %v", err, o.Life().Err())
	}
}
