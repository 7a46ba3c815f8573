package backup

import (
	"context"
	"errors"
	"os"
	"regexp"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/localsnap/localsnap/cmd/internal/backup/place"
)

// withBase returns a timeline with a backup, a base from later that day, and the run of the next day.
func withBase(t *testing.T) (l *timeline, good, base Backup) {
	l = newTimeline(t)
	good = l.save(l.snapshot(), "")
	time.Sleep(time.Hour)
	base = l.snapshot()
	l.clone(base)
	time.Sleep(24 * time.Hour)
	l.run()
	return l, good, base
}

func TestLifetimeOfBase(t *testing.T) {
	t.Parallel()
	const pinsExpire = standingLifetime + time.Hour
	for name, c := range map[string]struct {
		then func(l *timeline)
		kept bool
	}{
		"only a pin names it":     {func(l *timeline) { l.cloned, l.cataloged = nil, nil; l.run() }, true},
		"only a catalog names it": {func(*timeline) { time.Sleep(pinsExpire) }, true},
		"the catalog is not listed": {func(l *timeline) {
			time.Sleep(pinsExpire)
			l.r = omitting(l.r, catalogs)
		}, true},
		"the catalog is corrupt": {func(l *timeline) {
			time.Sleep(pinsExpire)
			check(l.t, l.r.backend.Put(l.t.Context(), l.r.catalogObject(testCluster, testClaim.Scope), []byte("junk")))
		}, true},
		"it is the last backup": {func(l *timeline) {
			l.cloned = nil
			l.writeCatalog()
			check(l.t, errors.Join(l.r.Delete(l.t.Context(), l.snapshots[0]), l.r.Delete(l.t.Context(), l.snapshots[2])))
		}, true},
		"nothing names it": {func(l *timeline) { l.cloned = nil; l.run() }, false},
	} {
		synctest.Test(t, func(t *testing.T) {
			l, _, base := withBase(t)
			c.then(l)
			if left := l.prune(PruneOptions{Keep: keepDays(7)}); hasSnapshot(left, base) != c.kept {
				t.Errorf("%s: %v remain", name, left)
			}
			wantIntact(t, l.r, l.v)
		})
	}
}

func TestBaseIsTheLastChoice(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		l, good, base := withBase(t)
		want := func(b Backup) {
			t.Helper()
			if got, err := l.r.Until(base.Time).Latest(t.Context(), "db"); err != nil || !got.Time.Equal(b.Time) {
				t.Errorf("Latest = %v, %v; want %v", got, err, b)
			}
			if got, err := l.r.Find(t.Context(), "/db@2000-01-01"); err != nil || !got[len(got)-1].Time.Equal(b.Time) {
				t.Errorf("Find = %v, %v; want %v", got, err, b)
			}
		}
		want(good)
		if got, err := l.r.Find(t.Context(), base.String()); err != nil || !got[0].IsBase() {
			t.Errorf("Find(%v) = %v, %v", base, got, err)
		}

		check(t, l.r.Delete(t.Context(), good))
		want(base)
	})
}

// An explicit backup is killed at each of its requests, on a backend that forbids overwriting. The base stays
// restorable, and a repeated command makes it ordinary.
func TestKilledPromotion(t *testing.T) {
	t.Parallel()
	for n, killed := 0, true; killed; n++ {
		synctest.Test(t, func(t *testing.T) {
			l, _, base := withBase(t)
			at, requests := l.at, new(atomic.Int64) // some requests run in parallel
			ctx, kill := context.WithCancel(t.Context())
			defer kill()
			stored := at.Objects()
			l.at.On = func(operation, name string, done func()) error {
				if requests.Add(1) > int64(n) && ctx.Err() == nil {
					done()
					kill()
					return ctx.Err()
				}
				if operation == "put" && stored[name] != nil {
					return place.ErrDenied
				}
				return nil
			}

			base.Job = ""
			_, err := l.r.Create(ctx, base, l.v.source(base), new(Work))
			killed = ctx.Err() != nil
			if !killed {
				check(t, err)
			}
			kill()
			wantIntact(t, l.r, l.v)
			if made := l.save(base, ""); made.IsBase() {
				t.Fatalf("after a kill at request %d, %v stays a base", n, made)
			}

			l.at.On = nil
			time.Sleep(48 * time.Hour)
			l.run() // which must not make it a base again
			l.cloned = nil
			l.run()
			if left := l.prune(PruneOptions{Keep: keepLast(1), Job: &Job{Cluster: testCluster, Name: "nightly"}}); !hasSnapshot(left, base) {
				t.Fatalf("after a kill at request %d, the job has pruned the explicit backup", n)
			}

			l.prune(PruneOptions{Keep: keepLast(1)})
			for name := range at.Objects() {
				if strings.HasPrefix(name, promotions) {
					t.Errorf("%s has outlived its backup", name)
				}
			}
		})
	}
}

// A base is uploaded right after its run's backup. Once promoted, it must not take that one's day in a job's minimum.
func TestPromotionCountsAsNewUpload(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		l, _, base := withBase(t)
		second := l.snapshots[2]
		time.Sleep(24 * time.Hour)
		l.save(base, "")
		l.run()

		o := PruneOptions{Keep: keepLast(1), Job: &Job{Cluster: testCluster, Name: "nightly", Minimum: keepDays(2)}}
		if left := l.prune(o); !hasSnapshot(left, second) {
			t.Errorf("only %v remain", left)
		}
	})
}

// The manual's script for the recovery of a versioned bucket copies only the objects whose names match a pattern.
// Without its promotion, an explicit backup would be a base again, and the next prune would delete it.
func TestRecoveredBucketKeepsPromotions(t *testing.T) {
	t.Parallel()
	page, err := os.ReadFile("../../../docs/protect/undo.md")
	check(t, err)
	pattern := regexp.MustCompile(`needed = re.compile\(r"(.*)"\)`).FindSubmatch(page)
	if pattern == nil {
		t.Fatal("the script has no pattern")
	}
	copied := regexp.MustCompile("^(" + string(pattern[1]) + ")$")

	synctest.Test(t, func(t *testing.T) {
		l, _, base := withBase(t)
		explicit := l.save(base, "")
		l.cloned = nil
		l.run()

		for name := range l.at.Objects() {
			if !copied.MatchString(name) {
				check(t, l.r.backend.Delete(t.Context(), name))
			}
		}
		if left := l.prune(PruneOptions{Keep: keepLast(10)}); !hasSnapshot(left, explicit) {
			t.Errorf("only %v remain", left)
		}
		wantIntact(t, l.r, l.v)
	})
}

// The catalog of a first run does not exist yet when a waiting prune gets its lock.
func TestBaseIsPinnedUnderItsLock(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		l := newTimeline(t)
		base := l.snapshot()
		time.Sleep(time.Hour)
		l.save(l.snapshot(), "")

		pinned := false
		l.at.On = func(operation, name string, _ func()) error {
			pinned = pinned || operation == "put" && strings.HasPrefix(name, pins)
			if operation == "delete" && strings.HasPrefix(name, locks) && !pinned {
				t.Error("the lock was released before the pin was written")
			}
			return nil
		}
		l.save(base, testClaim.Holder)
	})
}

// A backup that a later one has found doubtful is no reference, however near it is.
func TestBaseAvoidsDoubtfulReference(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		l := newTimeline(t)
		l.save(l.snapshot(), "")
		time.Sleep(time.Minute)
		base := l.snapshot()
		time.Sleep(time.Hour)
		healed := l.snapshot()
		healed.kind, healed.Healed = ordinaryKind, healed.Time
		text, err := formatManifest(healed)
		check(t, errors.Join(err, l.r.put(t.Context(), l.r.object(backups, healed), text)))

		listed, err := l.r.listVolume(t.Context(), "db")
		check(t, err)
		if got, err := l.r.nearest(t.Context(), listed, base.Time, l.v.source(base)); err != nil || got.Snapshot != healed.Snapshot {
			t.Errorf("the reference is %v (%v), want %v", got, err, healed)
		}
	})
}
