package backup

import (
	"bytes"
	"context"
	"errors"
	"maps"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/uuid"

	"github.com/localsnap/localsnap/chunkserver/buffer"
	"github.com/localsnap/localsnap/cmd/internal/backup/place"
	"github.com/localsnap/localsnap/cmd/internal/backup/place/placetest"
	"github.com/localsnap/localsnap/integration/testkit/testseed"
)

// follower implements UpdateTarget in memory.
type follower struct {
	target
	touched map[int]bool // blocks that were written or zeroed since the base
}

func newFollower(size int64) *follower {
	return &follower{target: target{size: size, blocks: make(map[int][]byte)}, touched: make(map[int]bool)}
}

func (f *follower) WriteAt(ctx context.Context, p []byte, off int64) error {
	f.Zero(ctx, off, int64(len(p)))
	return f.target.WriteAt(ctx, p, off)
}

func (f *follower) Zero(_ context.Context, off, n int64) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	for at := int(off / blockSize); at < int((off+n)/blockSize); at++ {
		delete(f.blocks, at)
		f.touched[at] = true
	}
	return nil
}

func (f *follower) Read(_ context.Context, off, n int64) ([]byte, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	data := buffer.Take(int(n))
	clear(data)
	for i := 0; i < len(data); i += blockSize {
		copy(data[i:], f.blocks[(int(off)+i)/blockSize])
	}
	return data, nil
}

func (f *follower) Diverged(context.Context, int64, int64) (ranges []Range, err error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	for at := range f.touched {
		ranges = append(ranges, Range{int64(at) * blockSize, blockSize})
	}
	return ranges, nil
}

// Whatever happens to the source, to the base and to earlier attempts, an update ends with the content of
// the backup. An undisturbed one writes exactly the blocks that changed.
func TestUpdate(t *testing.T) {
	t.Parallel()
	random := testseed.Rand(t, 0)
	r, v := open(t, new(placetest.Memory), nil), newVolume("db", 2)
	to := newFollower(v.size)
	number := func(most int) int { return random.IntN(most + 1) }
	var base *Backup
	var had disk
	for range scaled(80, 20) {
		for range number(3) {
			begin, count := []int{0, regionBlocks - 20}[number(1)]+number(30), number(30)
			v.write(begin, count)
			if number(2) == 0 {
				maps.DeleteFunc(v.now, func(at int, _ uint32) bool { return at >= begin && at < begin+count })
			}
		}
		b := create(t, r, v)
		switch number(5) {
		case 0: // pruned after the manifest was read
			if _, err := r.Prune(t.Context(), func(times []time.Time) []bool { return make([]bool, len(times)) }); err != nil {
				t.Fatal(err)
			}
		case 1:
			base = nil
		case 2:
			to.WriteAt(t.Context(), bytes.Repeat([]byte{1}, 3*blockSize), int64(number(60))*blockSize)
		case 3:
			to.fail = 1 + number(2)
		}
		disturbed := len(to.touched) > 0
		to.written = 0
		err := r.Update(t.Context(), base, b, to, v.size, new(Work))
		if to.fail > 0 && err != nil {
			to.fail = 0
			continue
		}
		to.fail = 0
		if err != nil {
			t.Fatal(err)
		}
		changed, want := 0, make([]byte, blockSize)
		for at, with := range v.now {
			fill(want, with)
			if !bytes.Equal(to.blocks[at], want) {
				t.Fatalf("block %d differs", at)
			}
			if had[at] != with {
				changed++
			}
		}
		if len(to.blocks) != len(v.now) || !disturbed && to.written != changed {
			t.Fatalf("%d blocks after %d writes, want %d after %d", len(to.blocks), to.written, len(v.now), changed)
		}
		base, had = &b, maps.Clone(v.now)
		clear(to.touched)
	}
}

// downloads counts the bytes that are read from a backend.
type downloads struct {
	place.Backend
	bytes atomic.Int64
}

func (d *downloads) Get(ctx context.Context, name string) ([]byte, error) {
	data, err := d.Backend.Get(ctx, name)
	d.bytes.Add(int64(len(data)))
	return data, err
}

func TestUpdateDownloadsOnlyChanges(t *testing.T) {
	t.Parallel()
	at := &downloads{Backend: new(placetest.Memory)}
	r, v := open(t, at, nil), newVolume("db", 1)
	v.write(0, 2*pieceBlocks)
	first, to := create(t, r, v), newFollower(v.size)
	if err := r.Restore(t.Context(), first, &to.target, new(Work)); err != nil {
		t.Fatal(err)
	}
	v.write(100, 1)
	second := create(t, r, v)
	at.bytes.Store(0)
	if err := r.Update(t.Context(), &first, second, to, v.size, new(Work)); err != nil || at.bytes.Load() > blockSize {
		t.Errorf("an update of one block downloaded %d bytes: %v", at.bytes.Load(), err)
	}
}

func TestStandingPin(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		r, v := open(t, new(placetest.Memory), nil), newVolume("db", 1)
		all := []Backup{create(t, r, v), create(t, r, v), create(t, r, v)}
		wantPinned := func(want int) {
			t.Helper()
			done, err := r.Prune(t.Context(), func(times []time.Time) []bool { return make([]bool, len(times)) })
			if err != nil || len(done.Pinned) != want {
				t.Errorf("Prune = %+v, %v; want %d pinned", done, err, want)
			}
		}
		if err := errors.Join(r.Retain(t.Context(), all[0], "standby"), r.Retain(t.Context(), all[1], "standby")); err != nil {
			t.Fatal(err)
		}
		time.Sleep(standingLifetime - time.Hour)
		wantPinned(2)
		r.Unretain(t.Context(), Backup{ID: v.id, Time: all[0].Time}, "standby")
		wantPinned(1)
		time.Sleep(2 * time.Hour)
		wantPinned(0)
	})
}

func TestLatestNeverFallsBack(t *testing.T) {
	t.Parallel()
	at := new(placetest.Memory)
	r, v := open(t, at, nil), newVolume("db", 1)
	if _, err := r.Latest(t.Context(), v.id); !errors.Is(err, ErrNoBackup) {
		t.Errorf("without backups: %v", err)
	}
	create(t, r, v)
	want := create(t, r, v)
	if got, err := r.Latest(t.Context(), v.id); err != nil || !got.Time.Equal(want.Time) {
		t.Errorf("Latest = %v, %v; want %v", got, err, want)
	}
	at.Put(t.Context(), r.object(backups, want), []byte("corrupt"))
	if got, err := r.Latest(t.Context(), v.id); !errors.Is(err, ErrDamaged) {
		t.Errorf("with a corrupt manifest: %v, %v", got, err)
	}
}

func TestCatalogs(t *testing.T) {
	t.Parallel()
	at := new(placetest.Memory)
	r, a, b := open(t, at, nil), uuid.NewString(), uuid.NewString()
	for _, put := range [][3]string{{a, "/", "old"}, {a, "/", "new"}, {b, "/", "other"}} {
		if err := r.PutCatalog(t.Context(), put[0], put[1], []byte(put[2])); err != nil {
			t.Fatal(err)
		}
	}
	at.Put(t.Context(), "catalogs/"+a+"/.DS_Store", []byte("stray"))
	at.Put(t.Context(), "catalogs/"+b+"/"+strings.Repeat("0", folderLength), []byte("corrupt"))
	if got, err := r.Catalogs(t.Context(), a); err != nil || len(got) != 1 || string(got[0]) != "new" {
		t.Errorf("Catalogs = %q, %v", got, err)
	}
	if got, err := r.Catalogs(t.Context(), ""); !errors.Is(err, ErrDamaged) {
		t.Errorf("with a corrupt catalog: %q, %v", got, err)
	}
}

func TestRecordDeletions(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		r, v := open(t, new(placetest.Memory), nil), newVolume("db", 1)
		record := func() deletion {
			t.Helper()
			time.Sleep(time.Hour)
			err := r.RecordDeletions(t.Context(), "cluster", []string{v.id, "without backups"})
			all, readErr := r.readDeletions(t.Context())
			if err != nil || readErr != nil || len(all) != 1 {
				t.Fatalf("deletions %v: %v, %v", all, err, readErr)
			}
			return all[r.folder(v.id)]
		}
		create(t, r, v)
		if first, again := record(), record(); !first.recorded.Equal(again.recorded) {
			t.Errorf("a repeated record restarts the expiry: %v, then %v", first, again)
		}
		if b, d := create(t, r, v), record(); !d.latest.Equal(b.Time) {
			t.Errorf("after backup %v: %v", b, d)
		}
	})
}
