package layout

import (
	"encoding/hex"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"github.com/google/uuid"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/store/vfs"
	"github.com/localsnap/localsnap/chunkserver/store/vfs/vfstest"
)

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

var example = Format{Version: Newest, Store: uuid.UUID{1, 2, 3}, Cluster: uuid.UUID{4, 5, 6}, SegmentBytes: 1 << 20}

func flip(d *vfstest.Disk, name string, bit int64) {
	d.Poke(name, bit/8, []byte{d.Peek(name, bit/8, 1)[0] ^ 1<<(bit%8)})
}

// The encodings must not change unless the format version does.
func TestFormatsDoNotChange(t *testing.T) {
	const want = "4c5353544f52450a0700000030237b2c010203000000000000000000000000000405060000000000000000000000000000001000000000000000000000000000"
	dir := t.TempDir()
	must(t, example.Write(vfs.Dir(dir)))
	content, err := os.ReadFile(filepath.Join(dir, FormatFile))
	must(t, err)
	if got := hex.EncodeToString(content); got != want {
		t.Errorf("format:\n%s, was\n%s", got, want)
	}
}

// Each flipped bit of the files that link a store and its journal is corrected, and reported.
func TestFlippedBitInPlacement(t *testing.T) {
	r := newRig(t, ssd)
	want := r.format.Get()
	want.Corrected = true
	for bit := range int64(8 * len(seal(want.journal.appendTo(make([]byte, formatLen))))) {
		flip(r.disks[""], FormatFile, bit)
		if got, err := ParseFormat(r.disks[""]); got != want || err != nil {
			t.Fatalf("bit %d of the format file: %+v, %v", bit, got, err)
		}
		flip(r.disks[""], FormatFile, bit)
	}

	ds := r.mover.Devices()
	for bit := range int64(8 * ownerLen) {
		flip(r.disks[ssd], ownerFile, bit)
		must(t, ds.current.readOwner())
		if got := ds.current.owner; got != (owner{want.Store, 1, true}) || len(ds.Corrections()) != 1 {
			t.Fatalf("bit %d of the owner file: %+v, reported as %q", bit, got, ds.Corrections())
		}
		flip(r.disks[ssd], ownerFile, bit)
	}
}

// No other file would reveal a wrong cluster or move number, so the checksum must.
func TestCorruptFormatIsRejected(t *testing.T) {
	d := vfstest.NewDisk()
	for off := int64(12); off < formatLen; off++ {
		must(t, example.Write(d))
		d.Corrupt(FormatFile, off)
		if f, err := ParseFormat(d); !errors.Is(err, chunk.ErrDamaged) {
			t.Errorf("with byte %d corrupt: %+v, %v", off, f, err)
		}
	}
}

func TestFailedSaveStopsTheStore(t *testing.T) {
	r := newRig(t, "")
	r.disks[""].Fail("sync")
	must(t, r.format.SetRecovering(false)) // no change, so no write
	if err := r.format.SetRecovering(true); err == nil || r.stopped == nil || r.format.Get() != example {
		t.Errorf("the save returns %v, stops the store with %v, and leaves %+v", err, r.stopped, r.format.Get())
	}
}

func TestPlacementNeedsItsExactLength(t *testing.T) {
	want := placement{assigned: "/a", current: site{"/b", 1}, previous: site{"/c", 2}, from: 3, leftover: "/d", lost: true, recovering: true}
	exact := want.appendTo(nil)
	longer := append(slices.Clone(exact), 0)
	for n := range len(longer) + 1 {
		var got placement
		if valid := got.decode(longer[:n]); valid != (n == len(exact)) || valid && got != want {
			t.Errorf("%d of %d bytes decode to %+v, valid: %t", n, len(exact), got, valid)
		}
	}
}
