package backup

import (
	"slices"
	"testing"
	"time"

	"github.com/localsnap/localsnap/chunkserver/backup/place/placetest"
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
