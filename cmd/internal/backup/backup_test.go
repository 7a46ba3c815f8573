package backup

import (
	"bytes"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"pgregory.net/rapid"

	"github.com/localsnap/localsnap/cmd/internal/backup/place/placetest"
	"github.com/localsnap/localsnap/integration/testkit/testseed"
	"github.com/localsnap/localsnap/integration/testkit/tier"
)

// After any sequence of writes, backups, deletions and prunes, every remaining backup restores
// correctly and the repository holds no unreferenced object. Some prunes get empty, partial or stale listings.
func TestHistories(t *testing.T) {
	t.Parallel()
	testseed.Check(t, func(rt *rapid.T) {
		at := new(placetest.Memory)
		r := open(t, at, nil)
		volumes := []*volume{newVolume("db", 2), newVolume("log", 1)}
		made := make(map[*volume][]Backup)
		number := func(name string, most int) int { return rapid.IntRange(0, most).Draw(rt, name) }
		made[volumes[1]] = []Backup{rewrite(t, r, volumes[1])}
		listed := []string{backups, ledger, pieces, unfinished, locks, damages}
		outdated := stale(t, r, backups, ledger)
		for range number("steps", scaled(25, 8)) {
			v := volumes[number("volume", len(volumes)-1)]
			begin := []int{0, regionBlocks - 1500, 5000}[number("region", 2)] + number("at", 3000)
			end := min(begin+number("length", 1300), int(v.size/blockSize))
			begin = min(begin, end)
			switch number("step", 12) {
			case 0, 1:
				v.write(begin, end-begin)
			case 2:
				for at := begin; at < end; at += 1 + number("gap", 40) {
					v.write(at, 1)
				}
			case 3:
				for at := begin; at < end; at++ {
					delete(v.now, at)
				}
			case 4:
				for at := begin; at < end; at++ {
					v.now[at] = 0
				}
			case 5, 6:
				made[v] = append(made[v], create(t, r, v))
			case 7:
				if n := len(made[v]); n > 0 {
					i := number("backup", n-1)
					if err := r.Delete(t.Context(), made[v][i]); err != nil {
						rt.Fatal(err)
					}
					made[v] = slices.Delete(made[v], i, i+1)
				}
			case 8:
				every := 1 + number("every", 3)
				keep := func(times []time.Time) []bool {
					kept := make([]bool, len(times))
					for i := range kept {
						kept[i] = i%every == 0
					}
					return kept
				}
				if done, err := r.Prune(t.Context(), keep); err != nil || len(done.Touched) > 0 {
					rt.Fatalf("prune: %+v, %v", done, err)
				}
				for v, all := range made {
					var left []Backup
					for i, b := range all {
						if (len(all)-1-i)%every == 0 {
							left = append(left, b)
						}
					}
					made[v] = left
				}
			case 9:
				volumes = append(volumes, v.clone(fmt.Sprint("clone-", len(volumes))))
			case 10:
				outdated = stale(t, r, backups, ledger)
			case 11:
				pruneMisled(t, outdated)
			case 12:
				prefixes := slices.Concat(listed, objectsUnder(at, backups), objectsUnder(at, ledger))
				pruneMisled(t, omitting(r, rapid.SliceOfN(rapid.SampledFrom(prefixes), 1, 4).Draw(rt, "omitted")...))
			}
		}
		total, folders := 0, 0
		for v, all := range made {
			for _, b := range all {
				wantRestored(t, r, v, b)
			}
			total += len(all)
			folders += min(len(all), 1)
		}
		all := func(times []time.Time) []bool { return slices.Repeat([]bool{true}, len(times)) }
		if done, err := r.Prune(t.Context(), all); err != nil || done.Kept != total || len(done.Deleted) > 0 {
			rt.Fatalf("prune: %+v, %v; want %d kept", done, err, total)
		}
		if found, err := r.Verify(t.Context(), new(Work)); err != nil || found.Damaged > 0 || found.Backups != total {
			rt.Fatalf("verify: %+v, %v; want %d", found, err, total)
		} else if objects := at.Objects(); len(objects) != 2+total+ledgerSize(folders, total)+found.Pieces {
			rt.Fatalf("there are %d objects for %d backups and %d pieces", len(objects), total, found.Pieces)
		}
	})
}

// pruneMisled frees unreferenced pieces through a view with wrong listings. It may refuse, but only for that reason.
func pruneMisled(t *testing.T, view *Repository) {
	if _, err := view.Prune(t.Context(), nil); err != nil && !errors.Is(err, errListing) {
		t.Errorf("prune with wrong listings: %v", err)
	}
}

// Changing 1% of a volume each day, scattered or contiguous, costs about 1% in reads and uploads.
func TestOnlyChangesAreReadAndSent(t *testing.T) {
	t.Parallel()
	const blocks = 8 * pieceBlocks
	for name, write := range map[string]func(v *volume, random *rand.Rand){
		"here and there": func(v *volume, random *rand.Rand) {
			for range blocks / 100 {
				v.write(random.IntN(blocks), 1)
			}
		},
		"in one place": func(v *volume, random *rand.Rand) { v.write(random.IntN(blocks*99/100), blocks/100) },
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			r, v, random := open(t, new(placetest.Memory), nil), newVolume("db", 1), testseed.Rand(t, 0)
			v.write(0, blocks)
			first := create(t, r, v)
			if read := v.read.Load(); read != blocks*blockSize {
				t.Fatalf("the first backup reads %d bytes", read)
			}
			var most, read, sent float64
			days := scaled(40, 3)
			for range days {
				v.read.Store(0)
				write(v, random)
				b := create(t, r, v)
				share := float64(v.read.Load()) / (blocks * blockSize)
				most, read, sent = max(most, share), read+share, sent+float64(b.Sent)/float64(first.Sent)
				if sent == 0 {
					t.Fatal("nothing is sent")
				}
			}
			t.Logf("read: %.2f %% a day, at most %.2f %%; sent: %.2f %%", 100*read/float64(days), 100*most, 100*sent/float64(days))
			if read/float64(days) > 0.02 || sent/float64(days) > 0.025 {
				t.Errorf("a day reads %.2f %% and sends %.2f %%", 100*read/float64(days), 100*sent/float64(days))
			}
			wantRestored(t, r, v, create(t, r, v))
		})
	}
}

func TestDeduplication(t *testing.T) {
	t.Parallel()
	r, v, clone := open(t, new(placetest.Memory), nil), newVolume("db", 1), newVolume("clone", 1)
	v.write(0, scaled(10, 2)*pieceBlocks)
	clone.now = v.now
	first, second := create(t, r, v), create(t, r, clone)
	if second.Sent > first.Sent/1000 {
		t.Errorf("the copy takes %d bytes, beside %d", second.Sent, first.Sent)
	}
	again, err := r.Create(t.Context(), second, clone.source(second), new(Work))
	if err != nil || !again.Time.Equal(second.Time) || again.Sent != second.Sent {
		t.Errorf("the same snapshot again: %+v, %v", again, err)
	}
}

// Backups that share their pieces take no more memory than one of them.
func TestPieceSetStaysCompact(t *testing.T) {
	t.Parallel()
	pieces := make([]stored, 1000)
	for i := range pieces {
		pieces[i].name = fmt.Sprintf("%016x%048x", i, 0)
	}
	n := new(pieceSet)
	for range 365 {
		n.add(pieces)
	}
	n.compact()
	if len(n.keys) != len(pieces) || cap(n.keys) > 10*len(pieces) {
		t.Errorf("%d pieces are %d, in the memory of %d", len(pieces), len(n.keys), cap(n.keys))
	}
}

// A clone's first backup reads only the blocks that differ from its origin's latest backup.
func TestCloneIsIncrementalToItsOrigin(t *testing.T) {
	t.Parallel()
	r, v := open(t, new(placetest.Memory), nil), newVolume("db", 2)
	v.write(0, scaled(10, 2)*pieceBlocks)
	v.write(regionBlocks, 100)
	create(t, r, v)
	clone := v.clone("clone").clone("of-the-clone")
	clone.write(5, 3)
	v.write(9000, 5)
	late := create(t, r, v)
	made := create(t, r, clone)
	if read := clone.read.Load(); read > 2*8*blockSize {
		t.Errorf("%d bytes are read of a clone that differs in 8 blocks", read)
	}
	if err := r.Delete(t.Context(), late); err != nil {
		t.Fatal(err)
	}
	if _, err := r.Prune(t.Context(), func(times []time.Time) []bool { return make([]bool, len(times)) }); err != nil {
		t.Fatal(err)
	}
	wantRestored(t, r, clone, made)
}

// The base snapshot can be deleted during a backup, as when a clone's origin is backed up again. The
// backup then restarts from a new base.
func TestBaseDeletedDuringBackup(t *testing.T) {
	t.Parallel()
	r, v := open(t, new(placetest.Memory), nil), newVolume("db", 20)
	v.write(0, pieceBlocks)
	first := create(t, r, v)
	clone := v.clone("clone")
	for region := range regionsAtOnce + 1 { // one of these is read before the second call to Changed
		clone.write(region*regionBlocks, 5)
	}
	clone.write(regionsPerQuery*regionBlocks, 5)
	clone.onAll = sync.OnceFunc(func() {
		create(t, r, v)
		v.mu.Lock()
		defer v.mu.Unlock()
		delete(v.past, first.Snapshot)
	})
	wantRestored(t, r, clone, create(t, r, clone))
}

// A clone does not inherit damage from its origin's backup.
func TestClonesAvoidDamage(t *testing.T) {
	t.Parallel()
	at := new(placetest.Memory)
	r, v := open(t, at, nil), newVolume("db", 1)
	v.write(0, 2*pieceBlocks)
	create(t, r, v)
	for name := range at.Objects() {
		if strings.HasPrefix(name, pieces) {
			if err := at.Put(t.Context(), name, []byte("rot")); err != nil {
				t.Fatal(err)
			}
			break
		}
	}
	if found, err := r.Verify(t.Context(), new(Work)); err != nil || found.Damaged != 1 {
		t.Fatalf("verify: %+v, %v", found, err)
	}
	clone := v.clone("clone")
	wantRestored(t, r, clone, create(t, r, clone))
}

// An encrypted repository works like a plain one, and reveals neither content nor names.
func TestKeys(t *testing.T) {
	t.Parallel()
	newKey := func() *Key {
		text, err := NewKey()
		if err != nil {
			t.Fatal(err)
		}
		key, err := ParseKey(text)
		if err != nil {
			t.Fatal(err)
		}
		return key
	}
	key, at, v := newKey(), new(placetest.Memory), newVolume("secret", 1)
	r := open(t, at, key)
	v.write(0, 100)
	create(t, r, v)
	v.write(5, 1)
	wantRestored(t, r, v, create(t, r, v))
	if found, err := r.Verify(t.Context(), new(Work)); err != nil || found.Damaged > 0 || found.Backups != 2 {
		t.Errorf("verify: %+v, %v", found, err)
	}
	plain := open(t, new(placetest.Memory), nil)
	create(t, plain, v)
	names := plain.backend.(*placetest.Memory).Objects()
	for name, data := range at.Objects() {
		if _, ok := names[name]; ok && name != marker && name != checked && name != ledgerIndex {
			t.Errorf("%s has the same name as in a plain repository", name)
		}
		if bytes.Contains(data, []byte("secret")) || strings.Contains(name, "secret") || name != marker && !bytes.HasPrefix(data, []byte("age-encryption.org/")) {
			t.Errorf("%s is not encrypted", name)
		}
	}
	for _, test := range []struct {
		r   *Repository
		key *Key
	}{{r, nil}, {r, newKey()}, {plain, key}} {
		if _, err := Open(t.Context(), test.r.backend, test.key, 0, slog.Default()); !errors.Is(err, ErrKey) {
			t.Errorf("another key: %v", err)
		}
	}
	text, err := NewKey()
	if err != nil {
		t.Fatal(err)
	}
	if _, err := ParseKey("\r" + strings.ReplaceAll(text, "\n", " \r")); err != nil {
		t.Errorf("a key with other ends of lines: %v", err)
	}
	if _, err := ParseKey("hunter2"); err == nil {
		t.Error("ParseKey accepted a password")
	}
}

func TestDecompressionIsBounded(t *testing.T) {
	t.Parallel()
	if tier.Short() {
		t.Skip("compresses 100 MiB in one goroutine")
	}
	r := open(t, new(placetest.Memory), nil)
	if err := r.put(t.Context(), "bomb", make([]byte, 100<<20)); err != nil { // compresses to a few KB
		t.Fatal(err)
	}
	if content, err := r.get(t.Context(), "bomb"); !errors.Is(err, ErrDamaged) {
		t.Errorf("%d bytes are read, %v", len(content), err)
	}
}

func TestNoRepository(t *testing.T) {
	t.Parallel()
	if _, err := Open(t.Context(), new(placetest.Memory), nil, 0, slog.Default()); !errors.Is(err, ErrNone) {
		t.Errorf("error %v", err)
	}
}

func FuzzLists(f *testing.F) {
	name := strings.Repeat("3f", 32)
	f.Add("0 5 0 " + name + " 7\n9 1 6\n")
	f.Add("{}\n0 " + name + " 7\n")
	f.Fuzz(func(t *testing.T, text string) {
		if pieces, err := parseList(0, []byte(text)); err == nil {
			again, err := parseList(0, formatList(0, pieces))
			if err != nil || blocksIn(again) != blocksIn(pieces) {
				t.Errorf("%q is %v, and then %v, %v", text, pieces, again, err)
			}
			plan(pieces, []span{{0, 3}}, func(string) bool { return false })
		}
		if b, err := parseManifest([]byte(text)); err == nil {
			if again, err := formatManifest(b); err != nil {
				t.Errorf("%q, %v", again, err)
			}
		}
	})
}
