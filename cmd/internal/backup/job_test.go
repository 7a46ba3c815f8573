package backup

import (
	"context"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/localsnap/localsnap/cmd/internal/backup/place/placetest"
)

// backUpAs backs up a volume as a job of a cluster.
func backUpAs(t *testing.T, r *Repository, v *volume, cluster, job string) Backup {
	t.Helper()
	time.Sleep(time.Hour)
	b := v.snapshot()
	b.Cluster, b.Job = cluster, job
	made, err := r.Create(t.Context(), b, v.source(b), new(Work))
	check(t, err)
	return made
}

func TestJobPrunesOnlyItsOwnBackups(t *testing.T) {
	t.Parallel()
	for adopt, want := range map[string][]int{"": {2}, "/other": {2}, "/": {0, 1, 2, 3}} {
		synctest.Test(t, func(t *testing.T) {
			r, db, theirs := open(t, new(placetest.Memory), nil), newVolume("db", 1), newVolume("theirs", 1)
			all := []Backup{
				backUpAs(t, r, db, "", ""), backUpAs(t, r, db, "a", ""), backUpAs(t, r, db, "a", "j"), backUpAs(t, r, db, "a", "j"), backUpAs(t, r, db, "a", "k"),
				backUpAs(t, r, theirs, "b", "j"), backUpAs(t, r, theirs, "b", "j"),
			}
			var names []string
			for _, i := range want {
				names = append(names, all[i].String())
			}
			done, err := r.PruneWith(t.Context(), PruneOptions{Keep: keepLast(1), Job: &Job{Cluster: "a", Name: "j", Adopt: adopt}})
			if err != nil || !slices.Equal(done.Deleted, names) {
				t.Errorf("adopting %q deleted %v (%v), want %v", adopt, done.Deleted, err, names)
			}
		})
	}
}

// The minimum counts uploads, so it does not depend on the times that the cluster gives its snapshots.
func TestJobMinimumCountsUploads(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		r, db := open(t, new(placetest.Memory), nil), newVolume("db", 1)
		early := db.snapshot()
		first := backUpAs(t, r, db, "a", "j")
		backUpAs(t, r, db, "a", "j")
		time.Sleep(time.Hour)
		early.Cluster, early.Job = "a", "j"
		_, err := r.Create(t.Context(), early, db.source(early), new(Work))
		check(t, err)
		done, err := r.PruneWith(t.Context(), PruneOptions{Keep: keepLast(1), Job: &Job{Cluster: "a", Name: "j", Minimum: keepLast(1)}})
		if err != nil || !slices.Equal(done.Deleted, []string{first.String()}) {
			t.Errorf("deleted %v (%v), want only %v", done.Deleted, err, first)
		}
	})
}

func TestJobPrunesOnlyItsOwnMetadata(t *testing.T) {
	t.Parallel()
	const a, b = "00000000-0000-0000-0000-00000000000a", "00000000-0000-0000-0000-00000000000b"
	r, began := open(t, new(placetest.Memory), nil), time.Now().Add(-time.Hour)
	for i, j := range []Job{{Cluster: b, Name: "j"}, {Cluster: a, Name: "k"}, {Cluster: a, Name: "j"}, {Cluster: a, Name: "j"}} {
		check(t, r.PutMetadata(t.Context(), j, began.Add(time.Duration(i)*time.Second), []byte{byte(i)}))
	}
	check(t, r.pruneMetadata(t.Context(), Job{Cluster: a, Name: "j"}, keepLast(1)))
	all, err := r.ListMetadata(t.Context())
	check(t, err)
	var left []byte
	for _, m := range all {
		content, err := r.GetMetadata(t.Context(), m)
		check(t, err)
		left = append(left, content...)
	}
	if !slices.Equal(left, []byte{0, 1, 3}) {
		t.Errorf("the copies %v remain", left)
	}
}

// A job runs every six hours for four days. Its minimum counts three days.
func TestFurtherRunsDisplaceNoGoodBackup(t *testing.T) {
	t.Parallel()
	threeDays := func(times []time.Time) (kept []bool) {
		for i, at := range times {
			newestOfDay := i == 0 || at.UTC().Day() != times[i-1].UTC().Day()
			kept = append(kept, newestOfDay && times[0].UTC().Day()-at.UTC().Day() < 3)
		}
		return kept
	}
	synctest.Test(t, func(t *testing.T) {
		r, db := open(t, new(placetest.Memory), nil), newVolume("db", 1)
		j := Job{Cluster: "00000000-0000-0000-0000-00000000000a", Name: "j", Minimum: threeDays, GuardDays: true}
		for range 14 {
			backUpAs(t, r, db, j.Cluster, j.Name)
			check(t, r.PutMetadata(t.Context(), j, time.Now(), []byte("copy")))
			check(t, omitting(r, metadata+"/"+j.Cluster+"/2000-01-02t19").pruneMetadata(t.Context(), j, keepLast(1)))
			check(t, r.pruneMetadata(t.Context(), j, keepLast(1)))
			_, err := r.PruneWith(t.Context(), PruneOptions{Keep: keepLast(1), Job: &j})
			check(t, err)
			time.Sleep(5 * time.Hour)
		}

		want := []string{"02 01h", "02 19h", "03 01h", "03 13h", "03 19h", "04 01h", "04 07h"}
		for _, folder := range []string{backups, metadata} {
			found, err := r.backend.List(t.Context(), folder)
			check(t, err)
			var got []string
			for _, o := range found {
				got = append(got, o.Time.UTC().Format("02 15h"))
			}
			slices.Sort(got)
			if !slices.Equal(got, want) {
				t.Errorf("%s/ has the uploads %q, want %q", folder, got, want)
			}
		}
	})
}

// pruneMetadata is [Repository.PruneVerifiedMetadata] for a caller that trusts all copies.
func (r *Repository) pruneMetadata(ctx context.Context, j Job, keep func(times []time.Time) []bool) error {
	return r.PruneVerifiedMetadata(ctx, j, keep, func(Metadata) error { return nil })
}
