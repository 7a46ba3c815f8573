package transfer

import (
	"context"
	"maps"
	"net/http"
	"net/url"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/cmd/internal/backup"
	"github.com/localsnap/localsnap/cmd/internal/backup/place"
)

// images returns the user snapshots of a volume, oldest first.
func (s *site) images(volume string) []client.Snapshot {
	s.t.Helper()
	all, err := s.snapshots(s.t.Context(), volume)
	s.must(err)
	return slices.SortedStableFunc(slices.Values(shareable(all)), func(a, b client.Snapshot) int { return micros(a.Time).Compare(micros(b.Time)) })
}

// guests returns the guests of a volume's newest image, in the form of guestsWord.
func (s *site) guests(volume string) string {
	images := s.images(volume)
	return guestsWord(images[len(images)-1])
}

func (s *site) wantGuests(volume, want string) {
	s.t.Helper()
	if got := s.guests(volume); got != want {
		s.t.Errorf("the newest image of %s has the guests %q, want %q", volume, got, want)
	}
}

func (s *site) backUpByHand(volume string) backup.Backup {
	s.t.Helper()
	made, err := s.Backup(s.t.Context(), volume, "", s.repo, new(backup.Work))
	s.must(err)
	return made
}

// restoreDespiteKills kills a restore after ever more requests, until it completes. It calls check after each kill.
func (s *site) restoreDespiteKills(o RestoreAllOptions, check func()) {
	s.t.Helper()
	restore := func(ctx context.Context) error { return failed(s.RestoreAll(ctx, s.repo, o, new(backup.Work))) }
	for n := int64(5); s.killedAt(n, restore); n++ {
		check()
	}
}

// In each run, a job saves after the run has listed the shares.
func testSaveDuringRun(t *testing.T, a, b *site) {
	const dir, db = "/midsave", "/midsave/db"
	follow, job := RestoreAllOptions{Directory: dir, Follow: true}, client.BeginDraftRequest{File: db, Bytes: 1 << 30, With: []string{"web"}}
	for value := byte(1); value <= 4; value++ {
		a.save(job, 1, 50)
		listed := false
		intercept := func(r *http.Request, next http.RoundTripper) (*http.Response, error) {
			if listed {
				a.intercept.Store(nil)
				a.save(job, 1, value)
			}
			listed = r.URL.Query().Get("Action") == "GetFileSnapshotInfo"
			return next.RoundTrip(r)
		}
		a.intercept.Store(&intercept)
		a.backUp(dir)

		latest := a.latest(db)
		b.restoreDespiteKills(follow, func() {
			if f, err := b.volume(t.Context(), db); err == nil && micros(f.Restored.Time).Equal(latest.Time) {
				b.wantGuests(db, "+web")
			}
		})
	}
	if images := b.images(db); len(images) > 3 {
		t.Errorf("the standby site keeps old images: %v", images)
	}

	b.must(failed(b.Failover(t.Context(), dir)))
	b.wantImage(db, "web", blocks{0: 4})
}

func testGuestsOfBackups(t *testing.T, a, b *site) {
	const dir = "/guests"
	ctx := t.Context()
	unshare := func(db string) {
		a.must(a.API.UnshareSnapshot(ctx, client.UnshareSnapshotRequest{User: root, File: db, Name: a.info(db).Image.Newest}))
	}
	saveForEve := func(db string) {
		a.save(client.BeginDraftRequest{File: db, With: []string{"eve"}}, 1, 2)
		a.backUpByHand(db)
	}

	for _, c := range []struct {
		name     string
		afterRun func(db string)
		at       time.Time
		want     string
	}{
		{name: "newer", afterRun: saveForEve, want: "+eve"},
		{name: "rewound", afterRun: saveForEve, at: time.Now().Add(time.Hour)},
		{name: "other-catalog", want: "+eve", afterRun: func(db string) {
			saveForEve(db)
			a.backUp(dir + "/newer")
		}},
		{name: "ended-in-backup", afterRun: func(db string) {
			unshare(db)
			a.backUpByHand(db)
		}},
		{name: "ended-in-catalog", afterRun: func(db string) {
			unshare(db)
			a.backUp(strings.TrimSuffix(db, "/db"))
			a.must(a.repo.Delete(ctx, a.latest(db)))
		}},
		{name: "other-owner", want: "+web", afterRun: func(db string) {
			a.must(a.whileOccupied(ctx, func() error { return a.API.ChangeOwner(ctx, client.ChangeOwnerRequest{File: db, Owner: "bob"}) }),
				a.API.ShareSnapshot(ctx, client.ShareSnapshotRequest{User: "bob", File: db, Name: a.info(db).Image.Newest, All: true}))
			a.backUpByHand(db)
		}},
	} {
		sub := dir + "/" + c.name
		db := sub + "/db"
		a.must(a.API.CreateDir(ctx, client.CreateDirRequest{User: "ann", File: sub}))
		a.save(client.BeginDraftRequest{File: db, Bytes: 1 << 30, With: []string{"web"}}, 1, 1)
		a.backUp(sub)
		c.afterRun(db)

		b.restore(RestoreAllOptions{Directory: sub, At: c.at, Shares: true}, map[string]Outcome{db: Restored})
		b.wantGuests(db, c.want)
		b.must(b.Restore(ctx, a.latest(db), b.repo, sub+"/single", new(backup.Work)))
		b.wantGuests(sub+"/single", "")
	}
}

// Jobs keep running on each image. Only a disposable clone makes an older image a base, and only while it lasts.
func testStandbyDropsImagesOfJobs(t *testing.T, a, b *site) {
	const dir, db, lasting = "/copies", "/copies/db", "/copies/lasting"
	wantImages := func(want int) {
		t.Helper()
		a.backUp(dir)
		b.must(failed(b.RestoreAll(t.Context(), b.repo, RestoreAllOptions{Directory: dir, Follow: true}, new(backup.Work))))
		if images := b.images(db); len(images) != want {
			t.Errorf("the standby site has the images %v, want %d", images, want)
		}
	}
	saveAndClone := func(clone string) {
		a.save(client.BeginDraftRequest{File: db, Bytes: 1 << 30, Keep: 9}, 1, 1)
		a.must(failed(a.API.Clone(t.Context(), client.CloneRequest{User: "ann", File: db, Image: true, Destination: clone, Disposable: true, Private: clone != lasting, ExpiresIn: 3600})))
	}

	saveAndClone(lasting)
	saveAndClone(dir + "/job1")
	saveAndClone(dir + "/job2")
	wantImages(2)
	a.remove(lasting)
	wantImages(1)

	// No catalog has this image as a base.
	saveAndClone(dir + "/job3")
	a.backUpByHand(db)
	b.restore(RestoreAllOptions{Directory: dir, Follow: true}, map[string]Outcome{db: Updated})
	saveAndClone(dir + "/job4")
	wantImages(1)
}

// The owner deletes a bad image, and only a backup by hand records that. The standby site cannot delete its copy, and
// its last update is interrupted.
func testStandbyWithdrawsImage(t *testing.T, a, b *site) {
	const dir, db = "/withdrawn", "/withdrawn/db"
	ctx, follow := t.Context(), RestoreAllOptions{Directory: dir, Follow: true}
	job := client.BeginDraftRequest{File: db, Bytes: 1 << 30, Keep: 9, With: []string{"web"}}
	a.save(job, 1, 1)
	bad := a.save(job, 1, 2)
	a.backUp(dir)
	b.restore(follow, map[string]Outcome{db: Restored})
	b.must(b.API.HoldSnapshot(ctx, client.HoldSnapshotRequest{User: "ann", File: db, Name: bad.Name, Owner: "ann", Seconds: 3600}))

	a.must(a.API.DeleteSnapshot(ctx, client.DeleteSnapshotRequest{User: "ann", UUID: bad.UUID, Held: true}))
	a.backUpByHand(db)
	b.restore(follow, map[string]Outcome{db: Updated})
	b.wantGuests(db, "") // of the bad image

	a.save(job, 1, 3)
	a.backUp(dir)
	b.reject(func(query url.Values) bool { return query.Get("Action") == "CommitUpdate" })
	b.restore(follow, map[string]Outcome{db: Failed})
	b.intercept.Store(nil)
	b.must(failed(b.Failover(ctx, dir)))
	b.wantImage(db, "ann", blocks{0: 1})
	b.wantImage(db, "web", blocks{0: 1})
}

func testFailoverKeepsWritesAsImage(t *testing.T, a, b *site) {
	const dir, db = "/writtenimage", "/writtenimage/db"
	a.save(client.BeginDraftRequest{File: db, Bytes: 1 << 30}, 2, 1)
	a.backUp(dir)
	b.restore(RestoreAllOptions{Directory: dir, Follow: true}, map[string]Outcome{db: Restored})
	b.writeToStandby(db, 0, 3)
	b.must(b.keepWritesAsImage(t.Context(), b.info(db))) // a failover was interrupted after this step
	b.writeToStandby(db, 0, 2)

	failOver := func(ctx context.Context) error { return failed(b.Failover(ctx, dir)) }
	for n := int64(1); b.killedAt(n, failOver); n++ {
	}
	b.wantImage(db, "ann", blocks{0: 2, 1: 1})
}

// A failover must not take a failed comparison as proof that the volume was not written to.
func testFailoverKeepsUnknownWritesAsImage(t *testing.T, a, b *site) {
	const dir, db = "/unsureimage", "/unsureimage/db"
	a.save(client.BeginDraftRequest{File: db, Bytes: 1 << 30}, 2, 1)
	a.backUp(dir)
	b.restore(RestoreAllOptions{Directory: dir, Follow: true}, map[string]Outcome{db: Restored})
	b.writeToStandby(db, 0, 2)

	failComparison := func(r *http.Request, next http.RoundTripper) (*http.Response, error) {
		if query := r.URL.Query(); query.Get("Action") == "GetChangedRanges" {
			query.Del("File")
			r.URL.RawQuery = query.Encode()
		}
		return next.RoundTrip(r)
	}
	b.intercept.Store(&failComparison)
	_, err := b.Failover(t.Context(), dir)
	b.intercept.Store(nil)
	if err != nil {
		t.Fatal(err)
	}
	b.wantImage(db, "ann", blocks{0: 2, 1: 1})
}

// The first site has an image that no backup has. It is newer than the image that the second site serves.
func testWayBackWithImages(t *testing.T, a, b *site) {
	const dir, db = "/wayback", "/wayback/db"
	ctx, job := t.Context(), client.BeginDraftRequest{File: db, Bytes: 1 << 30, Keep: 9, With: []string{"web"}}
	follow, overwrite := RestoreAllOptions{Directory: dir, Follow: true}, RestoreAllOptions{Directory: dir, Follow: true, Overwrite: true}
	first := a.save(job, 2, 1)
	a.backUp(dir)
	b.restore(follow, map[string]Outcome{db: Restored})
	b.must(failed(b.Failover(ctx, dir)))
	b.backUp(dir)
	b.save(job, 1, 2)
	a.save(job, 1, 3)
	b.must(b.API.UnshareSnapshot(ctx, client.UnshareSnapshotRequest{User: "ann", File: db, Name: first.Name}))
	b.backUp(dir)

	a.restore(follow, map[string]Outcome{db: Failed})
	draft := a.beginDraft(job, 3, unsaved)
	if text, _ := a.restore(overwrite, map[string]Outcome{db: Failed}); !strings.Contains(text, draft.Export()) {
		t.Errorf("the refusal does not name the draft: %s", text)
	}
	a.discardDraft(draft)
	a.wantImage(db, "web", blocks{0: 3, 1: 1})

	a.restoreDespiteKills(overwrite, func() {})
	images := a.images(db)
	saved := images[len(images)-1].Name
	if got := a.read(db + "@" + saved); !strings.HasPrefix(saved, "before-overwrite") || !maps.Equal(got, blocks{0: 3, 1: 1}) {
		t.Errorf("snapshot %s has %v", saved, got)
	}
	if images[0].UUID != first.UUID {
		t.Errorf("the first site has lost its own image %s", first.Name)
	}

	b.backUp(dir)
	a.restore(follow, map[string]Outcome{db: Updated})
	a.must(failed(a.Failover(ctx, dir)))
	a.wantImage(db, "ann", blocks{0: 2, 1: 1})
	a.wantImage(db, "web", blocks{0: 2, 1: 1})
}

// Like an ordinary volume, a restored image volume accepts newer backups until it has content of its own.
func testRepeatedRestoreOfImages(t *testing.T, a, b *site) {
	const dir, db = "/repeated", "/repeated/db"
	all, job := RestoreAllOptions{Directory: dir}, client.BeginDraftRequest{File: db, Bytes: 1 << 30}
	a.save(job, 1, 1)
	a.backUp(dir)
	b.restore(all, map[string]Outcome{db: Restored})

	b.discardDraft(b.beginDraft(job, 2, unsaved))
	a.backUp(dir)
	b.restore(all, map[string]Outcome{db: Updated})
	b.wantImage(db, "ann", blocks{0: 1})

	b.save(job, 1, 2)
	a.backUp(dir)
	b.restore(all, map[string]Outcome{db: Failed})
	b.wantImage(db, "ann", blocks{0: 2})
}

// The cluster reports no changes once. A later backup of the same image heals its base and the standby site.
func testHealedImage(t *testing.T, a, b *site) {
	const dir, db = "/healedimage", "/healedimage/db"
	ctx, follow := t.Context(), RestoreAllOptions{Directory: dir, Follow: true}
	job := client.BeginDraftRequest{File: db, Bytes: 16 << 20, With: []string{"web"}}
	a.save(job, 2, 1)
	a.backUp(dir)
	image := a.save(job, 1, 2)
	a.backUpWithoutChanges(dir)
	b.restore(follow, map[string]Outcome{db: Restored})

	a.must(failed(a.BackupAll(ctx, dir, a.repo, &backup.Work{CheckPeriod: time.Microsecond})))
	b.restore(follow, map[string]Outcome{db: Updated})
	b.must(failed(b.Failover(ctx, dir)))
	b.wantImage(db, "web", blocks{0: 2, 1: 1})
	found, err := a.API.ListOverdueBackups(ctx, client.OverdueBackupsRequest{})
	if err != nil || !strings.Contains(found.DoubtfulText(), db) {
		t.Errorf("doubtful backups: %q, %v", found.DoubtfulText(), err)
	}

	base, err := a.repo.At(ctx, a.info(db).ID, micros(image.Time))
	b.must(err, b.Restore(ctx, base, b.repo, dir+"/base", new(backup.Work)))
	b.wantImage(dir+"/base", "ann", blocks{0: 2, 1: 1})
}

// openReleased replaces the site's repository by a copy of one that a release has written.
func (s *site) openReleased(fixture string) {
	s.t.Helper()
	copied := s.t.TempDir()
	s.must(os.CopyFS(copied, os.DirFS("../testdata/"+fixture)))

	at, err := place.Open(copied, os.Getenv)
	s.must(err)
	s.repo, err = backup.Open(s.t.Context(), at, nil, time.Minute, s.Log)
	s.must(err)
}

// Version 0.10.0 has backed up the directory /v010 after each of three saves, which filled block 0 with the values
// 1, 2 and 3, and were shared with web. The owner has then deleted the last image, and a fourth run has followed.
func testImagesOfVersion0100(t *testing.T, a, b *site) {
	const dir, db = "/v010", "/v010/db"
	ctx := t.Context()
	a.openReleased("v0.10.0/images")
	b.repo = a.repo

	a.prune()
	b.restore(RestoreAllOptions{Directory: dir, Follow: true}, map[string]Outcome{db: Restored})
	a.restore(RestoreAllOptions{Directory: dir, Shares: true}, map[string]Outcome{db: Restored})
	a.wantImage(db, "web", blocks{0: 2})

	a.backUp(dir)
	first := a.latest(db)
	a.save(client.BeginDraftRequest{File: db}, 2, 4)
	a.backUp(dir)
	if pruned := a.prune(); !slices.Contains(pruned.Deleted, first.String()) || len(pruned.Touched) > 0 {
		t.Errorf("the prune has returned %+v, and should have deleted %v", pruned, first)
	}
	b.restore(RestoreAllOptions{Directory: dir, Follow: true, From: first.Cluster}, map[string]Outcome{db: Updated})
	b.must(failed(b.Failover(ctx, dir)))
	b.wantImage(db, "web", blocks{0: 4, 1: 4})
}

// Version 0.11.0 has backed up the directory /v011, whose image was shared with web. A second image filled block 0 with
// the value 2, and was shared with eve. A backup of that volume alone has followed, so only its manifest names eve.
func testImagesOfVersion0110(t *testing.T, a, _ *site) {
	const dir, db = "/v011", "/v011/db"
	a.openReleased("v0.11.0/images")
	a.must(a.API.SetQuota(t.Context(), client.SetQuotaRequest{For: "eve", Size: 100})) // an earlier scenario has left her over quota

	a.prune()
	a.restore(RestoreAllOptions{Directory: dir, Shares: true}, map[string]Outcome{db: Restored})
	a.wantGuests(db, "+eve")
	a.wantImage(db, "eve", blocks{0: 2})
}
