package backup

import (
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/localsnap/localsnap/cmd/internal/backup/place"
	"github.com/localsnap/localsnap/cmd/internal/backup/place/placetest"
	"github.com/localsnap/localsnap/integration/testkit/testseed"
)

// manyVolumes fills a repository with four rounds of backups. In each round, a few volumes form new groups
// of three, and some backups of those are missing.
func manyVolumes(t *testing.T, r *Repository, n int) {
	t.Helper()
	random := testseed.Rand(t, 0)
	var volumes []*volume
	for i := range n {
		volumes = append(volumes, newVolume(fmt.Sprint("v", i), 1))
	}
	for range 4 {
		order := random.Perm(n)
		members := make(map[*volume][]string)
		for group := range slices.Chunk(order[:n/30*3], 3) {
			for _, i := range group {
				members[volumes[i]] = []string{volumes[group[0]].id, volumes[group[1]].id, volumes[group[2]].id}
			}
		}
		for _, v := range volumes {
			b := v.snapshot()
			if members[v] != nil {
				b.Group, b.Members = "group", members[v]
			}
			if b.Group == "" || random.IntN(6) > 0 {
				_, err := r.Create(t.Context(), b, v.source(b), new(Work))
				check(t, err)
			}
		}
	}
}

// A prune in batches deletes what the policy selects from all manifests at once. No batch holds many of them.
func TestBatches(t *testing.T) {
	t.Parallel()
	r := open(t, new(placetest.Memory), nil)
	manyVolumes(t, r, 300)
	all, err := r.readManifests(t.Context(), backups)
	check(t, err)

	var sizes []int
	check(t, r.eachBatch(t.Context(), func(batch *manifests) { sizes = append(sizes, len(batch.entries())) }))
	if largest := slices.Max(sizes); largest > len(all.entries())/3 {
		t.Errorf("a batch has %d of %d manifests", largest, len(all.entries()))
	}

	whole := &policy{claims: new(claims), PruneOptions: PruneOptions{Keep: keepLast(1)}, manifests: all}
	retained := whole.selectRetained(func(Backup) bool { return true })
	var want []string
	for _, e := range all.entries() {
		if !retained[e] {
			want = append(want, e.String())
		}
	}
	done, err := r.Prune(t.Context(), keepLast(1))
	if err != nil || !slices.Equal(done.Deleted, want) || done.Kept != len(retained)-len(want) || done.Kept <= 300 {
		t.Errorf("deleted %d and kept %d backups (%v), want %d and %d", len(done.Deleted), done.Kept, err, len(want), len(retained)-len(want))
	}
}

// An unreadable manifest in the last batch keeps a prune from deleting anything in the others.
func TestUnreadableManifestInLastBatch(t *testing.T) {
	t.Parallel()
	at := new(placetest.Memory)
	r := open(t, at, nil)
	manyVolumes(t, r, 60)
	before := objectsUnder(at, backups)
	check(t, at.Put(t.Context(), slices.Max(before), []byte("rotten")))
	_, err := r.Prune(t.Context(), keepLast(1))
	if _, unreadable := errors.AsType[*ManifestError](err); !unreadable || len(objectsUnder(at, backups)) != len(before) {
		t.Errorf("prune left %d of %d backups: %v", len(objectsUnder(at, backups)), len(before), err)
	}
}

// A listing that is retried half way reports manifests twice. The policy must not count them twice.
func TestListingDropsRepeats(t *testing.T) {
	t.Parallel()
	l := listing{folders: make(map[string][]listedManifest), others: make(map[string]place.Object)}
	folder, uploaded := strings.Repeat("a", folderLength), time.UnixMicro(1e15)
	exact := place.Object{Name: backups + "/" + folder + "/1999-12-20t03-01-00.000001z", Time: uploaded}
	odd := place.Object{Name: strings.Replace(exact.Name, ".", ",", 1)}
	for _, o := range []place.Object{exact, odd, exact, odd} {
		l.add(o)
	}
	if got := l.take(folder); !slices.Equal(got, []place.Object{exact}) || len(l.take(folder)) > 0 {
		t.Errorf("the folder has %v, want %v once", got, exact)
	}
	if got := slices.Collect(maps.Values(l.others)); !slices.Equal(got, []place.Object{odd}) {
		t.Errorf("the other files are %v, want %v", got, odd)
	}
}

// Prune reads each manifest once, and deletes nothing if the listing fails.
func TestPruneRetriesListing(t *testing.T) {
	t.Parallel()
	at := new(placetest.Memory)
	r := open(t, at, nil)
	manyVolumes(t, r, 30)
	total := len(objectsUnder(at, backups))
	var listings, reads atomic.Int64
	at.On = func(operation, name string, _ func()) error {
		if operation == "get" && strings.HasPrefix(name, backups+"/") {
			reads.Add(1)
		}
		if name == backups && listings.Add(1) <= 2 {
			return errors.New("connection reset")
		}
		return nil
	}
	if done, err := r.Prune(t.Context(), keepLast(1)); err == nil || len(done.Deleted) > 0 {
		t.Fatalf("prune without a listing: %+v, %v", done, err)
	}
	r.backend = place.Patient(at, time.Minute, slog.New(slog.DiscardHandler))
	done, err := r.Prune(t.Context(), keepLast(1))
	if err != nil || done.Kept+len(done.Deleted) != total || reads.Load() != int64(total) {
		t.Errorf("prune saw %d and read %d of %d manifests: %v", done.Kept+len(done.Deleted), reads.Load(), total, err)
	}
}
