package blockspace

import (
	"bytes"
	"log/slog"
	"os"
	"slices"
	"testing"

	"go.etcd.io/bbolt"

	"github.com/localsnap/localsnap/chunkserver/bolt"
	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/store/internal/kv"
	"github.com/localsnap/localsnap/chunkserver/store/slots"
	"github.com/localsnap/localsnap/chunkserver/store/vfs/vfstest"
	"github.com/localsnap/localsnap/integration/testkit/testseed"
)

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

type fixture struct {
	*Space
	t    *testing.T
	disk *vfstest.Disk
}

func newFixture(t *testing.T) *fixture {
	f := &fixture{t: t, disk: vfstest.NewDisk()}
	file, err := bolt.Open("db", 0o600, &bbolt.Options{OpenFile: func(name string, _ int, _ os.FileMode) (*os.File, error) { return f.disk.Database(name) }})
	must(t, err)
	db := &kv.DB{DB: file}
	t.Cleanup(func() { db.Close() })
	f.Space, err = Open(f.disk, "data", db, true, slog.New(slog.DiscardHandler))
	must(t, err)
	return f
}

func (f *fixture) reopen() {
	var err error
	f.Space, err = Open(f.disk, "data", f.db, false, f.log)
	must(f.t, err)
}

// save commits changes, and calls between before it reports them as durable.
func (f *fixture) save(changes Changes, pinned map[slots.ID]struct{}, between func()) {
	u := &Update{Changes: &changes, Pinned: pinned}
	must(f.t, f.db.Update(func(tx *bbolt.Tx) error { return f.Save(tx, u) }))
	between()
	f.Saved(u)
}

// No block is handed out while a saved or unsaved reference to it exists, and the counts
// match a model across restarts.
func TestAllocatorAgainstModel(t *testing.T) {
	f, rng := newFixture(t), testseed.Rand(t, 0)
	var (
		references []Addr
		changes    Changes
		taken      = make(map[Addr]bool) // referenced now or in the last durable checkpoint
	)
	allocate := func() {
		f.SetTight(rng.IntN(2) == 0)
		addrs, err := f.Allocate(nil, rng.IntN(100), rng.IntN(4) == 0)
		must(t, err)
		for _, slot := range f.Claim(rng.IntN(2)) {
			for j := range Addr(chunk.PartBlocks) {
				addrs = append(addrs, First(slot)+j)
			}
		}
		for _, a := range addrs {
			if taken[a] || a.Slot() == 0 {
				t.Fatalf("block %d was allocated twice", a)
			}
			taken[a], references = true, append(references, a)
			changes.Add(a)
		}
	}
	for round := range 80 {
		allocate()
		for range min(len(references), rng.IntN(230)) {
			if i := rng.IntN(len(references)); rng.IntN(5) == 0 {
				references = append(references, references[i])
				changes.Add(references[i])
			} else {
				changes.Remove(references[i])
				references = slices.Delete(references, i, i+1)
			}
		}
		saved, captured := slices.Clone(references), changes
		changes = Changes{}
		f.save(captured, nil, allocate)
		clear(taken)
		for _, a := range references {
			taken[a] = true
		}
		if round%20 == 0 { // a crash forgets what is not saved
			f.reopen()
			references, changes = saved, Changes{}
			clear(taken)
			for _, a := range references {
				taken[a] = true
			}
		}
		var audit Audit
		for _, a := range references {
			audit.Add(a)
		}
		f.Compare(&audit, &changes, func(err error) { t.Fatal(err) })
		if usage := f.Usage(); usage.Used+usage.Shared != int64(len(saved)) {
			t.Fatalf("usage %+v with %d references", usage, len(saved))
		}
	}
}

// The holes of a slot that an uncommitted entry refers to are not filled, even after a restart.
func TestPinnedSlotIsNotFilled(t *testing.T) {
	f := newFixture(t)
	slot := f.Claim(1)[0]
	var changes Changes
	for j := range Addr(chunk.PartBlocks) {
		changes.Add(First(slot) + j)
		if j > 0 {
			changes.Remove(First(slot) + j)
		}
	}
	f.save(changes, map[slots.ID]struct{}{slot: {}}, func() {})
	f.reopen()
	for _, pinned := range []bool{true, false} {
		f.SetTight(true)
		addrs, err := f.Allocate(nil, 1, false)
		if err != nil || (addrs[0].Slot() == slot) == pinned {
			t.Errorf("pinned %t: allocated %v, %v", pinned, addrs, err)
		}
		f.save(Changes{}, nil, func() {})
	}
}

// Beyond 16 TiB, slots continue in a second file.
func TestSecondFile(t *testing.T) {
	f := newFixture(t)
	f.extend(fileSlots/regionSlots - 1)
	for n := range f.regions {
		f.regions[n].free = 0
	}
	f.regions[len(f.regions)-1].free = 1 << (regionSlots - 1)
	in, data := f.Claim(2), slices.Concat(bytes.Repeat([]byte{1}, chunk.PartSize), bytes.Repeat([]byte{2}, chunk.PartSize))
	var batch Batch
	batch.Add(in, data)
	must(t, f.WriteSlots(&batch))
	got, err := f.ReadSlots(in)
	if !bytes.Equal(got, data) || err != nil || !slices.Equal(in, []slots.ID{fileSlots - 1, fileSlots + 1}) {
		t.Fatalf("slots %v differ: %v", in, err)
	}
	first, second := f.disk.Unshared()["data"], f.disk.Unshared()["data.1"]
	if slices.Max(first) >= 16<<40/chunk.BlockSize-1 || slices.Max(second) != chunk.PartBlocks-1 {
		t.Errorf("the files end at blocks %d and %d", slices.Max(first), slices.Max(second))
	}
}
