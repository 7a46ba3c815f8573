package backup

import (
	"slices"
	"testing"
	"time"

	"github.com/localsnap/localsnap/cmd/internal/backup/place/placetest"
)

// Prune deletes sets as a whole, also for the path of one member, and keeps the last complete one.
func TestPruneKeepsSets(t *testing.T) {
	t.Parallel()
	r, db, log := open(t, new(placetest.Memory), nil), newVolume("db", 1), newVolume("log", 1)
	for _, saved := range [][]*volume{{db, log}, {db, log}, {db}, {log}, {db}} {
		for _, v := range []*volume{db, log} {
			b := v.snapshot()
			b.Group, b.Members = "pg", []string{"db", "log"}
			if slices.Contains(saved, v) {
				_, err := r.Create(t.Context(), b, v.source(b), new(Work))
				check(t, err)
			}
		}
	}
	done, err := r.PruneWith(t.Context(), PruneOptions{Keep: func(times []time.Time) []bool { return make([]bool, len(times)) }, Volume: "/db"})
	check(t, err)
	if want := []string{"/db@1999-12-20T03:01:00Z", "/db@1999-12-20T03:03:00Z", "/log@1999-12-20T03:01:00Z"}; !slices.Equal(done.Deleted, want) {
		t.Errorf("deleted %v, want %v", done.Deleted, want)
	}
	for _, id := range []string{"db", "log"} {
		if b, err := r.LatestInSet(t.Context(), id); err != nil || b.Time.Minute() != 2 {
			t.Errorf("the latest complete set of %s has %v, %v", id, b, err)
		}
	}
}

// saveSet backs up volumes as a complete set of a job.
func saveSet(t *testing.T, r *Repository, jobs []string, volumes ...*volume) (set []Backup) {
	t.Helper()
	for i, v := range volumes {
		b := v.snapshot()
		b.Group, b.Members, b.Cluster, b.Job = "pg", []string{"db", "log"}, "a", jobs[i]
		made, err := r.Create(t.Context(), b, v.source(b), new(Work))
		check(t, err)
		set = append(set, made)
	}
	return set
}

// Backups of members that were made alone do not displace the last complete set.
func TestPruneKeepsSetBehindLoneBackups(t *testing.T) {
	t.Parallel()
	r, db, log := open(t, new(placetest.Memory), nil), newVolume("db", 1), newVolume("log", 1)
	saveSet(t, r, []string{"", ""}, db, log)
	for _, step := range []struct {
		group   string
		deleted int
	}{{"pg", 0}, {"", 4}} {
		for _, v := range []*volume{db, log} {
			b := v.snapshot()
			b.Group = step.group
			_, err := r.Create(t.Context(), b, v.source(b), new(Work))
			check(t, err)
		}
		if done, err := r.Prune(t.Context(), keepLast(1)); err != nil || len(done.Deleted) != step.deleted {
			t.Errorf("in group %q, prune deleted %v (%v), want %d backups", step.group, done.Deleted, err, step.deleted)
		}
	}
}

// A job that has adopted only one member deletes no part of the sets that others wrote.
func TestJobBreaksNoForeignSet(t *testing.T) {
	t.Parallel()
	r, db, log := open(t, new(placetest.Memory), nil), newVolume("db", 1), newVolume("log", 1)
	saveSet(t, r, []string{"j", "other"}, db, log)
	saveSet(t, r, []string{"j", "j"}, db, log)
	done, err := r.PruneWith(t.Context(), PruneOptions{Keep: keepLast(1), Job: &Job{Cluster: "a", Name: "j"}})
	if err != nil || len(done.Deleted) > 0 {
		t.Errorf("deleted %v, %v", done.Deleted, err)
	}
}

// A backup that is repaired through the name of its snapshot stays in its set and job.
func TestRepairKeepsSet(t *testing.T) {
	t.Parallel()
	at := new(placetest.Memory)
	r, db, log := open(t, at, nil), newVolume("db", 1), newVolume("log", 1)
	db.write(0, 1)
	had := saveSet(t, r, []string{"j", "j"}, db, log)[0]
	check(t, at.Delete(t.Context(), pieceObject(had.lists[0].name)))
	again := had
	again.Group, again.Members, again.Job = "", nil, ""
	_, err := r.Create(t.Context(), again, db.source(again), &Work{Full: true})
	check(t, err)
	if b, err := r.Latest(t.Context(), "db"); err != nil || b.Group != "pg" || len(b.Members) != 2 || b.Job != "j" {
		t.Errorf("the repaired backup has group %q, members %v and job %q: %v", b.Group, b.Members, b.Job, err)
	}
}
