package backup

import (
	"bytes"
	"errors"
	"log/slog"
	"maps"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/localsnap/localsnap/cmd/internal/backup/place"
	"github.com/localsnap/localsnap/cmd/internal/backup/place/placetest"
)

func check(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// captureLog redirects the repository's warnings to a buffer.
func captureLog(r *Repository) *bytes.Buffer {
	log := new(bytes.Buffer)
	r.log = slog.New(slog.NewTextHandler(log, nil))
	return log
}

// rewrite overwrites a volume's first blocks and backs it up, so that the backup shares no piece
// with earlier ones.
func rewrite(t testing.TB, r *Repository, v *volume) Backup {
	t.Helper()
	v.write(0, 8)
	return create(t, r, v)
}

// wantLatest checks that Find selects want for the volume's bare name.
func wantLatest(t *testing.T, r *Repository, want Backup) {
	t.Helper()
	if found, err := r.Find(t.Context(), want.Volume); err != nil || found[len(found)-1].Snapshot != want.Snapshot {
		t.Errorf("Find(%s) = %v, %v; want %v last", want.Volume, found, err, want)
	}
}

func TestUnreadableLatestManifest(t *testing.T) {
	t.Parallel()
	for name, length := range map[string]int{"empty": 0, "truncated": 40} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			at, v, other := new(placetest.Memory), newVolume("db", 1), newVolume("other", 1)
			r := open(t, at, nil)
			good, latest, unrelated := rewrite(t, r, v), rewrite(t, r, v), rewrite(t, r, other)
			object := r.object(backups, latest)
			check(t, at.Put(t.Context(), object, at.Objects()[object][:length]))

			found, err := r.Find(t.Context(), "/db")
			unreadable, ok := errors.AsType[*ManifestError](err)
			if !ok || unreadable.Backup.String() != latest.String() {
				t.Fatalf("Find = %v, %v; want a ManifestError for %v", found, err, latest)
			}
			if _, err := r.Find(t.Context(), good.String()); err != nil {
				t.Errorf("Find of the older backup by its time: %v", err)
			}
			wantLatest(t, r, unrelated)

			before := at.Objects()
			if _, err := r.Prune(t.Context(), keepLast(1)); !errors.Is(err, ErrDamaged) || !maps.EqualFunc(before, at.Objects(), bytes.Equal) {
				t.Fatalf("Prune returned %v and left %d of %d objects; want ErrDamaged and no change", err, len(at.Objects()), len(before))
			}
			check(t, r.Delete(t.Context(), unreadable.Backup))
			_, err = r.Prune(t.Context(), keepLast(1))
			check(t, err)
			wantLatest(t, r, good)
			wantRestored(t, r, v, good)
		})
	}
}

// A backend failure while reading the latest manifest must not make Find return an older backup.
func TestFindFailsWithBackend(t *testing.T) {
	t.Parallel()
	at, v := new(placetest.Memory), newVolume("db", 1)
	r := open(t, at, nil)
	rewrite(t, r, v)
	object := r.object(backups, rewrite(t, r, v))
	for _, failure := range []error{errors.New("connection reset"), place.ErrDenied} {
		at.On = func(operation, name string, _ func()) error {
			if operation == "get" && name == object {
				return failure
			}
			return nil
		}
		if found, err := r.Find(t.Context(), "/db"); !errors.Is(err, failure) {
			t.Errorf("Find = %v, %v; want %v", found, err, failure)
		}
	}
}

func TestFutureDatedBackup(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		r, v := open(t, new(placetest.Memory), nil), newVolume("db", 1)
		log := captureLog(r)
		backUp := func(skew time.Duration) Backup {
			time.Sleep(time.Minute)
			v.write(0, 8)
			b := v.snapshot()
			b.Time = time.Now().Add(skew)
			b, err := r.Create(t.Context(), b, v.source(b), new(Work))
			check(t, err)
			return b
		}
		first, future := backUp(0), backUp(72*time.Hour)
		if found, err := r.Find(t.Context(), "/db"); err == nil || !strings.Contains(err.Error(), "dated in the future") {
			t.Errorf("Find with the misdated backup uploaded last = %v, %v; want an error", found, err)
		}
		latest := backUp(0)
		for _, wait := range []time.Duration{0, 73 * time.Hour} { // before and after the wrong date
			time.Sleep(wait)
			log.Reset()
			wantLatest(t, r, latest)
			if !strings.Contains(log.String(), "dated in the future") {
				t.Errorf("after %v: no warning in %q", wait, log)
			}
			if done, err := r.Prune(t.Context(), keepLast(1)); err != nil || done.Kept != 2 || wait == 0 && !slices.Equal(done.Deleted, []string{first.String()}) {
				t.Errorf("after %v: Prune = %+v, %v; want only %v deleted", wait, done, err, first)
			}
			wantRestored(t, r, v, latest)
			wantRestored(t, r, v, future)
		}
	})
}

// openDir opens a repository in a directory, with the retries that the command line uses.
func openDir(t testing.TB, dir string, key *Key) *Repository {
	t.Helper()
	backend, err := place.Open(dir, nil)
	check(t, err)
	return open(t, place.Patient(backend, time.Minute, slog.New(slog.DiscardHandler)), key)
}

func TestStrayFiles(t *testing.T) {
	t.Parallel()
	dir, v := t.TempDir(), newVolume("db", 1)
	r := openDir(t, dir, nil)
	renamed := rewrite(t, r, v)
	rewrite(t, r, v)
	object := filepath.Join(dir, r.object(backups, renamed))
	check(t, os.Rename(object, object+".keep"))
	var strays []string
	for _, folder := range []string{backups, path.Join(backups, r.folder(v.id)), unfinished, locks, pins, damages, pieces, "pieces/3f"} {
		check(t, os.MkdirAll(filepath.Join(dir, folder), 0o700))
		for name, size := range map[string]int64{".DS_Store": 6148, "Thumbs.db": 1, ".nfs123": 0, "a-disk-image-with-a-name-as-long-as-a-lock.img": 300 << 20} {
			stray := filepath.Join(dir, folder, name)
			check(t, errors.Join(os.WriteFile(stray, nil, 0o600), os.Truncate(stray, size), os.Chtimes(stray, time.Time{}, time.Unix(1e9, 0))))
			strays = append(strays, stray)
		}
	}
	latest := rewrite(t, r, v)
	if all, err := r.List(t.Context()); err != nil || len(all) != 2 {
		t.Errorf("List = %v, %v; want 2 backups", all, err)
	}
	if found, err := r.Verify(t.Context(), new(Work)); err != nil || found.Damaged > 0 {
		t.Errorf("Verify = %+v, %v", found, err)
	}
	if done, err := r.Prune(t.Context(), keepLast(1)); err != nil || len(done.Deleted) != 1 || done.Freed == 0 {
		t.Errorf("Prune = %+v, %v; want 1 backup deleted", done, err)
	}
	for _, stray := range strays {
		if _, err := os.Stat(stray); err != nil {
			t.Errorf("a stray file was deleted: %v", err)
		}
	}
	wantRestored(t, r, v, latest)
	wantRestored(t, r, v, renamed)

	// A symbolic link in place of a volume's folder is not a stray file: it hides backups.
	folder := filepath.Dir(object)
	check(t, errors.Join(os.Rename(folder, filepath.Join(dir, "moved")), os.Symlink("../moved", folder)))
	if done, err := r.Prune(t.Context(), keepLast(1)); err == nil || done.Freed > 0 {
		t.Errorf("Prune with a linked folder = %+v, %v; want an error", done, err)
	}
}

func TestBadMarker(t *testing.T) {
	t.Parallel()
	for _, text := range []string{"", format1[:9], format1, format2[:len(format2)-1], format2, format2 + "\n", format1 + "abc\n"} {
		at := new(placetest.Memory)
		check(t, at.Put(t.Context(), marker, []byte(text)))
		if _, err := Open(t.Context(), at, nil, 0, slog.Default()); !errors.Is(err, ErrDamaged) {
			t.Errorf("Open with marker %q: got %v, want ErrDamaged", text, err)
		}
	}
}

func TestInitKeepsExistingRepository(t *testing.T) {
	t.Parallel()
	at, v := new(placetest.Memory), newVolume("db", 1)
	r := open(t, at, nil)
	b := rewrite(t, r, v)
	at.On = failFirst(1, marker, place.ErrNotExist)
	if again := open(t, at, nil); again.ID() != r.ID() {
		t.Error("Init replaced the marker after one spurious 404")
	}
	check(t, at.Delete(t.Context(), marker))
	text, err := NewKey()
	check(t, err)
	key, err := ParseKey(text)
	check(t, err)
	if err := Init(t.Context(), at, key); !errors.Is(err, ErrKey) {
		t.Errorf("Init with a key over unencrypted backups: got %v, want ErrKey", err)
	}
	wantRestored(t, open(t, at, nil), v, b)
}

// The repositories in testdata were written by the releases that name them: 0.2.0 in format 1, and the others
// in format 2. Each has two backups of one volume: the first after writing 64 KiB of byte 1 at offset 0
// and 8 KiB of byte 2 at 1 GiB, the second after writing 4 KiB of byte 3 at 8 KiB.
func TestReleasedRepositories(t *testing.T) {
	t.Parallel()
	for release, size := range map[string]uint64{"v0.2.0": 2 * regionSize, "v0.4.0": 2*regionSize + blockSize, "v0.8.0": 2*regionSize + blockSize} {
		t.Run(release, func(t *testing.T) { testReleasedRepositories(t, filepath.Join("testdata", release), size) })
	}
}

// Version 0.8.0 also wrote a ledger, and the settings of the volume when it was deleted.
func TestReleasedLedgerAndDeparture(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	check(t, os.CopyFS(dir, os.DirFS("testdata/v0.8.0/plain")))
	r := openDir(t, dir, nil)
	all, err := r.List(t.Context())
	check(t, err)

	if settings, err := r.Departure(t.Context(), all[0].ID); err != nil || !bytes.Contains(settings, []byte(`"Owner":"ann"`)) {
		t.Errorf("Departure = %q, %v; want the volume's owner", settings, err)
	}

	check(t, os.Remove(filepath.Join(dir, r.object(backups, all[0]))))
	if _, err := r.Prune(t.Context(), keepLast(1)); !errors.Is(err, ErrVanished) {
		t.Errorf("Prune without a recorded manifest: got %v, want ErrVanished", err)
	}
}

func testReleasedRepositories(t *testing.T, testdata string, size uint64) {
	text, err := os.ReadFile(filepath.Join(testdata, "key"))
	check(t, err)
	key, err := ParseKey(string(text))
	check(t, err)
	for name, key := range map[string]*Key{"plain": nil, "encrypted": key} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			dir := t.TempDir()
			check(t, os.CopyFS(dir, os.DirFS(filepath.Join(testdata, name))))
			r := openDir(t, dir, key)
			all, err := r.List(t.Context())
			if err != nil || len(all) != 2 || all[0].Size != size {
				t.Fatalf("List = %v, %v; want 2 backups of %d bytes", all, err, size)
			}
			want := make(map[int][]byte)
			set := func(first, count int, value byte) {
				for i := range count {
					want[first+i] = bytes.Repeat([]byte{value}, blockSize)
				}
			}
			restore := func(b Backup) {
				t.Helper()
				to := &target{size: int64(b.Size), blocks: make(map[int][]byte)}
				if err := r.Restore(t.Context(), b, to, new(Work)); err != nil || !maps.EqualFunc(to.blocks, want, bytes.Equal) {
					t.Errorf("Restore(%v) wrote wrong data or failed: %v", b, err)
				}
			}
			set(0, 16, 1)
			set(regionBlocks, 2, 2)
			restore(all[0])
			if found, err := r.Verify(t.Context(), new(Work)); err != nil || found.Damaged > 0 {
				t.Errorf("Verify = %+v, %v", found, err)
			}
			_, err = r.Prune(t.Context(), keepLast(1))
			check(t, err)
			set(2, 1, 3)
			restore(all[1])
		})
	}
}
