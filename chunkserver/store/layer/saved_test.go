package layer

import (
	"encoding/binary"
	"encoding/hex"
	"path/filepath"
	"testing"

	"github.com/google/go-cmp/cmp"
	"go.etcd.io/bbolt"

	"github.com/localsnap/localsnap/chunkserver/bolt"
	"github.com/localsnap/localsnap/chunkserver/chunk"
)

func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// openTable returns a table backed by a new database.
func openTable(t *testing.T, limit int64) *Table {
	t.Helper()
	db, err := bolt.Open(filepath.Join(t.TempDir(), "db"), 0o600, &bbolt.Options{NoSync: true})
	must(t, err)
	t.Cleanup(func() { db.Close() })
	table := NewTable(db, Limits{Bytes: limit, Apart: 2})
	save(t, table)
	return table
}

func save(t *testing.T, table *Table) {
	t.Helper()
	u := table.Unsaved()
	must(t, table.db.Update(u.Save))
	table.Saved(u)
}

// The formats stay as they are until the version of the store's directory changes.
func TestFormatsDoNotChange(t *testing.T) {
	id := chunk.LayerID{Ref: chunk.Ref{Volume: 0x1111, Index: 0x22}, Seq: 0x33}
	l := layer{id: id}
	l.setData(65, 0xaabbccdd)
	l.setData(127, 0x11223344)
	l.setZero(64)
	l.stamped(Stamp{0x66, 0x55})
	sum := l.sum.encode()
	for _, test := range []struct {
		what, want string
		got        []byte
	}{
		{"key", "0000000000001111000000220000000000000033", key(id)},
		{"layer", "8e367d821c75c0d232edf4f4e18dc84902000000000000005500000000000000" + "66000000", (&savedLayer{id, l.kept, l.sum, l.last}).encode()},
		{"part", "020000000000008001000000000000005500000000000000ddccbbaa44332211", l.parts[1].encode()},
		{"mix", "2cb4b437", binary.BigEndian.AppendUint32(nil, mix(id, 77))},
		{"digest", "8e367d821c75c0d232edf4f4e18dc849", sum[:]},
	} {
		if got := hex.EncodeToString(test.got); got != test.want {
			t.Errorf("%s:\n%s, was\n%s", test.what, got, test.want)
		}
	}
}

// The checksum in the metadata belongs to one place: the same content
// elsewhere has another one.
func TestChecksumsAreMixedWithTheirPlace(t *testing.T) {
	seen := make(map[uint32]chunk.LayerID)
	for volume := range chunk.VolumeID(6) {
		for index := range uint32(6) {
			for seq := range chunk.Seq(6) {
				for block := range 50 {
					id := chunk.LayerID{Ref: chunk.Ref{Volume: volume, Index: index}, Seq: seq}
					if other, ok := seen[mix(id, block)]; ok && other != id {
						t.Fatalf("block %d of %v is mixed like one of %v", block, id, other)
					}
					seen[mix(id, block)] = id
				}
			}
		}
	}
}

// A chunk's metadata is the same in memory and in the database.
func TestSavedIsWhatWasInMemory(t *testing.T) {
	table := openTable(t, 1<<20)
	ref := chunk.Ref{Volume: 7, Index: 3}
	for seq := chunk.Seq(1); seq < 4; seq++ {
		must(t, table.Write(chunk.LayerID{Ref: ref, Seq: seq}, Stamp{5, 9}, int(seq)*60, []uint32{1, 2, 3, 4, 5}))
		must(t, table.Zero(chunk.LayerID{Ref: ref, Seq: seq}, Stamp{5, 10}, 62, 2))
	}
	look := func(table *Table) (all []any) {
		digests, err := table.Digests(ref)
		must(t, err)
		survey, err := table.Survey(ref, 100)
		must(t, err)
		refs, err := table.ChunksOf(5, chunk.Ref{}, 10)
		must(t, err)
		indices, err := table.Chunks([]chunk.VolumeID{6, 7})
		must(t, err)
		volumes, err := table.Volumes()
		must(t, err)
		infos, err := table.Layers(ref)
		must(t, err)
		return append(all, digests, survey, refs, indices, volumes, infos)
	}
	before := look(table)
	save(t, table)
	again := NewTable(table.db, Limits{Bytes: 1 << 20, Apart: 2})
	must(t, again.Restore(table.Used()))
	if diff := cmp.Diff(before, look(again)); diff != "" {
		t.Error(diff)
	}
	if len(again.needless) != 1 { // of the blocks that were zeroed
		t.Errorf("needless: %v", again.needless)
	}
}
