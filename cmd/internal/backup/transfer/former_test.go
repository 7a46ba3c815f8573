package transfer

import (
	"errors"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/cmd/internal/backup"
	"github.com/localsnap/localsnap/cmd/internal/backup/place/placetest"
	"github.com/localsnap/localsnap/integration/testkit/tier"
)

// In each scenario, the user and its directory have the scenario's name. TestTenantsAtTwoSites has the common cases.
func TestFormerUsers(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	a, b := newMachine(t), newMachine(t)
	for _, scenario := range []struct {
		name string
		run  func(t *testing.T, a, b *machine, user, dir string)
	}{
		{"limited", testStandbyEndsFormerQuota}, {"lost", testLostClusterOfFormerUser}, {"only", testOnlyTenantIsPurged}, {"guest", testFormerGuest}, {"during", testPurgeDuringRestore},
		{"away", testPurgeBeforeTheWayBack}, {"forgotten", testForgottenPurge},
	} {
		at := new(placetest.Memory)
		a.must(backup.Init(t.Context(), at, nil), a.API.CreateDir(t.Context(), client.CreateDirRequest{User: scenario.name, File: "/" + scenario.name}),
			a.API.CreateFile(t.Context(), client.CreateFileRequest{User: scenario.name, File: "/" + scenario.name + "/db", Size: 1}))
		repo, err := backup.Open(t.Context(), at, nil, time.Minute, a.Log)
		a.must(err)
		a.repo, b.repo = repo, repo

		t.Log("scenario", scenario.name) // no subtest, because a scenario may restart the roles
		scenario.run(t, a, b, scenario.name, "/"+scenario.name)
	}
}

func (s *site) wantOwner(owner string, files ...string) {
	s.t.Helper()
	for _, file := range files {
		found, err := s.API.ListFile(s.t.Context(), client.ListFileRequest{User: root, File: file})
		s.must(err)
		if got := found.FileInfos[0].User; got != owner {
			s.t.Fatalf("%s belongs to %s, want %s", file, got, owner)
		}
	}
}

func testStandbyEndsFormerQuota(t *testing.T, a, b *machine, user, dir string) {
	db, follow := dir+"/db", RestoreAllOptions{Follow: true, From: a.clusterID()}
	a.must(a.API.SetQuota(t.Context(), client.SetQuotaRequest{For: user, Size: 5}))
	a.backUp("/")
	b.restore(follow, map[string]Outcome{db: Restored})

	a.purge(user)
	a.backUp("/")
	b.restore(follow, map[string]Outcome{db: Skipped})
	if size := b.quota(user); size != 0 {
		t.Errorf("the next user has a quota of %d bytes", size)
	}
	b.destroy(b.info(db), true)
}

// The catalog of another directory records the purge. The new cluster has never known the user.
func testLostClusterOfFormerUser(t *testing.T, a, b *machine, user, dir string) {
	ctx, db := t.Context(), dir+"/db"
	a.must(a.API.SetQuota(ctx, client.SetQuotaRequest{For: user, Size: 5}), a.API.GroupFile(ctx, client.GroupFileRequest{User: user, File: db, Group: "g"}),
		a.API.CreateDir(ctx, client.CreateDirRequest{User: root, File: "/elsewhere"}))
	a.backUp(dir)
	made := a.latest(db)
	b.must(b.Restore(ctx, made, b.repo, "/before", new(backup.Work)))
	b.wantOwner(user, "/before")

	a.purge(user)
	a.backUp("/elsewhere")
	next := *b.Cluster
	next.User = user
	if results, err := next.RestoreAll(ctx, b.repo, RestoreAllOptions{}, new(backup.Work)); err == nil {
		t.Errorf("the next user has restored %+v", results)
	}

	var notes []string
	b.Note = func(text string) { notes = append(notes, text) }
	defer func() { b.Note = nil }()
	text, _ := b.restore(RestoreAllOptions{}, map[string]Outcome{db: Restored})
	b.must(b.Restore(ctx, made, b.repo, "/after", new(backup.Work)))
	b.wantOwner(root, dir, db, "/after")
	for _, file := range []string{dir, db, "/after"} {
		if all := text + strings.Join(notes, "\n"); !strings.Contains(all, "localsnap volume chown "+user+" "+file) {
			t.Errorf("no note has the chown of %s: %s", file, all)
		}
	}
	if group := b.info(db).Group; group != user+"-g" || b.quota(user) != 0 {
		t.Errorf("the group is %s, and the next user's quota %d", group, b.quota(user))
	}
}

// The catalog is empty after the purge, an update is interrupted, and the follow run is killed at each request.
func testOnlyTenantIsPurged(t *testing.T, a, b *machine, user, dir string) {
	db, follow := dir+"/db", RestoreAllOptions{Follow: true, Directory: dir}
	a.backUp(dir)
	b.restore(follow, map[string]Outcome{db: Restored})
	a.backUp(dir)
	b.reject(func(query url.Values) bool { return query.Get("Action") == "CommitUpdate" })
	b.restore(follow, map[string]Outcome{db: Failed})
	b.intercept.Store(nil)

	a.purge(user)
	a.must(a.API.CreateDir(t.Context(), client.CreateDirRequest{User: root, File: dir}))
	a.backUp(dir)
	b.followEmptyCatalog(follow)
	b.wantOwner(root, dir, db)
	b.wantFailover(dir, FailoverOptions{}, map[string]Outcome{db: Skipped}, true)
}

// Neither a catalog's share nor the guests of an image's backup return for the next user.
func testFormerGuest(t *testing.T, a, b *machine, user, _ string) {
	const dir, listed, later = "/images", "/images/listed", "/images/later"
	a.must(a.API.CreateDir(t.Context(), client.CreateDirRequest{User: "ann", File: dir}))
	a.save(client.BeginDraftRequest{File: listed, Bytes: 1 << 30, With: []string{user, "web"}}, 1, 1)
	a.backUp(dir)
	a.save(client.BeginDraftRequest{File: later, Bytes: 1 << 30, With: []string{user, "web"}}, 1, 1)
	a.backUpByHand(later)

	b.purge(user) // only the target knows of this purge
	b.restore(RestoreAllOptions{Directory: dir, Shares: true}, map[string]Outcome{listed: Restored, later: Restored})
	for _, volume := range []string{listed, later} {
		images := b.images(volume)
		if guests := images[len(images)-1].SharedWith; !slices.Equal(guests, []string{"web"}) {
			t.Errorf("%s is shared with %v", volume, guests)
		}
	}
}

func testPurgeDuringRestore(t *testing.T, a, b *machine, user, dir string) {
	db := dir + "/db"
	a.backUp(dir)
	purge := func(r *http.Request, next http.RoundTripper) (*http.Response, error) {
		if r.URL.Query().Get("Action") == "ListQuotas" {
			b.intercept.Store(nil)
			b.purge(user)
			b.must(b.API.CreateDir(t.Context(), client.CreateDirRequest{User: user, File: dir}))
		}
		return next.RoundTrip(r)
	}
	b.intercept.Store(&purge)
	b.RestoreAll(t.Context(), b.repo, RestoreAllOptions{}, new(backup.Work))
	if f, err := b.volume(t.Context(), db); err == nil && f.User != root {
		t.Errorf("the restore has given %s to %s", db, f.User)
	}

	b.restore(RestoreAllOptions{Directory: dir}, map[string]Outcome{db: Restored})
	b.wantOwner(root, db)
}

// Site A still has the former user's volume, at the path that the next user has chosen on site B.
func testPurgeBeforeTheWayBack(t *testing.T, a, b *machine, user, dir string) {
	ctx, db := t.Context(), dir+"/db"
	a.backUp(dir)
	b.restore(RestoreAllOptions{Follow: true, Directory: dir}, map[string]Outcome{db: Restored})
	b.must(failed(b.Failover(ctx, dir)))
	b.purge(user)
	b.must(b.API.CreateDir(ctx, client.CreateDirRequest{User: user, File: dir}), b.API.CreateFile(ctx, client.CreateFileRequest{User: user, File: db, Size: 1}))
	b.backUp(dir)

	number, _, _ := strings.Cut(a.info(db).ID, "-")
	aside := db + ".replaced-" + number
	a.restore(RestoreAllOptions{Follow: true, Overwrite: true, Directory: dir}, map[string]Outcome{db: Restored, aside: Skipped})
	a.wantOwner(root, aside)
	a.wantOwner(user, dir, db)
}

// The repository keeps the time of a purge that the restored metadata lacks. No run writes before the acceptance.
func testForgottenPurge(t *testing.T, a, b *machine, user, dir string) {
	ctx := t.Context()
	made := a.backUpByHand(dir + "/db")
	a.must(a.API.CreateDir(ctx, client.CreateDirRequest{User: "ann", File: "/empty"}))
	file := a.saveMetadata()
	a.purge(user)
	a.backUp("/empty")

	a.restoreMetadata(file)
	ann := *a.Cluster
	ann.User = "ann"
	if _, err := ann.BackupAll(ctx, "/empty", a.repo, new(backup.Work)); !errors.Is(err, ErrUnaccepted) {
		t.Errorf("a user's run before the acceptance: %v", err)
	}
	a.acceptRestore()
	a.backUp("/empty")

	b.must(b.Restore(ctx, made, b.repo, "/recalled", new(backup.Work)))
	b.wantOwner(root, "/recalled")

	// A new catalog lists the former user's volume again. Its backup fails, so a restore takes the one from before the purge.
	a.reject(func(query url.Values) bool { return query.Get("Action") == "CreateSnapshot" })
	if _, err := a.BackupAll(ctx, dir, a.repo, new(backup.Work)); err == nil {
		t.Error("the purged volume was backed up")
	}
	a.intercept.Store(nil)
	b.restore(RestoreAllOptions{Directory: dir}, map[string]Outcome{dir + "/db": Restored})
	b.wantOwner(root, dir+"/db")
}
