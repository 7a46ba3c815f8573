package backup

import (
	"context"
	"errors"
	"fmt"
	"reflect"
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

// failFirst returns a hook for placetest.Memory that fails the first n reads of an object.
func failFirst(n int64, object string, err error) func(string, string, func()) error {
	var reads atomic.Int64
	return func(operation, name string, _ func()) error {
		if (operation == "get" || operation == "stat") && name == object && reads.Add(1) <= n {
			return err
		}
		return nil
	}
}

// readOnly is a hook for placetest.Memory that denies all writes.
func readOnly(operation, _ string, _ func()) error {
	if operation == "put" || operation == "delete" {
		return place.ErrDenied
	}
	return nil
}

// objectsUnder returns the sorted names of the objects in a top-level folder.
func objectsUnder(at *placetest.Memory, top string) (names []string) {
	for name := range at.Objects() {
		if strings.HasPrefix(name, top+"/") {
			names = append(names, name)
		}
	}
	slices.Sort(names)
	return names
}

// Each object in turn is reported missing, once or persistently, although it exists. Neither Prune
// nor Verify may lose data, and a single 404 must go unnoticed.
func TestSpuriousNotFound(t *testing.T) {
	t.Parallel()
	for _, failures := range []int64{1, 1000} {
		for i, more := 0, true; more; i += scaled(1, 2) {
			synctest.Test(t, func(t *testing.T) {
				at, v := new(placetest.Memory), newVolume("db", 1)
				r := open(t, at, nil)
				rewrite(t, r, v)
				latest := rewrite(t, r, v)
				objects := append(objectsUnder(at, backups), objectsUnder(at, pieces)...)
				object := objects[i]
				more = i+scaled(1, 2) < len(objects)

				at.On = failFirst(failures, object, place.ErrNotExist)
				found, err := r.Verify(t.Context(), new(Work))
				if reported := err != nil || found.Damaged > 0; reported != (failures > 1) {
					t.Errorf("%d 404s for %s: Verify = %+v, %v", failures, object, found, err)
				}
				at.On = failFirst(failures, object, place.ErrNotExist)
				if _, err := r.Prune(t.Context(), keepLast(1)); err != nil && failures == 1 {
					t.Errorf("one 404 for %s: Prune: %v", object, err)
				}
				at.On = nil
				wantRestored(t, r, v, latest)
				wantIntact(t, r, v)
				if done, err := r.Prune(t.Context(), keepLast(1)); err != nil || len(done.Touched) > 0 || len(objectsUnder(at, damages)) > 0 {
					t.Errorf("after the 404s for %s: Prune = %+v, %v; records: %v", object, done, err, objectsUnder(at, damages))
				}
			})
		}
	}
}

func TestPruneHonorsUnreadableLock(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		at := new(placetest.Memory)
		r := open(t, at, nil)
		l, err := r.lock(t.Context(), backingUp(r.folder("db")))
		check(t, err)
		defer l.release(t.Context())
		at.On = func(operation, name string, _ func()) error {
			if operation == "get" && name == l.object {
				return place.ErrNotExist
			}
			return nil
		}
		if _, err := r.Prune(t.Context(), keepLast(1)); err == nil || !strings.Contains(err.Error(), "is in use by") {
			t.Errorf("Prune during a backup whose lock returns 404: %v", err)
		}
	})
}

// A damaged latest backup must not displace the last intact one.
func TestPruneKeepsIntactBackup(t *testing.T) {
	t.Parallel()
	for _, damage := range []string{"missing piece", "corrupt piece", "missing list"} {
		t.Run(damage, func(t *testing.T) {
			t.Parallel()
			at, v := new(placetest.Memory), newVolume("db", 1)
			r := open(t, at, nil)
			rewrite(t, r, v)
			good, latest := rewrite(t, r, v), rewrite(t, r, v)
			switch damage {
			case "missing piece":
				check(t, at.Delete(t.Context(), pieceOf(t, r, latest, 0)))
			case "missing list":
				check(t, at.Delete(t.Context(), pieceObject(latest.lists[0].name)))
			default:
				corrupt(t, at, pieceOf(t, r, latest, 0))
				_, err := r.Verify(t.Context(), new(Work))
				check(t, err)
			}
			done, err := r.Prune(t.Context(), keepLast(1))
			if (err != nil) != (damage == "missing list") || !slices.Equal(done.Touched, []string{latest.String()}) || slices.Contains(done.Deleted, good.String()) {
				t.Errorf("Prune = %+v, %v; want %v reported and %v kept", done, err, latest, good)
			}
			wantRestored(t, r, v, good)
			create(t, r, v)
			if done, err := r.Prune(t.Context(), keepLast(1)); err != nil || done.Kept != 1 || len(done.Touched) > 0 {
				t.Errorf("Prune after the repair = %+v, %v; want 1 kept", done, err)
			}
			wantIntact(t, r, v)
		})
	}
}

func TestPinLifetime(t *testing.T) {
	t.Parallel()
	for name, test := range map[string]struct {
		then func(*testing.T, *placetest.Memory, *Pin, Backup)
		kept bool
	}{
		"held for two days": {func(*testing.T, *placetest.Memory, *Pin, Backup) { time.Sleep(2 * pinLifetime) }, true},
		"released":          {func(t *testing.T, _ *placetest.Memory, p *Pin, _ Backup) { p.Release(t.Context()) }, false},
		"interrupted":       {func(_ *testing.T, _ *placetest.Memory, p *Pin, _ Backup) { p.Suspend(); time.Sleep(time.Hour) }, true},
		"expired":           {func(_ *testing.T, _ *placetest.Memory, p *Pin, _ Backup) { p.Suspend(); time.Sleep(pinLifetime + 1) }, false},
		"corrupt":           {func(t *testing.T, at *placetest.Memory, p *Pin, _ Backup) { corrupt(t, at, p.object) }, true},
		"resumed and finished": {func(t *testing.T, _ *placetest.Memory, p *Pin, b Backup) {
			p.Suspend()
			again, err := p.r.Pin(t.Context(), b, "holder")
			check(t, err)
			again.Release(t.Context())
		}, false},
		"interrupted and deleted": {func(t *testing.T, _ *placetest.Memory, p *Pin, b Backup) {
			p.Suspend()
			check(t, p.r.Delete(t.Context(), b))
			time.Sleep(lockTime + 1)
		}, false},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				at, v := new(placetest.Memory), newVolume("db", 1)
				r := open(t, at, nil)
				old := rewrite(t, r, v)
				rewrite(t, r, v)
				pin, err := r.Pin(t.Context(), old, "holder")
				check(t, err)
				defer pin.Suspend()
				test.then(t, at, pin, old)
				start := time.Now()
				done, err := r.Prune(t.Context(), keepLast(1))
				if err != nil || time.Since(start) > 0 || slices.Equal(done.Pinned, []string{old.String()}) != test.kept || (done.Freed == 0) != test.kept {
					t.Fatalf("Prune = %+v, %v after %v; want pinned=%v and no wait", done, err, time.Since(start), test.kept)
				}
				if test.kept {
					wantRestored(t, r, v, old)
				} else if left := objectsUnder(at, pins); len(left) > 0 {
					t.Errorf("pins remain: %v", left)
				}
			})
		})
	}
}

// hooked calls before ahead of each listing and deletion.
type hooked struct {
	place.Backend
	before func(name string)
}

func (h hooked) List(ctx context.Context, folder string) ([]place.Object, error) {
	h.before(folder)
	return h.Backend.List(ctx, folder)
}

func (h hooked) Delete(ctx context.Context, name string) error {
	h.before(name)
	return h.Backend.Delete(ctx, name)
}

// A restore starts at each step of a Prune. It either fails to pin the backup, or reads all of it.
func TestPinRacesWithPrune(t *testing.T) {
	t.Parallel()
	outcomes := make(map[string]int)
	for step, reached := int64(1), true; reached; step++ {
		at, v := new(placetest.Memory), newVolume("db", 1)
		r := open(t, at, nil)
		old := rewrite(t, r, v)
		rewrite(t, r, v)
		var (
			mu     sync.Mutex
			steps  int64
			pin    *Pin
			pinErr error
		)
		pruner := open(t, at, nil)
		pruner.backend = hooked{at, func(name string) {
			mu.Lock()
			defer mu.Unlock()
			if slices.Contains(shards, name) {
				return
			}
			steps++
			if steps == step {
				pin, pinErr = r.Pin(t.Context(), old, "holder")
			}
		}}
		done, err := pruner.Prune(t.Context(), keepLast(1))
		check(t, err)
		reached = steps >= step
		if pin != nil {
			wantRestored(t, r, v, old)
			pin.Release(t.Context())
		} else if reached && !errors.Is(pinErr, ErrDeleted) {
			t.Fatalf("step %d: Pin: %v", step, pinErr)
		}
		outcomes[fmt.Sprintf("pinned=%v deleted=%d", pin != nil, len(done.Deleted))]++
	}
	if len(outcomes) != 3 {
		t.Errorf("outcomes %v; want the pin to come before, during and after the deletion", outcomes)
	}
}

// A dry run sends no write, and predicts the result of the real run.
func TestDryRun(t *testing.T) {
	t.Parallel()
	at, v := new(placetest.Memory), newVolume("db", 1)
	r := open(t, at, nil)
	pin, err := r.Pin(t.Context(), rewrite(t, r, v), "holder")
	check(t, err)
	defer pin.Release(t.Context())
	rewrite(t, r, v)
	rewrite(t, r, v)
	check(t, at.Delete(t.Context(), pieceOf(t, r, rewrite(t, r, v), 0)))
	at.On = func(operation, name string, _ func()) error {
		if readOnly(operation, name, nil) != nil && name != pin.object {
			t.Errorf("a dry run sends %s %s", operation, name)
		}
		return nil
	}
	predicted, err := r.PruneWith(t.Context(), PruneOptions{Keep: keepLast(1), DryRun: true})
	check(t, err)
	at.On = nil
	done, err := r.Prune(t.Context(), keepLast(1))
	if err != nil || !reflect.DeepEqual(done, predicted) || len(done.Deleted) != 1 || len(done.Pinned) != 1 || len(done.Touched) != 1 || done.Freed == 0 {
		t.Errorf("Prune = %+v, %v; the dry run gave %+v", done, err, predicted)
	}
}

func TestPruneOneVolume(t *testing.T) {
	t.Parallel()
	r, v, other := open(t, new(placetest.Memory), nil), newVolume("db", 1), newVolume("db2", 1)
	old := rewrite(t, r, v)
	rewrite(t, r, other) // shares its piece with old
	rewrite(t, r, v)
	rewrite(t, r, other)
	if done, err := r.PruneWith(t.Context(), PruneOptions{Keep: keepLast(1), Volume: "/d"}); err == nil || len(done.Deleted) > 0 {
		t.Errorf("Prune of an unknown volume = %+v, %v", done, err)
	}
	done, err := r.PruneWith(t.Context(), PruneOptions{Keep: keepLast(1), Volume: "/db"})
	if err != nil || !slices.Equal(done.Deleted, []string{old.String()}) || wantIntact(t, r, v, other) != 3 {
		t.Errorf("Prune = %+v, %v; want only %v deleted", done, err, old)
	}
}
