package backup

import (
	"log/slog"
	"strings"
	"testing"
	"time"

	"github.com/localsnap/localsnap/cmd/internal/backup/place/placetest"
)

func TestFind(t *testing.T) {
	t.Parallel()
	r, v := open(t, new(placetest.Memory), nil), newVolume("db", 1)
	early, late := create(t, r, v), create(t, r, v)
	for text, want := range map[string]struct {
		Backup
		exact bool
	}{
		"/db":                           {late, false},
		"/db@latest":                    {late, true},
		"/db@1999-12-20":                {late, false},
		"/db@1999-12-20T03:01":          {early, false},
		early.String():                  {early, true},
		"/db@1999-12-20T05:01:00+02:00": {early, true},
		"/db@" + early.Time.Local().Format(time.DateTime): {early, true},
		"/db@1999-12-20T03:01:00+02:00":                   {},
		"/d":                                              {}, "/db@2027": {}, "/dbx": {}, "/d@latest": {}, "/db@late": {},
		"/db@1999-12-2": {}, "/db@1999-1": {}, "/db@1999-12-20T0": {}, "/db@1999-12-20T03:0": {}, "": {}, "/db@": {},
	} {
		var got Backup
		found, err := r.Find(t.Context(), text)
		if err == nil {
			got = found[len(found)-1]
		}
		if got.Snapshot != want.Snapshot || (err == nil) != (want.ID != "") || err == nil && Identifies(text, found) != want.exact {
			t.Errorf("Find(%q) = %v, %v; want %v, exact=%v", text, found, err, want.Backup, want.exact)
		}
	}
}

func TestFindLocalTime(t *testing.T) {
	t.Parallel()
	b, zone := Backup{Volume: "/db", Time: time.Date(2026, 12, 20, 23, 0, 5, 7000, time.UTC)}, time.FixedZone("", 2*3600)
	for text, want := range map[string]bool{"/db@2026-12-21 01:00:05": true, "/db@2026-12-21 01": true, "/db@2026-12-20 23:00:05": false, "/db@2026-12-20": true, "/db@2026-12-21 0": false} {
		if b.matches(text, zone) != want {
			t.Errorf("matches(%q) = %v", text, !want)
		}
	}
	if repeated := (Backup{Volume: "/db", Time: b.Time.Add(time.Hour)}); Identifies("/db@2026-12-21 01:00:05", []Backup{b, repeated}) {
		t.Error("a local time that occurs twice identifies a backup")
	}
}

// A path has belonged to several volumes. Only @latest chooses among them, and only for one owner.
func TestFindReusedPath(t *testing.T) {
	t.Parallel()
	r := open(t, new(placetest.Memory), nil)
	backUp := func(id, owner string, after time.Duration) Backup {
		v := newVolume(id, 1)
		b := v.snapshot()
		b.Volume, b.User, b.Time = "/db", owner, b.Time.Add(after)
		b, err := r.Create(t.Context(), b, v.source(b), new(Work))
		check(t, err)
		return b
	}
	backUp("z", "ann", 0)
	newest := backUp("a", "ann", time.Hour)
	if _, err := r.Find(t.Context(), "/db"); err == nil || !strings.Contains(err.Error(), "two volumes") {
		t.Errorf("Find(/db): %v", err)
	}
	if found, err := r.Find(t.Context(), "/db@latest"); err != nil || len(found) != 1 || found[0].ID != newest.ID {
		t.Errorf("Find(/db@latest) = %v, %v; want %v", found, err, newest)
	}
	backUp("b", "bob", 2*time.Hour)
	if _, err := r.Find(t.Context(), "/db@latest"); err == nil || !strings.Contains(err.Error(), "two volumes") {
		t.Errorf("Find(/db@latest) with two owners: %v", err)
	}
}

// After a failover, @latest does not select the data of the site that is out of service without a word.
func TestFindLatestOfTwoSites(t *testing.T) {
	t.Parallel()
	// Each backup is "VOLUME", or "VOLUME<N" if the volume took over from backup N. They are an hour apart.
	for history, want := range map[string]string{
		"a b<0":             "quiet",
		"a b<0 a":           "error",
		"a b<0 a b<0":       "warning",
		"a b<0 a<1":         "quiet", // the way back
		"a b<0 a<1 b<0":     "error",
		"a b<0 c<1 a":       "error",
		"a b<0 a<1 b<2 b<2": "quiet",
		"a b a":             "warning", // backups of an earlier version
	} {
		var log strings.Builder
		r := open(t, new(placetest.Memory), nil)
		r.log = slog.New(slog.NewTextHandler(&log, nil))
		var made []Backup
		for i, text := range strings.Fields(history) {
			id, from, tookOver := strings.Cut(text, "<")
			v := newVolume(id, 1)
			b := v.snapshot()
			b.Volume, b.Time = "/db", b.Time.Add(time.Duration(i)*time.Hour)
			if tookOver {
				source := made[from[0]-'0']
				b.Source, b.SourceTime = source.ID, source.Time
			}
			b, err := r.Create(t.Context(), b, v.source(b), new(Work))
			check(t, err)
			made = append(made, b)
		}
		got := "quiet"
		found, err := r.Find(t.Context(), "/db@latest")
		switch {
		case err != nil:
			got = "error"
		case !found[len(found)-1].Time.Equal(made[len(made)-1].Time):
			got = "an older backup"
		case log.Len() > 0:
			got = "warning"
		}
		if got != want {
			t.Errorf("after %s: %s (%v), want %s", history, got, err, want)
		}
	}
}

// @latest never chooses between unrelated clusters, except for the one that has made the newest backup.
func TestFindLatestOfUnrelatedClusters(t *testing.T) {
	t.Parallel()
	r := open(t, new(placetest.Memory), nil)
	at := time.Now().Add(-time.Hour).Truncate(time.Second)
	backUp := func(id, cluster, source string) {
		v := newVolume(id, 1)
		b := v.snapshot()
		b.Volume, b.Cluster, b.Source, b.SourceTime = "/db", cluster, source, at
		at = at.Add(time.Millisecond)
		b.Time = at
		_, err := r.Create(t.Context(), b, v.source(b), new(Work))
		check(t, err)
	}
	find := func(cluster, text, want string) {
		t.Helper()
		if found, err := r.FindFor(t.Context(), cluster, text); err != nil || found[0].ID != want {
			t.Errorf("cluster %s finds %v, %v; want volume %s", cluster, found, err, want)
		}
	}
	backUp("deleted", "lost", "")
	backUp("original", "lost", "")
	find("new", "/db@latest", "original")
	backUp("restored", "new", "original")
	find("newer", "/db@latest", "restored")
	backUp("unrelated", "other", "")
	find("other", "/db@latest", "unrelated")
	for _, cluster := range []string{"", "newer"} {
		if found, err := r.FindFor(t.Context(), cluster, "/db@latest"); err == nil {
			t.Errorf("cluster %q finds %v", cluster, found)
		}
	}
	_, err := r.FindFor(t.Context(), "new", "/db@latest")
	if err == nil {
		t.Fatal("a cluster gets the volume of another one")
	}
	before, _, _ := strings.Cut(err.Error(), " (this cluster)")
	find("new", before[strings.LastIndex(before, "/db@"):], "restored")
}

func TestTimesWithZones(t *testing.T) {
	t.Parallel()
	b := Backup{Volume: "/db", Time: time.Date(2026, 12, 20, 9, 0, 0, 0, time.UTC)}
	for when, want := range map[string]bool{
		"2026-12-20 09:00 UTC":      true,
		"2026-12-20 14:00 UTC":      false,
		"2026-12-20T10:00:00+0100":  true,
		"2026-12-20 10:00:00 +0100": true,
	} {
		if got := b.matches("/db@"+when, time.FixedZone("", 5*3600)); got != want {
			t.Errorf("%s matches: %v", when, got)
		}
	}
}
