package backup

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/localsnap/localsnap/cmd/internal/backup/place"
	"github.com/localsnap/localsnap/cmd/internal/backup/place/placetest"
)

// misleading is a backend whose listings are wrong, without an error.
type misleading struct {
	place.Backend
	edit func(folder string, found []place.Object) []place.Object
}

func (m misleading) List(ctx context.Context, folder string) ([]place.Object, error) {
	found, err := m.Backend.List(ctx, folder)
	return m.edit(folder, found), err
}

// omitting returns a view of r whose listings omit the objects with some prefixes.
func omitting(r *Repository, prefixes ...string) *Repository {
	view := *r
	view.backend = misleading{r.backend, func(_ string, found []place.Object) []place.Object {
		return slices.DeleteFunc(found, func(o place.Object) bool {
			return slices.ContainsFunc(prefixes, func(prefix string) bool { return strings.HasPrefix(o.Name, prefix) })
		})
	}}
	return &view
}

// stale returns a view of r whose listings of some top-level folders stay as they are now.
func stale(t *testing.T, r *Repository, tops ...string) *Repository {
	frozen := make(map[string][]place.Object)
	for _, top := range tops {
		found, err := r.backend.List(t.Context(), top)
		check(t, err)
		frozen[top] = found
	}

	view := *r
	view.backend = misleading{r.backend, func(folder string, found []place.Object) []place.Object {
		if earlier, ok := frozen[folder]; ok {
			return slices.Clone(earlier)
		}
		return found
	}}
	return &view
}

// takeAway removes the objects with a prefix, and returns a function that puts them back.
func takeAway(t *testing.T, at *placetest.Memory, prefix string) (putBack func()) {
	taken := make(map[string][]byte)
	for name, data := range at.Objects() {
		if strings.HasPrefix(name, prefix) {
			taken[name] = data
			check(t, at.Delete(t.Context(), name))
		}
	}
	return func() {
		for name, data := range taken {
			check(t, at.Put(t.Context(), name, data))
		}
	}
}

// ledgerSize returns the number of objects in a ledger without garbage.
func ledgerSize(volumes, manifests int) int { return 1 + volumes + manifests }

// twoVolumes is a repository with two backups of db and one of log, which share no pieces.
type twoVolumes struct {
	*testing.T
	at          *placetest.Memory
	r           *Repository
	db, log     *volume
	old, latest Backup // of db
}

func newTwoVolumes(t *testing.T) *twoVolumes {
	w := &twoVolumes{T: t, at: new(placetest.Memory), db: spread("db", 1), log: spread("log", 1)}
	w.r = open(t, w.at, nil)
	w.old, w.latest = rewrite(t, w.r, w.db), rewrite(t, w.r, w.db)
	rewrite(t, w.r, w.log)
	return w
}

// wantRefusal checks that a prune through view fails with an error, and deletes no manifest and no piece.
func (w *twoVolumes) wantRefusal(view *Repository, want error) {
	w.Helper()
	stored := func() []string { return append(objectsUnder(w.at, backups), objectsUnder(w.at, pieces)...) }
	before := stored()
	if done, err := view.Prune(w.Context(), keepLast(1)); !errors.Is(err, want) || !slices.Equal(stored(), before) {
		w.Fatalf("Prune = %+v, %v; want %v and no deletion", done, err, want)
	}
}

func (w *twoVolumes) prune(o PruneOptions) Pruned {
	w.Helper()
	done, err := w.r.PruneWith(w.Context(), o)
	check(w.T, err)
	return done
}

func TestPruneRefusesIncompleteListings(t *testing.T) {
	t.Parallel()
	w := newTwoVolumes(t)
	for _, omitted := range []string{"", locks, backups, backups + "/" + w.r.folder("log"), w.r.object(backups, w.old), w.r.object(backups, w.latest)} {
		view := omitting(w.r, omitted, ledger)
		w.wantRefusal(view, errListing)
		if _, err := view.PruneWith(t.Context(), PruneOptions{AcceptVanished: true}); !errors.Is(err, errListing) {
			t.Errorf("accepting the loss of %q, which exists: %v", omitted, err)
		}
	}

	view := stale(t, w.r, backups, ledger)
	rewrite(t, w.r, w.db)
	w.wantRefusal(view, errListing)
}

func TestVanishedManifests(t *testing.T) {
	t.Parallel()
	w := newTwoVolumes(t)
	putBack := takeAway(t, w.at, backups)
	w.wantRefusal(w.r, ErrVanished)
	w.wantRefusal(omitting(w.r, ledger), ErrVanished)
	putBack()
	check(t, w.r.CheckManifests(t.Context()))

	lost := w.r.object(backups, w.old)
	takeAway(t, w.at, lost)
	rewrite(t, w.r, w.db) // a backup does not forget the loss, and neither does a dry run
	w.prune(PruneOptions{AcceptVanished: true, DryRun: true})
	if err := w.r.CheckManifests(t.Context()); !errors.Is(err, ErrVanished) || !strings.Contains(err.Error(), lost) {
		t.Errorf("CheckManifests: %v", err)
	}

	if done := w.prune(PruneOptions{AcceptVanished: true}); done.Freed == 0 || !slices.Equal(done.Vanished, []string{lost}) {
		t.Errorf("Prune = %+v", done)
	}
	if done := w.prune(PruneOptions{}); done.Kept != 3 || wantIntact(t, w.r, w.db, w.log) != 3 {
		t.Errorf("the next Prune = %+v", done)
	}
}

// A damaged ledger stops prunes until the operator accepts that. Backups continue, and do not hide the damage.
func TestDamagedLedger(t *testing.T) {
	t.Parallel()
	for name, harm := range map[string]func(w *twoVolumes){
		"corrupt index": func(w *twoVolumes) { corrupt(w.T, w.at, ledgerIndex) },
		"foreign index": func(w *twoVolumes) { check(w.T, w.r.put(w.Context(), ledgerIndex, []byte(`["../x"]`))) },
		"foreign page":  func(w *twoVolumes) { check(w.T, w.r.put(w.Context(), pageObject(w.r.folder("db")), []byte("{}"))) },
		"missing page":  func(w *twoVolumes) { takeAway(w.T, w.at, ledger+"/"+w.r.folder("db")) },
	} {
		t.Run(name, func(t *testing.T) {
			w := newTwoVolumes(t)
			harm(w)
			rewrite(t, open(t, w.at, nil), w.db)
			w.wantRefusal(w.r, ErrVanished)

			w.prune(PruneOptions{AcceptVanished: true})
			check(t, w.r.CheckManifests(t.Context()))
			takeAway(t, w.at, w.r.object(backups, w.old))
			w.wantRefusal(omitting(w.r, ledger), ErrVanished)
		})
	}
}

// The first backup or prune in a repository of an older version records all manifests, but not an empty listing.
func TestRepositoryWithoutLedger(t *testing.T) {
	t.Parallel()
	for name, first := range map[string]func(w *twoVolumes){
		"backup": func(w *twoVolumes) { rewrite(w.T, w.r, w.log) },
		"prune":  func(w *twoVolumes) { w.prune(PruneOptions{}) },
	} {
		t.Run(name, func(t *testing.T) {
			w := newTwoVolumes(t)
			takeAway(t, w.at, ledger)
			_, err := omitting(w.r, backups, pieces).Prune(t.Context(), keepLast(1))
			check(t, err)
			rewrite(t, omitting(w.r, backups), w.log)
			w.wantRefusal(omitting(w.r, backups, ledger), ErrVanished)
			w.wantRefusal(omitting(w.r, backups), errListing) // the receipt of the last backup is listed

			first(w)
			takeAway(t, w.at, w.r.object(backups, w.old))
			w.wantRefusal(omitting(w.r, ledger), ErrVanished)
		})
	}
}

// A backup enters the manifests that an older version has added, unless they exist only in a stale listing.
func TestBackupEntersUnrecordedManifests(t *testing.T) {
	t.Parallel()
	w := newTwoVolumes(t)
	putBack := takeAway(t, w.at, ledger)
	unrecorded, gone := rewrite(t, w.r, w.db), rewrite(t, w.r, w.db)
	takeAway(t, w.at, ledger)
	putBack()
	view := stale(t, w.r, backups+"/"+w.r.folder("db"))
	check(t, w.r.Delete(t.Context(), gone))

	synctest.Test(t, func(t *testing.T) { rewrite(t, view, w.db) }) // which waits for the listed manifest to appear
	check(t, w.r.CheckManifests(t.Context()))
	takeAway(t, w.at, w.r.object(backups, unrecorded))
	w.wantRefusal(omitting(w.r, ledger), ErrVanished)
}

// Several processes make the first backups of their volumes at once, while a prune waits for them.
func TestConcurrentBackupsAreAllRecorded(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		const processes = 6
		at := new(placetest.Memory)
		r := open(t, at, nil)
		at.On = func(operation, name string, _ func()) error {
			if operation == "put" && name == ledgerIndex {
				time.Sleep(time.Second)
			}
			return nil
		}
		var running sync.WaitGroup
		for i := range processes {
			running.Go(func() { rewrite(t, open(t, at, nil), newVolume(fmt.Sprint(i), 1)) })
		}
		synctest.Wait()
		l, err := r.lock(t.Context(), pruning)
		check(t, err)
		l.release(t.Context())
		running.Wait()

		takeAway(t, at, backups)
		if done, err := omitting(r, ledger).Prune(t.Context(), nil); len(done.Vanished) != processes {
			t.Errorf("Prune = %+v, %v; want %d vanished", done, err, processes)
		}
	})
}

// The first backup of a repository, its deletion and a prune are killed at each write. That never looks like
// a loss, and the next prune frees the pieces.
func TestKilledFirstBackup(t *testing.T) {
	t.Parallel()
	for point, killed := 0, true; killed; point++ {
		synctest.Test(t, func(t *testing.T) {
			at, v := new(placetest.Memory), spread("db", 1)
			r, b := open(t, at, nil), v.snapshot()
			var mu sync.Mutex
			writes := 0
			at.On = func(operation, name string, _ func()) error {
				mu.Lock()
				defer mu.Unlock()
				if readOnly(operation, name, nil) != nil {
					writes++
				}
				if killed = writes > point; killed {
					return errors.New("killed")
				}
				return nil
			}
			_, _ = r.Create(t.Context(), b, v.source(b), new(Work))
			_ = r.Delete(t.Context(), b)
			_, _ = r.Prune(t.Context(), nil)
			at.On = nil

			time.Sleep(abandoned + time.Second)
			_, err := r.Prune(t.Context(), nil)
			left := wantIntact(t, r, v)
			if err != nil || len(objectsUnder(at, pieces)) != 2*left || len(objectsUnder(at, ledger)) > ledgerSize(left, left) {
				t.Fatalf("killed at write %d: %v; %v and %v remain", point, err, objectsUnder(at, pieces), objectsUnder(at, ledger))
			}
		})
	}
}

func TestDeleteRacesWithPrune(t *testing.T) {
	t.Parallel()
	w := newTwoVolumes(t)
	user := *w.r
	user.backend = hooked{w.at, func(name string) {
		if strings.HasPrefix(name, backups) {
			w.prune(PruneOptions{})
		}
	}}
	check(t, user.Delete(t.Context(), w.old))
	check(t, w.r.CheckManifests(t.Context()))
}

func TestVanishedManifestInFullRepository(t *testing.T) {
	t.Parallel()
	o := newOverQuota(t)
	takeAway(t, o.Memory, objectsUnder(o.Memory, backups)[0])
	if _, err := o.prune(t, 0, proceed); !errors.Is(err, ErrVanished) || len(objectsUnder(o.Memory, pieces)) != 4 {
		t.Fatalf("Prune: %v", err)
	}

	full := *o.unlimited
	full.backend = o.quota
	_, err := full.PruneWith(t.Context(), PruneOptions{AcceptVanished: true})
	check(t, err)
	wantRestored(t, o.unlimited, o.db, o.kept)
}

// A listing with outdated times does not expire a lock or a pin that has been renewed.
func TestStaleListingExpiresNothing(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		w := newTwoVolumes(t)
		view := *w.r
		view.backend = misleading{w.at, func(_ string, found []place.Object) []place.Object {
			for i := range found {
				found[i].Time = found[i].Time.Add(-2 * standingLifetime)
			}
			return found
		}}
		check(t, w.r.Retain(t.Context(), w.old, "standby"))
		l, err := w.r.lock(t.Context(), backingUp(w.r.folder("db")))
		check(t, err)
		if _, err := view.Prune(t.Context(), keepLast(1)); err == nil {
			t.Error("a prune ran beside a backup")
		}

		l.release(t.Context())
		if done, err := view.Prune(t.Context(), keepLast(1)); err != nil || len(done.Pinned) != 1 {
			t.Errorf("Prune = %+v, %v; want 1 pinned", done, err)
		}
		w.wantRefusal(omitting(w.r, w.r.object(backups, w.old), ledger), errListing)
	})
}

// The backups and the departure of a deleted volume go together, and no incomplete listing hastens that.
func TestExpiryWithIncompleteListings(t *testing.T) {
	t.Parallel()
	w := newTwoVolumes(t)
	check(t, w.r.PutDeparture(t.Context(), "db", []byte("settings")))
	check(t, w.r.put(t.Context(), departures+"/notes.txt", nil))
	expire := func(view *Repository, want int) {
		t.Helper()
		_, _ = view.PruneWith(t.Context(), PruneOptions{ExpireDeleted: new(time.Duration(0))})
		settings, err := w.r.Departure(t.Context(), "db")
		if left := wantIntact(t, w.r, w.db, w.log) - 1; err != nil || left != want || (settings != nil) != (want > 0) {
			t.Fatalf("%d backups and the settings %q remain (%v), want %d", left, settings, err, want)
		}
	}

	withoutLatest := omitting(w.r, w.r.object(backups, w.latest))
	check(t, withoutLatest.RecordDeletions(t.Context(), "cluster", []string{"db"}))
	expire(withoutLatest, 2) // the omitted backup voids the record
	check(t, w.r.RecordDeletions(t.Context(), "cluster", []string{"db"}))
	expire(omitting(w.r, deleted), 2)
	expire(omitting(w.r, backups), 2)
	expire(w.r, 0)
	if left := objectsUnder(w.at, departures); len(left) != 1 {
		t.Errorf("%v remain, want the stray file", left)
	}
}

// The ledger's requests depend on neither the size of a volume nor the number of its backups.
func TestLedgerRequests(t *testing.T) {
	t.Parallel()
	for _, gib := range []int{1, scaled(1024, 2)} {
		at, v := new(placetest.Memory), spread("db", gib)
		r := open(t, at, nil)
		create(t, r, v)
		var mu sync.Mutex
		var added []string
		total := 0
		at.On = func(operation, name string, _ func()) error {
			mu.Lock()
			defer mu.Unlock()
			total++
			if strings.HasPrefix(name, ledger) || name == departures {
				added = append(added, operation)
			}
			return nil
		}

		rewrite(t, open(t, at, nil), v)
		_, err := r.Prune(t.Context(), keepLast(1))
		check(t, err)
		t.Logf("%d GiB: %d of %d requests: %v", gib, len(added), total, added)
		if len(added) > 12 {
			t.Errorf("%d GiB: the ledger takes the requests %v", gib, added)
		}
	}
}

func TestOversizedSettingsLeaveTheManifestReadable(t *testing.T) {
	t.Parallel()
	text, err := formatManifest(Backup{Settings: make([]byte, maxHeader)})
	check(t, err)
	_, err = parseManifest(text)
	check(t, err)
}

// The first prune in a repository of an older version frees pieces, even if the new ledger does not fit.
func TestFirstPruneCannotWriteLedger(t *testing.T) {
	t.Parallel()
	for failure, want := range map[error]error{place.ErrFull: nil, place.ErrDenied: place.ErrDenied} {
		w := newTwoVolumes(t)
		takeAway(t, w.at, ledger)
		w.at.On = func(operation, name string, _ func()) error {
			if operation == "put" && strings.HasPrefix(name, ledger) {
				return failure
			}
			return nil
		}
		if done, err := w.r.Prune(t.Context(), keepLast(1)); !errors.Is(err, want) || done.Freed == 0 {
			t.Errorf("with %v: Prune = %+v, %v", failure, done, err)
		}
	}
}

// The first backups of expected volumes neither write the index, nor read it more than once.
func TestExpectedVolumesShareOneIndexUpdate(t *testing.T) {
	t.Parallel()
	w := newTwoVolumes(t)
	var volumes []*volume
	ids := []string{w.latest.ID, "never backed up"}
	for i := range 10 {
		volumes = append(volumes, spread(fmt.Sprint("new", i), 1))
		ids = append(ids, volumes[i].snapshot().ID)
	}

	var requests atomic.Int32
	w.at.On = func(_, name string, _ func()) error {
		if name == ledgerIndex {
			requests.Add(1)
		}
		return nil
	}
	check(t, w.r.Expect(t.Context(), ids))
	for _, v := range volumes {
		create(t, w.r, v)
	}
	if n := requests.Load(); n > 4 {
		t.Errorf("%d requests for the index", n)
	}

	w.wantRefusal(omitting(w.r, backups+"/"+w.r.folder(ids[5]), ledger), errListing)
	w.prune(PruneOptions{})
	if got, want := len(objectsUnder(w.at, ledger)), ledgerSize(12, 13); got != want {
		t.Errorf("the ledger has %d objects after a prune, want %d", got, want)
	}
}

// An index stays readable up to its limit, and a larger one does not replace it.
func TestLimitOfTheIndex(t *testing.T) {
	t.Parallel()
	const entry = folderLength + len(`"",`)
	r := open(t, new(placetest.Memory), nil)
	folders := make([]string, maxRecord/entry+1)
	for i := range folders {
		folders[i] = r.folder(fmt.Sprint(i))
	}
	check(t, writeLedgerObject(t.Context(), r, ledgerIndex, folders))

	if writeLedgerObject(t.Context(), r, ledgerIndex, slices.Repeat(folders[:1], maxContent/entry+1)) == nil {
		t.Error("an index beyond the limit was written")
	}
	if got, err := r.readIndex(t.Context()); len(got) != len(folders) {
		t.Errorf("the index has %d of %d folders: %v", len(got), len(folders), err)
	}
}
