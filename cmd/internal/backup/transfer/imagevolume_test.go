package transfer

import (
	"context"
	"maps"
	"strings"
	"testing"
	"time"

	"github.com/google/uuid"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/cmd/internal/backup"
)

// unsaved is the value of the blocks that no backup may store.
const unsaved = 99

// beginDraft begins a draft that keeps one image, and writes to count blocks from the first on.
func (s *site) beginDraft(request client.BeginDraftRequest, count int64, value byte) (draft client.Reservation) {
	s.t.Helper()
	ctx := s.t.Context()
	request.User, request.Machine, request.Device, request.ExpiresIn, request.Keep = "ann", "m", uuid.NewString(), 3600, max(request.Keep, 1)
	s.must(s.whileOccupied(ctx, func() (err error) { draft, err = s.API.BeginDraft(ctx, request); return err }))
	s.write(draft.Export(), 0, count, value)
	return draft
}

func (s *site) save(request client.BeginDraftRequest, count int64, value byte) client.Snapshot {
	s.t.Helper()
	saved, err := s.API.SaveDraft(s.t.Context(), client.SaveDraftRequest{User: "ann", UUID: s.beginDraft(request, count, value).UUID})
	s.must(err)
	return saved.Snapshots[0]
}

func (s *site) discardDraft(draft client.Reservation) {
	s.t.Helper()
	s.must(s.API.DeleteReservation(s.t.Context(), client.DeleteReservationRequest{User: "ann", UUID: draft.UUID}))
}

// wantImage checks that a volume is an image volume, and that a job of a user gets some content from it.
func (s *site) wantImage(volume, user string, want blocks) {
	s.t.Helper()
	if s.info(volume).Image == nil {
		s.t.Fatalf("%s is an ordinary volume", volume)
	}

	private := "/" + uuid.NewString()
	s.must(failed(s.API.Clone(s.t.Context(), client.CloneRequest{User: user, File: volume, Image: true, Destination: private, Disposable: true, Private: true, ExpiresIn: 3600})))
	if got := s.read(private); !maps.Equal(got, want) {
		s.t.Errorf("a job of %s on %s reads %v, want %v", user, volume, got, want)
	}
	s.remove(private)
}

func testImageVolume(t *testing.T, a, b *site) {
	const dir, cache = "/images", "/images/cache"
	ctx, job := t.Context(), client.BeginDraftRequest{File: cache}

	first := a.beginDraft(client.BeginDraftRequest{File: cache, Bytes: 1 << 30}, 1, unsaved)
	if results, err := a.BackupAll(ctx, dir, a.repo, new(backup.Work)); err != nil || outcomes(results)[cache] != Skipped {
		t.Fatalf("the backup of a volume without an image: %v, %v", results, err)
	}
	a.discardDraft(first)

	// A backup during a draft stores the image, and the next one only what a save has changed.
	a.save(client.BeginDraftRequest{File: cache, With: []string{"web"}}, 300, 1)
	draft := a.beginDraft(job, 400, unsaved)
	a.backUp(dir)
	b.restore(RestoreAllOptions{Directory: dir, Follow: true}, map[string]Outcome{cache: Restored})
	a.discardDraft(draft)
	before := time.Now()

	for value := byte(2); value <= 4; value++ {
		a.save(job, 1, unsaved)
		a.save(job, 2, value)
		w := new(backup.Work)
		a.must(failed(a.BackupAll(ctx, dir, a.repo, w)))
		if _, read, _ := w.Progress(); read > 100*4096 {
			t.Errorf("the backup of two blocks has read %d bytes", read)
		}
		b.restore(RestoreAllOptions{Directory: dir, Follow: true}, map[string]Outcome{cache: Updated})
	}
	for _, s := range []*site{a, b} {
		all, err := s.snapshots(ctx, cache)
		if images := shareable(all); err != nil || len(images) > 2 {
			t.Errorf("old images remain: %v, %v", images, err)
		}
	}
	if last := a.info(cache).Backup; last == nil || micros(last.Time).Before(before) {
		t.Errorf("the cluster has recorded the backup %+v", last)
	}

	want := a.read(cache + "@" + a.info(cache).Image.Newest)
	b.must(failed(b.Failover(ctx, dir)))
	b.wantImage(cache, "ann", want)
	b.wantImage(cache, "web", want)
	b.save(job, 1, 5)

	// The restored content is newer than the images that it replaces.
	notes, _ := b.restore(RestoreAllOptions{Directory: dir, Overwrite: true}, map[string]Outcome{cache: Updated})
	if !strings.Contains(notes, "image disable") {
		t.Errorf("the restore names no undo: %s", notes)
	}
	b.wantImage(cache, "ann", want)

	b.must(b.Restore(ctx, a.latest(cache), b.repo, "/images/single", new(backup.Work)))
	b.wantImage("/images/single", "ann", want)
}

func testBackupNamesKeptContent(t *testing.T, a, _ *site) {
	const dir, db = "/kept", "/kept/db"
	ctx, last := t.Context(), a.save(client.BeginDraftRequest{File: db, Bytes: 1 << 30}, 1, 1)
	a.must(a.API.DeleteSnapshot(ctx, client.DeleteSnapshotRequest{User: "ann", UUID: last.UUID}))

	results, err := a.BackupAll(ctx, dir, a.repo, new(backup.Work))
	if err != nil || outcomes(results)[db] != Skipped || !strings.Contains(results[0].Note, "image disable") {
		t.Errorf("the backup returned %v, %v", results, err)
	}
}

// The owner deletes the newest image, which has a backup. The restore is killed again and again.
func testDeletedImageIsNotRestored(t *testing.T, a, b *site) {
	const dir, db = "/badimage", "/badimage/db"
	ctx := t.Context()
	good := a.save(client.BeginDraftRequest{File: db, Bytes: 1 << 30}, 2, 1)
	bad := a.save(client.BeginDraftRequest{File: db, Keep: 2, Fresh: true}, 1, 2)
	a.wantImage(db, "ann", blocks{0: 2})
	a.backUp(dir)
	a.must(a.API.DeleteSnapshot(ctx, client.DeleteSnapshotRequest{User: "ann", UUID: bad.UUID, Held: true}))
	a.backUp(dir)
	a.prune()

	b.restoreDespiteKills(RestoreAllOptions{Directory: dir}, func() {})
	b.wantImage(db, "ann", blocks{0: 1, 1: 1})
	if newest := b.info(db).Image.Newest; newest != good.Name {
		t.Errorf("the newest image is %s, want %s", newest, good.Name)
	}

	a.discardDraft(a.beginDraft(client.BeginDraftRequest{File: db}, 1, unsaved))
	a.must(a.Export(ctx, db, "", func(d *Disk) error {
		first := make([]byte, 4096)
		err := d.ReadAt(ctx, first, 0)
		if first[0] != 1 {
			t.Errorf("the export begins with %d", first[0])
		}
		return err
	}))
}

// The source becomes an ordinary volume again, and the follower is killed again and again. A failover that still
// converted the standby volume would replace its content with the last image.
func testStandbyFollowsTheEndOfImages(t *testing.T, a, b *site) {
	const dir, db = "/noimages", "/noimages/db"
	ctx, follow := t.Context(), RestoreAllOptions{Directory: dir, Follow: true}
	a.save(client.BeginDraftRequest{File: db, Bytes: 1 << 30}, 1, 1)
	a.backUp(dir)
	b.restore(follow, map[string]Outcome{db: Restored})
	imageTime := b.info(db).Restored.Time

	a.must(a.whileOccupied(ctx, func() error { return a.API.DisableImages(ctx, client.DisableImagesRequest{User: "ann", File: db}) }))
	a.write(db, 0, 1, 2)
	a.backUp(dir)

	update := func(ctx context.Context) error { return failed(b.RestoreAll(ctx, b.repo, follow, new(backup.Work))) }
	for n := int64(5); b.killedAt(n, update); n++ {
		if f := b.info(db); f.ImagesPending && f.Restored.Time > imageTime {
			t.Fatalf("after request %d, the volume has the new content, but a failover would convert it", n)
		}
	}

	b.must(failed(b.Failover(ctx, dir)))
	if got := b.read(db); !maps.Equal(got, blocks{0: 2}) {
		t.Errorf("the volume has %v", got)
	}
}

// A backup is killed at each of its requests, and can leave its reservation. The next one still has its own time.
func testEachBackupOfAnImageCounts(t *testing.T, a, _ *site) {
	const db = "/sameimage/db"
	a.save(client.BeginDraftRequest{File: db, Bytes: 1 << 30}, 2, 1)
	a.backUpByHand(db)

	backUp := func(ctx context.Context) error { return failed(a.Backup(ctx, db, "", a.repo, new(backup.Work))) }
	for n := int64(1); a.killedAt(n, backUp); n++ {
		began, w := time.Now(), new(backup.Work)
		made, err := a.Backup(t.Context(), db, "", a.repo, w)
		a.must(err)
		if _, read, _ := w.Progress(); made.Time.Before(began) || read > 0 {
			t.Errorf("after a kill at request %d, the backup of %v has the time %v, and has read %d bytes", n, began, made.Time, read)
		}
	}
}

// Each run saves a deleted image volume that has a clone. A restore must not bring the volume back to life.
func testDeletedImageVolume(t *testing.T, a, b *site) {
	const dir, db, clone = "/deadimages", "/deadimages/db", "/deadimages/clone"
	a.save(client.BeginDraftRequest{File: db, Bytes: 1 << 30}, 1, 1)
	a.must(failed(a.API.Clone(t.Context(), client.CloneRequest{User: "ann", File: db, Image: true, Destination: clone})))
	a.must(a.whileOccupied(t.Context(), func() error {
		return a.API.DeleteFile(t.Context(), client.DeleteFileRequest{User: "ann", File: db, Deferred: true})
	}))
	a.backUp(dir)

	b.restore(RestoreAllOptions{Directory: dir}, map[string]Outcome{db: Restored, clone: Restored})
	if f, got := b.info(db), b.read(clone); !f.Deleting || !maps.Equal(got, blocks{0: 1}) {
		t.Errorf("restored %+v, with a clone that has %v", f, got)
	}
}
