package backup

import (
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"pgregory.net/rapid"

	"github.com/localsnap/localsnap/cmd/internal/backup/place/placetest"
	"github.com/localsnap/localsnap/integration/testkit/testseed"
	"github.com/localsnap/localsnap/integration/testkit/tier"
)

const testCluster = "00000000-0000-0000-0000-00000000000a"

var testClaim = Claim{Cluster: testCluster, Scope: "/", Holder: "catalog"}

// keepDays retains the newest backup of each of the last n days that have one.
func keepDays(n int) func([]time.Time) []bool {
	return func(times []time.Time) (kept []bool) {
		days := make(map[int]bool)
		for _, at := range times {
			day := at.UTC().YearDay()
			keep := !days[day] && len(days) < n
			kept, days[day] = append(kept, keep), true
		}
		return kept
	}
}

// A timeline is one volume with its repository, on which a job and the volume's users act as package transfer does.
type timeline struct {
	t  *testing.T
	at *placetest.Memory
	r  *Repository
	v  *volume

	ignoresClones bool // the users never clone or share
	unmarked      bool // the job runs version 0.9.0
	empty         bool // the volume gets no data, which makes its backups fast
	deleted       bool
	snapshots     []Backup // of the users and the job
	cloned        []Backup // the snapshots that have clones or shares
	cataloged     []Backup // those that the catalog names
}

func newTimeline(t *testing.T) *timeline {
	at := new(placetest.Memory)
	return &timeline{t: t, at: at, r: open(t, at, nil), v: newVolume("db", 1)}
}

// snapshot changes the volume and takes a snapshot.
func (l *timeline) snapshot() Backup {
	if !l.empty {
		l.v.write(0, 1)
	}
	b := l.v.snapshot()
	b.Time, b.Cluster, b.Job = time.Now(), testCluster, "nightly"
	l.snapshots = append(l.snapshots, b)
	return b
}

func (l *timeline) clone(b Backup) {
	if !l.ignoresClones {
		l.cloned = append(l.cloned, b)
	}
}

// save backs up a snapshot, as a base if it has a holder.
func (l *timeline) save(b Backup, holder string) Backup {
	l.t.Helper()
	ctx, from := l.t.Context(), l.v.source(b)
	var err error
	switch {
	case l.unmarked:
		if b, err = l.r.createWithRestarts(ctx, b, "", from, new(Work)); err == nil && holder != "" {
			err = l.r.Retain(ctx, b, holder)
		}
	case holder != "":
		b, err = l.r.CreateBase(ctx, b, testClaim, from, new(Work))
	default:
		b, err = l.r.Create(ctx, b, from, new(Work))
	}
	check(l.t, err)
	return b
}

// run is one run of the job, without its prune. It takes the same time with and without clones.
func (l *timeline) run() {
	switch {
	case !l.deleted:
		l.save(l.snapshot(), "")
	case len(l.cloned) > 0:
		b := l.v.snapshot()
		b.Time, b.Cluster, b.Job, b.Settings = time.Now(), testCluster, "nightly", []byte(`{"Deleting":true}`)
		l.save(b, "")
	}

	time.Sleep(time.Second)
	for _, b := range l.cloned {
		l.save(b, testClaim.Holder)
	}
	l.writeCatalog()
}

func (l *timeline) writeCatalog() {
	bases, err := json.Marshal(l.cloned)
	check(l.t, err)
	check(l.t, l.r.PutCatalog(l.t.Context(), testCluster, testClaim.Scope, fmt.Appendf(nil, `{"Format":1,"Volumes":[{"ID":"db","Bases":%s}]}`, bases)))

	for _, b := range l.cataloged {
		if !hasSnapshot(l.cloned, b) {
			l.r.Unretain(l.t.Context(), b, testClaim.Holder)
		}
	}
	l.cataloged = slices.Clone(l.cloned)
}

// prune returns the remaining backups.
func (l *timeline) prune(o PruneOptions) []Backup {
	l.t.Helper()
	_, err := l.r.PruneWith(l.t.Context(), o)
	check(l.t, err)
	all, err := l.r.List(l.t.Context())
	check(l.t, err)
	return all
}

func hasSnapshot(all []Backup, b Backup) bool {
	return slices.ContainsFunc(all, func(other Backup) bool { return other.Time.Equal(b.Time) })
}

// An event is a step of a timeline, after a pause. Which selects the snapshot that it concerns.
type event struct {
	Action       string
	Hours, Which int
}

// play returns the backups that remain after each prune. The job runs version 0.9.0 up to the event with the index upgrade.
func (l *timeline) play(events []event, upgrade int, o PruneOptions) (remaining [][]Backup) {
	l.empty, l.unmarked = true, upgrade > 0
	l.run()
	for i, e := range events {
		time.Sleep(time.Duration(e.Hours)*time.Hour + time.Minute)
		l.unmarked = i < upgrade
		earlier := l.snapshots[len(l.snapshots)-1-e.Which%len(l.snapshots)]
		switch {
		case e.Action == "run":
			l.run()
		case e.Action == "prune":
			left := l.prune(o)
			remaining = append(remaining, left)
			for _, b := range l.cataloged {
				if !hasSnapshot(left, b) {
					l.t.Errorf("prune deleted %v, which the catalog names", b)
				}
			}
		case e.Action == "delete clones":
			l.cloned = l.cloned[:len(l.cloned)/2]
		case l.deleted:
		case e.Action == "delete volume":
			l.deleted = e.Which == 0
		case e.Action == "clone":
			l.clone(l.snapshot())
		case e.Action == "share" && !l.unmarked:
			l.clone(earlier)
		case e.Action == "back up snapshot" && !l.unmarked:
			earlier.Job = ""
			l.save(earlier, "")
		}
	}
	return append(remaining, l.prune(o))
}

// Whatever an owner or a guest does with clones and shares, prune keeps each backup that it would keep without them.
// The test plays each history twice, and omits the clones and shares the second time.
func TestClonesCostNoBackup(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	actions := []string{"run", "run", "run", "prune", "prune", "clone", "clone", "share", "delete clones", "delete volume", "back up snapshot"}
	anEvent := rapid.Custom(func(rt *rapid.T) event {
		return event{rapid.SampledFrom(actions).Draw(rt, "action"), rapid.IntRange(0, 14).Draw(rt, "hours"), rapid.IntRange(0, 3).Draw(rt, "which")}
	})
	testseed.Check(t, func(rt *rapid.T) {
		events := rapid.SliceOfN(anEvent, 20, scaled(60, 30)).Draw(rt, "events")
		upgrade := rapid.SampledFrom([]int{0, 0, 10, 20}).Draw(rt, "upgrade")
		o := PruneOptions{Keep: keepDays(rapid.IntRange(1, 4).Draw(rt, "days"))}
		if rapid.Bool().Draw(rt, "as job") {
			o.Job = &Job{
				Cluster: testCluster, Name: "nightly", Adopt: rapid.SampledFrom([]string{"", "/"}).Draw(rt, "adopt"),
				Minimum: keepDays(rapid.IntRange(1, 4).Draw(rt, "minimum")), GuardDays: rapid.Bool().Draw(rt, "guard"),
			}
		}

		var with, control [][]Backup
		synctest.Test(t, func(t *testing.T) { with = newTimeline(t).play(events, upgrade, o) })
		synctest.Test(t, func(t *testing.T) {
			l := newTimeline(t)
			l.ignoresClones = true
			control = l.play(events, upgrade, o)
		})
		for i := range control {
			for _, b := range control[i] {
				if !hasSnapshot(with[i], b) {
					rt.Fatalf("the clones have cost %v in prune %d, which keeps %v with them, and %v without", b, i, with[i], control[i])
				}
			}
		}
	})
}

// Each run saves a deleted volume again while it has clones. Those backups must not push out the earlier ones.
func TestDeferredDeletionCostsNoBackup(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		l := newTimeline(t)
		good := l.save(l.snapshot(), "")
		time.Sleep(time.Hour)
		l.clone(l.snapshot())
		l.deleted = true

		var left []Backup
		for range 5 {
			time.Sleep(24 * time.Hour)
			l.run()
			left = l.prune(PruneOptions{Keep: keepDays(2)})
		}
		if !hasSnapshot(left, good) || len(left) != 4 {
			t.Errorf("%v remain, want %v, the base, and the last two runs", left, good)
		}
	})
}

// In this repository, version 0.9.0 has backed up /db, then /db again, and then the base of two clones that were
// created between the runs. Either sign of that base must save the first backup.
func TestBasesOfVersion090(t *testing.T) {
	t.Parallel()
	for _, sign := range []string{"catalog", "order of uploads"} {
		dir := t.TempDir()
		check(t, os.CopyFS(dir, os.DirFS("testdata/v0.9.0/clones")))
		r := openDir(t, dir, nil)
		all, err := r.List(t.Context())
		check(t, err)
		good, base, second := all[0], all[1], all[2]

		uploads := []Backup{good, base, second} // as in a copy of the repository
		if sign != "catalog" {
			uploads = []Backup{good, second, base}
			check(t, os.RemoveAll(filepath.Join(dir, catalogs)))
		}
		for i, b := range uploads {
			uploaded := second.Time.Add(time.Duration(i) * time.Second)
			check(t, os.Chtimes(filepath.Join(dir, r.object(backups, b)), uploaded, uploaded))
		}

		if done, err := r.Prune(t.Context(), keepLast(2)); err != nil || len(done.Deleted) > 0 {
			t.Errorf("with the %s, prune deleted %v: %v", sign, done.Deleted, err)
		}
		if done, err := r.Prune(t.Context(), keepLast(1)); err != nil || !slices.Contains(done.Deleted, good.String()) {
			t.Errorf("with the %s, a prune that keeps one backup deleted only %v: %v", sign, done.Deleted, err)
		}
	}
}

// The backup that shows an unmarked base for what it is stays as long as that base.
func TestUnmarkedBaseOutlivesItsRun(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		l := newTimeline(t)
		l.unmarked = true
		good := l.save(l.snapshot(), "")
		time.Sleep(time.Hour)
		l.clone(l.snapshot())
		time.Sleep(24 * time.Hour)
		l.run()
		l.cloned = nil
		time.Sleep(time.Hour)
		l.run()

		l.prune(PruneOptions{Keep: keepDays(2)})
		if left := l.prune(PruneOptions{Keep: keepDays(2)}); !hasSnapshot(left, good) {
			t.Errorf("only %v remain", left)
		}
	})
}
