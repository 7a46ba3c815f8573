package backup

import (
	"path"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/localsnap/localsnap/cmd/internal/backup/place"
	"github.com/localsnap/localsnap/cmd/internal/backup/place/placetest"
)

// requests counts the requests to a backend.
type requests struct{ all, shardListings int }

// countRequests returns the requests that do sends to a backend.
func countRequests(at *placetest.Memory, do func()) (n requests) {
	var mu sync.Mutex
	at.On = func(operation, name string, _ func()) error {
		mu.Lock()
		defer mu.Unlock()
		n.all++
		if operation == "list" && strings.HasPrefix(name, pieces) {
			n.shardListings++
		}
		return nil
	}
	do()
	at.On = nil
	return n
}

// spread returns a volume with data in each GiB.
func spread(id string, gib int) *volume {
	v := newVolume(id, int64(gib))
	v.last = len(id) << 20
	for region := range gib {
		v.write(region*regionBlocks, 4)
	}
	return v
}

// The requests for a 4 KiB change depend on neither the size of the volume nor that of the repository,
// even if an old backup has damage that cannot be repaired.
func TestRequestsFollowTheChange(t *testing.T) {
	t.Parallel()
	at := new(placetest.Memory)
	r, small, large, harmed := open(t, at, nil), spread("db", 1), spread("large", 12), spread("harmed", 1)
	change := func(v *volume) requests {
		v.write(1, 1)
		return countRequests(at, func() { create(t, r, v) })
	}
	create(t, r, small)
	want := change(small)
	t.Logf("requests for a 4 KiB change: %d", want.all)
	if want.all > 25 || want.shardListings > 0 {
		t.Errorf("a 4 KiB change takes %+v", want)
	}
	create(t, r, large)
	if got := change(large); got != want {
		t.Errorf("a larger volume takes %+v, want %+v", got, want)
	}
	corrupt(t, at, pieceOf(t, r, rewrite(t, r, harmed), 0))
	rewrite(t, r, harmed)
	_, err := r.Verify(t.Context(), new(Work))
	check(t, err)
	if got := change(large); got.shardListings > 0 {
		t.Errorf("a new damage record causes %+v", got)
	}
	if got := change(large); got != want {
		t.Errorf("with an old damage record, a change takes %+v, want %+v", got, want)
	}
	wantRestored(t, r, large, create(t, r, large))
}

// A lost piece is found by Prune, or else by the first backup of any volume seven days after the last
// check. The next backup of its volume repairs it without a listing.
func TestLostPieceIsFound(t *testing.T) {
	t.Parallel()
	for _, by := range []string{"prune", "seven days", "corrupt time", "future time", "unrecorded damage"}[:scaled(5, 2)] {
		t.Run(by, func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				at := new(placetest.Memory)
				r, v, other := open(t, at, nil), spread("db", 2), spread("other", 2)
				b, unrelated := create(t, r, v), create(t, r, other)
				check(t, at.Delete(t.Context(), pieceOf(t, r, b, 0)))
				time.Sleep(checkInterval - time.Minute)
				if n := countRequests(at, func() { create(t, r, v) }); n.shardListings > 0 {
					t.Errorf("a backup within seven days takes %+v", n)
				}
				find := func() { create(t, r, other) }
				switch by {
				case "prune":
					find = func() {
						if done, err := r.Prune(t.Context(), keepLast(9)); err != nil || len(done.Touched) != 2 {
							t.Errorf("Prune = %+v, %v; want 2 damaged backups", done, err)
						}
					}
				case "seven days":
					time.Sleep(time.Minute)
				case "corrupt time":
					corrupt(t, at, checked)
				case "future time":
					check(t, r.put(t.Context(), checked, []byte(time.Now().Add(time.Hour).Format(time.RFC3339))))
				case "unrecorded damage":
					corrupt(t, at, pieceObject(unrelated.lists[1].name))
					other.write(regionBlocks, 1)
				}
				if n := countRequests(at, find); n.shardListings != len(shards) {
					t.Errorf("the check takes %+v, want one listing of each shard", n)
				}
				time.Sleep(checkInterval - time.Minute)
				if n := countRequests(at, func() { create(t, r, v) }); n.shardListings > 0 {
					t.Errorf("the backup after the check takes %+v", n)
				}
				wantRestored(t, r, v, b)
				wantRestored(t, r, other, create(t, r, other))
			})
		})
	}
}

// If Prune cannot record the damage, backups must not rely on its check, nor on an earlier one.
func TestUnrecordedCheckDoesNotCount(t *testing.T) {
	t.Parallel()
	at := new(placetest.Memory)
	r, v := open(t, at, nil), spread("db", 1)
	check(t, at.Delete(t.Context(), pieceOf(t, r, create(t, r, v), 0)))
	at.On = func(operation, name string, _ func()) error {
		if operation == "put" && strings.HasPrefix(name, damages) {
			return place.ErrFull
		}
		return nil
	}
	_, err := r.Prune(t.Context(), keepLast(1))
	check(t, err)
	at.On = nil
	wantRestored(t, r, v, create(t, r, v))
}

// A record that was wrong is cleared. Otherwise it would hide later damage to the same piece.
func TestStaleDamageRecord(t *testing.T) {
	t.Parallel()
	at := new(placetest.Memory)
	r, v := open(t, at, nil), spread("db", 1)
	piece := pieceOf(t, r, create(t, r, v), 0)
	check(t, at.Put(t.Context(), path.Join(damages, pieces, path.Base(piece)), nil))
	create(t, r, v)
	corrupt(t, at, piece)
	_, err := r.Verify(t.Context(), new(Work))
	check(t, err)
	wantRestored(t, r, v, create(t, r, v))
}

func TestLossOfAllPiecesIsFoundAtOnce(t *testing.T) {
	t.Parallel()
	at := new(placetest.Memory)
	r, v := open(t, at, nil), spread("db", 2)
	create(t, r, v)
	for _, name := range objectsUnder(at, pieces) {
		check(t, at.Delete(t.Context(), name))
	}
	wantRestored(t, r, v, create(t, r, v))
	if left := objectsUnder(at, damages); len(left) > 0 {
		t.Errorf("records remain: %v", left)
	}
}

// Prune lists each shard once, even if it deletes pieces and has to consider damage.
func TestPruneListsOnce(t *testing.T) {
	t.Parallel()
	at := new(placetest.Memory)
	r, v := open(t, at, nil), spread("db", 1)
	oldest, intact := rewrite(t, r, v), rewrite(t, r, v)
	check(t, at.Delete(t.Context(), pieceOf(t, r, rewrite(t, r, v), 0)))
	n := countRequests(at, func() {
		if done, err := r.Prune(t.Context(), keepLast(1)); err != nil || !slices.Equal(done.Deleted, []string{oldest.String()}) || done.Freed == 0 {
			t.Errorf("Prune = %+v, %v", done, err)
		}
	})
	if n.shardListings != len(shards) {
		t.Errorf("Prune takes %+v", n)
	}
	wantRestored(t, r, v, intact)
}

// The backups of a run share one check, and each repairs the losses in its own volume.
func TestRunChecksOnce(t *testing.T) {
	t.Parallel()
	for _, recordable := range []bool{true, false} {
		at := new(placetest.Memory)
		r := open(t, at, nil)
		var volumes []*volume
		for i := range 6 {
			v := spread(strings.Repeat("v", i+1), 2)
			volumes = append(volumes, v)
			check(t, at.Delete(t.Context(), pieceOf(t, r, create(t, r, v), 1)))
		}
		check(t, at.Delete(t.Context(), checked))

		var listings atomic.Int64
		at.On = func(operation, name string, _ func()) error {
			if operation == "list" && strings.HasPrefix(name, pieces) {
				listings.Add(1)
			}
			if isRecord := name == checked || strings.HasPrefix(name, damages); operation == "put" && isRecord && !recordable {
				return place.ErrDenied
			}
			return nil
		}
		made, run := make([]Backup, len(volumes)), new(Work)
		var group errgroup.Group
		group.SetLimit(4) // so that some begin after the check
		for i, v := range volumes {
			group.Go(func() (err error) {
				b := v.snapshot()
				made[i], err = r.Create(t.Context(), b, v.source(b), run)
				return err
			})
		}
		check(t, group.Wait())

		if got := listings.Load(); got != int64(len(shards)) {
			t.Errorf("recordable %t: %d listings of %d shards", recordable, got, len(shards))
		}
		for i, v := range volumes {
			wantRestored(t, r, v, made[i])
		}
	}
}
