package transfer

import (
	"context"
	"net/http"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/cmd/internal/backup"
)

// share shares a snapshot of g with some users, or else with all.
func (f *family) share(name string, with ...string) {
	f.must(f.API.ShareSnapshot(f.ctx, client.ShareSnapshotRequest{User: "ann", File: f.g, Name: name, With: with, All: len(with) == 0}))
}

func (f *family) unshare(name string, with ...string) {
	f.must(f.API.UnshareSnapshot(f.ctx, client.UnshareSnapshotRequest{User: "ann", File: f.g, Name: name, With: with}))
}

// takeSnapshot changes g, and takes a snapshot that has no clones.
func (f *family) takeSnapshot(name string) {
	f.fill(f.g, 1)
	f.must(failed(f.API.CreateSnapshot(f.ctx, client.CreateSnapshotRequest{User: "ann", File: f.g, Name: name})))
}

// cloneAsGuest gives bob the clone c of g@image.
func (f *family) cloneAsGuest() {
	f.share("image", "bob")
	f.must(failed(f.API.Clone(f.ctx, client.CloneRequest{User: "bob", File: f.g, Newest: true, Destination: "/c"})),
		f.API.Rename(f.ctx, client.RenameRequest{User: root, File: "/c", Destination: f.dir + "/c"}))
}

func guestsWord(n client.Snapshot) string {
	if n.SharedWithAll {
		return "+all"
	}
	return strings.Join(append([]string{""}, n.SharedWith...), "+")
}

// wantShares checks the snapshots of g that a user can clone in a cluster. The last one is the newest.
func (f *family) wantShares(s *site, user, want string) {
	f.t.Helper()
	found, err := s.API.GetFileSnapshotInfo(f.ctx, client.SnapshotInfoRequest{User: user, File: f.g})
	if !client.Refused(err, client.InvalidUser) {
		s.must(err)
	}

	var names []string
	for _, n := range found.Snapshots {
		names = append(names, n.Name)
	}
	if got := strings.Join(names, " "); got != want {
		f.t.Errorf("%s can clone %q, want %q", user, got, want)
	}
}

func testStandbyFollowsShares(t *testing.T, a, b *site) {
	f := newFamily(a, "/shares")
	f.remove(f.a)
	f.remove(f.b)
	update := func(ctx context.Context) error {
		return failed(b.RestoreAll(ctx, b.repo, RestoreAllOptions{Follow: true}, new(backup.Work)))
	}
	follow := func() {
		f.backUp(f.dir)
		b.must(update(f.ctx))
	}

	f.takeSnapshot("new")
	f.share("new")
	f.backUp(f.dir)
	for n := int64(5); b.killedAt(n, update); n++ {
	}
	f.wantShares(b, "eve", "new")

	// The older snapshot arrives later, and must not become the newest.
	f.share("image", "bob", "eve")
	f.unshare("new")
	f.share("new", "bob")
	follow()
	f.wantShares(b, "bob", "image new")
	f.wantShares(b, "eve", "image")

	// A private snapshot takes the name of a shared one.
	f.must(f.API.DeleteSnapshot(f.ctx, client.DeleteSnapshotRequest{User: "ann", File: f.g, Name: "image"}))
	f.publish()
	follow()
	f.wantShares(b, "bob", "new")

	// The volume leaves the catalog.
	f.deferVolume()
	who, err := a.identify(f.ctx)
	a.must(err)
	f.backUp(f.dir)
	b.must(failed(b.RestoreAll(f.ctx, b.repo, RestoreAllOptions{Follow: true, From: who.cluster}, new(backup.Work))))
	f.wantShares(b, "bob", "")
}

func testRewindAddsNoShare(t *testing.T, a, b *site) {
	f := newFamily(a, "/unshared")
	f.cloneAsGuest()
	f.backUp(f.dir)
	f.restoreTo(b, RestoreAllOptions{At: time.Now()})

	if got, _ := f.survey(b); got != "a<image b<image c*<image g@image" {
		t.Errorf("restored %s", got)
	}
}

// The owner replaces an image while its first backup holds it.
func testRefreshDuringBackup(t *testing.T, a, b *site) {
	f := newFamily(a, "/refresh")
	f.share("image")
	image, err := a.snapshots(f.ctx, f.g)
	a.must(err)
	_, content := f.survey(a)

	refresh := sync.OnceFunc(func() {
		f.must(f.API.DeleteSnapshot(f.ctx, client.DeleteSnapshotRequest{User: "ann", UUID: image[0].UUID, Deferred: true}))
		f.publish()
	})
	intercept := func(r *http.Request, next http.RoundTripper) (*http.Response, error) {
		if query := r.URL.Query(); query.Get("Action") == "GetChangedRanges" && query.Get("UUID") == image[0].UUID {
			refresh()
		}
		return next.RoundTrip(r)
	}
	a.intercept.Store(&intercept)
	f.backUp(f.dir)
	a.intercept.Store(nil)
	f.wantShares(a, "bob", "")

	f.restoreTo(b, RestoreAllOptions{Shares: true})
	if got := f.compare(b, content); got != "a<image b<image g@image+all" {
		t.Errorf("restored %s", got)
	}
}

func testStandbyDropsOldImages(t *testing.T, a, b *site) {
	f := newFamily(a, "/retired")
	f.share("image")
	f.takeSnapshot("v1")
	f.share("v1")
	f.backUp(f.dir)
	f.restoreTo(b, RestoreAllOptions{Follow: true})
	b.must(failed(b.API.CreateSnapshot(f.ctx, client.CreateSnapshotRequest{User: "ann", File: f.g, Name: "local"})))

	f.unshare("image") // it still has clones
	f.takeSnapshot("v2")
	f.share("v2")
	f.must(f.API.DeleteSnapshot(f.ctx, client.DeleteSnapshotRequest{User: "ann", File: f.g, Name: "v1", Deferred: true}))
	f.backUp(f.dir) // the standby site misses this one
	f.backUp(f.dir)
	f.restoreTo(b, RestoreAllOptions{Follow: true})

	if got, _ := f.survey(b); got != "a<image b<image g@image@local@v2+all" {
		t.Errorf("the standby site has %s", got)
	}
}

// A share may have ended after the backup, so a restore adds it only on request.
func testRestoreListsShares(t *testing.T, a, b *site) {
	f := newFamily(a, "/listed")
	f.share("image", "bob", "eve")
	f.takeSnapshot("new")
	f.share("new")
	f.backUp(f.dir)

	b.restoreDespiteKills(RestoreAllOptions{Directory: f.dir}, func() {})
	results, err := b.RestoreAll(f.ctx, b.repo, RestoreAllOptions{Directory: f.dir}, new(backup.Work))
	b.must(err)
	const want = "its snapshot image was shared with bob, eve; its snapshot new was shared with all users"
	if g := results[len(results)-1]; !g.LacksShares || g.Note != want {
		t.Errorf("the result is %+v", g)
	}
	f.wantShares(b, "bob", "")

	f.restoreTo(b, RestoreAllOptions{Shares: true})
	f.wantShares(b, "bob", "image new")
	f.wantShares(b, "joe", "new")
}

// After a failover, the saves still omit the guest that a withdrawn image has omitted.
func testStandbyFollowsHeirs(t *testing.T, a, b *site) {
	const dir, cache = "/heirs", "/heirs/cache"
	ctx := t.Context()
	follow := func(wantLimit bool) {
		t.Helper()
		a.backUp(dir)
		b.must(failed(b.RestoreAll(ctx, b.repo, RestoreAllOptions{Follow: true}, new(backup.Work))))
		all, err := b.snapshots(ctx, cache)
		if images := shareable(all); err != nil || len(images) != 1 || images[0].LimitsHeirs != wantLimit || guestsWord(images[0]) != "+ci+web" {
			t.Fatalf("the standby site has %+v, %v", images, err)
		}
	}
	withdraw := func() {
		bad := a.save(client.BeginDraftRequest{File: cache, Keep: 2, With: []string{"ci"}}, 1, 2)
		a.must(a.API.DeleteSnapshot(ctx, client.DeleteSnapshotRequest{User: "ann", UUID: bad.UUID, Deferred: true}))
	}

	good := a.save(client.BeginDraftRequest{File: cache, Bytes: 1 << 30, With: []string{"ci", "web"}}, 1, 1)
	follow(false)
	withdraw()
	follow(true)
	a.must(a.API.ShareSnapshot(ctx, client.ShareSnapshotRequest{User: "ann", UUID: good.UUID, With: []string{"web"}}))
	follow(false)
	withdraw()
	follow(true)

	b.must(failed(b.Failover(ctx, dir)))
	if got := guestsWord(b.save(client.BeginDraftRequest{File: cache}, 1, 3)); got != "+ci" {
		t.Errorf("the next image has the guests %s", got)
	}
}
