package backup

import (
	"errors"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/localsnap/localsnap/cmd/internal/backup/place/placetest"
	"github.com/localsnap/localsnap/integration/testkit/tier"
)

// Two backups of a volume expire only with the option, a valid deletion record, and enough time.
func TestExpiry(t *testing.T) {
	t.Parallel()
	const month = 30 * 24 * time.Hour
	for name, want := range map[string]int{
		"deleted": 0, "no option": 2, "too recent": 2, "not recorded": 2, "corrupt record": 2, "another volume's record": 2,
		"newer backup": 3, "older snapshot backed up": 3, "pinned": 1, "another volume pruned": 2, "dry run": 2,
	} {
		if tier.Short() && want > 1 {
			continue
		}
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				at, v, idle := new(placetest.Memory), newVolume("db", 1), newVolume("idle", 1)
				r := open(t, at, nil)
				early := v.snapshot()
				first := rewrite(t, r, v)
				rewrite(t, r, v)
				rewrite(t, r, idle) // shares its piece with first, and is never backed up again
				time.Sleep(12 * month)
				check(t, r.RecordDeletions(t.Context(), "cluster", []string{v.id}))
				time.Sleep(month)
				record, o := deletionObject(r.folder(v.id)), PruneOptions{Keep: keepLast(9), ExpireDeleted: new(month)}
				switch name {
				case "no option":
					o.ExpireDeleted = nil
				case "too recent":
					o.ExpireDeleted = new(month + time.Second)
				case "not recorded":
					check(t, at.Delete(t.Context(), record))
				case "corrupt record":
					corrupt(t, at, record)
				case "another volume's record":
					check(t, at.Put(t.Context(), deletionObject(r.folder(idle.id)), at.Objects()[record]))
					check(t, at.Delete(t.Context(), record))
					o.ExpireDeleted = new(time.Duration(0))
				case "newer backup": // in a copy of the repository, where the record was written last
					rewrite(t, r, v)
					check(t, at.Put(t.Context(), record, at.Objects()[record]))
					time.Sleep(month)
				case "older snapshot backed up":
					_, err := r.Create(t.Context(), early, v.source(early), new(Work))
					check(t, err)
				case "pinned":
					check(t, r.Retain(t.Context(), first, "standby"))
				case "another volume pruned":
					o.Volume = "/idle"
				case "dry run":
					o.DryRun = true
				}
				done, err := r.PruneWith(t.Context(), o)
				if left := wantIntact(t, r, v, idle) - 1; err != nil || left != want {
					t.Fatalf("Prune = %+v, %v, and %d backups are left; want %d", done, err, left, want)
				}
				if (want == 0 || o.DryRun) && (len(done.Expired) != 2 || done.Freed == 0) {
					t.Errorf("Prune = %+v; want 2 expired", done)
				}
				if records := objectsUnder(at, deleted); want == 0 && len(records) > 0 || want == 1 && len(records) == 0 {
					t.Errorf("with %d backups left, the records are %v", want, records)
				}
			})
		})
	}
}

// A prune that is killed at any write while it expires a volume leaves only intact backups, and the
// next one finishes. Without a policy, it deletes nothing else.
func TestKilledExpiry(t *testing.T) {
	t.Parallel()
	for point, reached := int64(0), true; reached; point += int64(scaled(1, 5)) {
		synctest.Test(t, func(t *testing.T) {
			at, v, other := new(placetest.Memory), newVolume("db", 1), newVolume("other", 1)
			r := open(t, at, nil)
			for _, each := range []*volume{v, v, v, other, other} {
				rewrite(t, r, each)
			}
			check(t, r.RecordDeletions(t.Context(), "cluster", []string{v.id}))
			var writes atomic.Int64
			at.On = func(operation, name string, _ func()) error {
				if readOnly(operation, name, nil) != nil && writes.Add(1) > point {
					return errors.New("killed")
				}
				return nil
			}
			o := PruneOptions{ExpireDeleted: new(time.Duration(0))}
			_, err := r.PruneWith(t.Context(), o)
			reached, at.On = writes.Load() > point, nil
			if !reached {
				check(t, err)
			}
			wantIntact(t, r, v, other)
			_, err = r.PruneWith(t.Context(), o)
			if left := wantIntact(t, r, other); err != nil || left != 2 || len(objectsUnder(at, pieces)) != 4 || len(objectsUnder(at, deleted)) > 0 {
				t.Fatalf("killed at %d: %d backups and the pieces %v are left, %v", point, left, objectsUnder(at, pieces), err)
			}
		})
	}
}

func TestBackupsOfDeletedVolumeAreFound(t *testing.T) {
	t.Parallel()
	w := newTwoVolumes(t)
	check(t, w.r.RecordDeletions(t.Context(), "cluster", []string{"db"}))
	if live, _, err := w.r.LatestOfOthers(t.Context(), nil); err != nil || len(live) != 1 || live[0].ID != "log" {
		t.Errorf("LatestOfOthers = %v, %v", live, err)
	}
	if all, _, err := w.r.Others(t.Context(), []string{"log"}); err != nil || len(all) != 1 || all[0].Deleted.IsZero() {
		t.Errorf("Others = %v, %v", all, err)
	}
	if b, err := w.r.Until(w.old.Time).Latest(t.Context(), "db"); err != nil || !b.Time.Equal(w.old.Time) {
		t.Errorf("the latest up to %v is %v, %v", w.old, b, err)
	}
}
