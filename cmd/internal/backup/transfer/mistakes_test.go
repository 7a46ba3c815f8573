package transfer

import (
	"context"
	"errors"
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/cmd/internal/backup"
	"github.com/localsnap/localsnap/cmd/internal/backup/place"
	"github.com/localsnap/localsnap/cmd/internal/backup/place/placetest"
)

// These are scenarios of TestRecovery.

// omitting is a backend whose listings omit the objects whose names contain a text, if that is set.
type omitting struct {
	placetest.Memory
	text string
}

func (o *omitting) List(ctx context.Context, folder string) ([]place.Object, error) {
	found, err := o.Memory.List(ctx, folder)
	return slices.DeleteFunc(found, func(f place.Object) bool { return o.text != "" && strings.Contains(f.Name, o.text) }), err
}

// useOmitting gives both sites a new repository, and returns its backend.
func useOmitting(a, b *site) *omitting {
	at := new(omitting)
	a.must(backup.Init(a.t.Context(), at, nil))
	repo, err := backup.Open(a.t.Context(), at, nil, time.Minute, a.Log)
	a.must(err)
	a.repo, b.repo = repo, repo
	return at
}

func (s *site) wantFirstBlock(value byte, volumes ...string) {
	s.t.Helper()
	for _, volume := range volumes {
		if got := s.read(volume); !maps.Equal(got, blocks{0: value}) {
			s.t.Fatalf("%s has %v, want %d", volume, got, value)
		}
	}
}

func (s *site) latest(volume string) backup.Backup {
	s.t.Helper()
	b, err := s.repo.Latest(s.t.Context(), s.info(volume).ID)
	s.must(err)
	return b
}

// A script deletes all volumes, and the job runs before anyone notices.
func testMassDeletion(t *testing.T, a, b *site) {
	const dir, db, early, late = "/deletion/shop", "/deletion/shop/db", "/deletion/early", "/deletion/late"
	ctx, at := t.Context(), useOmitting(a, b)
	a.must(a.API.CreateDir(ctx, client.CreateDirRequest{User: "ann", File: dir}))
	a.newVolume(db, 1)
	a.newVolume(early, 1)
	a.must(a.API.ChangeOwner(ctx, client.ChangeOwnerRequest{File: dir, Owner: "bob"}),
		a.API.SetSchedule(ctx, client.SetScheduleRequest{User: root, File: db, Every: 86400, Keep: "9d", At: "02:00"}),
		a.API.SetPersistentVolume(ctx, client.SetPersistentVolumeRequest{User: root, File: db, PersistentVolume: client.PersistentVolume{Namespace: "shop", Claim: "orders"}}),
		a.API.LabelFile(ctx, client.LabelFileRequest{User: root, File: db, Label: "good"}))
	a.backUp("/deletion")
	a.remove(early)
	a.write(db, 0, 1, 1)
	a.backUp("/deletion")
	want, before := describeVolume(a.info(db)), RestoreAllOptions{Directory: "/deletion", At: time.Now()}

	a.write(db, 0, 1, 2)
	a.must(a.API.LabelFile(ctx, client.LabelFileRequest{User: root, File: db, Label: "bad"}))
	a.newVolume(late, 1)
	a.backUp("/deletion")
	for _, path := range []string{db, late, dir} {
		a.remove(path)
	}
	for _, failing := range []string{"get catalogs/", "put departed/"} {
		at.On = func(operation, name string, _ func()) error {
			if strings.HasPrefix(operation+" "+name, failing) {
				return errors.New("killed")
			}
			return nil
		}
		if failed(a.BackupAll(ctx, "/deletion", a.repo, new(backup.Work))) == nil {
			t.Fatalf("a run succeeded without %s", failing)
		}
	}
	at.On, at.text = nil, "catalogs/"
	a.backUp("/deletion")
	at.text = ""

	allSkipped := map[string]Outcome{db: Skipped, early: Skipped, late: Skipped}
	if text, _ := a.restore(RestoreAllOptions{}, allSkipped); !strings.Contains(text, "shop/orders") {
		t.Errorf("the results do not name the claim: %s", text)
	}
	for _, o := range []RestoreAllOptions{{At: time.Now()}, {Follow: true}, {At: before.At, Follow: true}, {At: before.At, Overwrite: true}} {
		if results, err := b.RestoreAll(ctx, b.repo, o, new(backup.Work)); err == nil {
			t.Fatalf("RestoreAll(%+v) = %+v", o, results)
		}
	}

	for n := int64(5); a.killedAt(n, func(ctx context.Context) error { return failed(a.RestoreAll(ctx, a.repo, before, new(backup.Work))) }); n++ {
	}
	a.restore(before, map[string]Outcome{early: Skipped, late: Skipped})
	a.wantFirstBlock(1, db)
	got := describeVolume(a.info(db))
	got.ID, got.Source = got.Source, ""
	if diff := cmp.Diff(want, got, cmp.AllowUnexported(volumeEntry{})); diff != "" {
		t.Errorf("(-deleted +restored):\n%s", diff)
	}
	if found, err := a.API.ListFile(ctx, client.ListFileRequest{User: root, File: dir}); err != nil || found.FileInfos[0].User != "bob" {
		t.Errorf("the directory is %+v, %v", found, err)
	}
}

// A restore to an earlier time takes a group from a complete set, and changes no volume that exists.
func testRewoundGroup(t *testing.T, a, b *site) {
	const db, log = "/rewind/db", "/rewind/log"
	ctx := t.Context()
	for _, volume := range []string{db, log} {
		a.newVolume(volume, 1)
		a.must(a.API.GroupFile(ctx, client.GroupFileRequest{User: "ann", File: volume, Group: "rewind"}))
	}
	after := make(map[byte]RestoreAllOptions)
	for value := byte(1); value <= 4; value++ {
		a.write(db, 0, 1, value)
		a.write(log, 0, 1, value)
		a.backUp("/rewind")
		if value%2 == 1 {
			a.must(a.repo.Delete(ctx, a.latest(log)))
		}
		after[value] = RestoreAllOptions{Directory: "/rewind", At: time.Now()}
	}

	b.restore(after[1], map[string]Outcome{db: Failed, log: Skipped})
	b.restore(after[3], map[string]Outcome{db: Restored, log: Restored})
	b.restore(after[4], map[string]Outcome{db: Skipped, log: Skipped})
	b.wantFirstBlock(2, db, log)

	a.must(a.API.SetSchedule(ctx, client.SetScheduleRequest{User: root, File: db, Every: 86400, Keep: "9d", At: "02:00"}))
	a.remove(log)
	a.newVolume(log, 1)
	a.restore(after[2], map[string]Outcome{db: Skipped, log: Failed})
	a.remove(log)
	text, _ := a.restore(after[2], map[string]Outcome{db: Skipped, log: Restored})
	a.wantFirstBlock(4, db)
	a.wantFirstBlock(2, log)
	if s := a.info(db).Schedule; s == nil || s.At != "02:00" || !strings.Contains(text, "may not match") {
		t.Errorf("the other member is %+v after %s", a.info(db), text)
	}
}

// A standby volume returns to an older backup only if the newer one was deleted on purpose.
func testStandbyListings(t *testing.T, a, b *site) {
	const db = "/listings/db"
	ctx, at, follow := t.Context(), useOmitting(a, b), RestoreAllOptions{Follow: true, Directory: "/listings"}
	a.newVolume(db, 1)
	for value := byte(1); value <= 2; value++ {
		a.write(db, 0, 1, value)
		a.backUp("/listings")
	}
	b.restore(follow, map[string]Outcome{db: Restored})
	newest := a.latest(db)
	stamp := newest.Time.UTC().Format("04-05.000000z")

	for _, at.text = range []string{stamp, "backups/", "catalogs/"} {
		if results, err := b.RestoreAll(ctx, b.repo, follow, new(backup.Work)); err == nil {
			t.Errorf("without %s: %+v", at.text, results)
		}
		a.must(a.deleteOrphans(ctx, db, a.repo))
	}
	if left, err := a.snapshots(ctx, db); err != nil || len(left) != 1 {
		t.Errorf("the base of the next backup is gone: %v, %v", left, err)
	}

	at.text = ""
	for name := range at.Objects() {
		if strings.HasPrefix(name, "backups/") && strings.HasSuffix(name, stamp) {
			a.must(at.Delete(ctx, name))
		}
	}
	b.restore(follow, map[string]Outcome{db: Failed})
	b.wantFirstBlock(2, db)

	a.must(a.repo.Delete(ctx, newest))
	b.restore(follow, map[string]Outcome{db: Updated})
	b.wantFirstBlock(1, db)
	b.remove(db)
}

// A standby group returns to an older set only if a backup of the newer set was deleted on purpose.
func testStandbySetListings(t *testing.T, a, b *site) {
	const db, log = "/setlistings/db", "/setlistings/log"
	ctx, at, follow := t.Context(), useOmitting(a, b), RestoreAllOptions{Follow: true, Directory: "/setlistings"}
	for _, volume := range []string{db, log} {
		a.newVolume(volume, 1)
		a.must(a.API.GroupFile(ctx, client.GroupFileRequest{User: "ann", File: volume, Group: "setlistings"}))
	}
	a.backUp("/setlistings")
	a.backUp("/setlistings")
	b.restore(follow, map[string]Outcome{db: Restored, log: Restored})

	newest := a.latest(log)
	before := at.Objects()
	a.must(a.repo.Delete(ctx, newest))
	for name, data := range before {
		if strings.HasPrefix(name, "ledger/") { // so the deletion is not recorded
			a.must(at.Put(ctx, name, data))
		}
	}
	b.restore(follow, map[string]Outcome{log: Failed})
	if f := b.info(db); f.Mark != "" {
		t.Errorf("an update of the other member has begun: %+v", f)
	}

	a.must(a.repo.Delete(ctx, newest))
	b.restore(follow, map[string]Outcome{db: Updated, log: Updated})
}

// A volume whose latest manifest is lost fails, also in a group. The others get their latest data, and an earlier time still works.
func testLostManifest(t *testing.T, a, b *site) {
	const alone, member, other = "/lost/alone", "/lost/member", "/lost/other"
	ctx, at := t.Context(), useOmitting(a, b)
	a.newVolume(alone, 1)
	a.newMember(member, "lost")
	a.newMember(other, "lost")
	backUp := func(value byte) {
		for _, volume := range []string{alone, member, other} {
			a.write(volume, 0, 1, value)
		}
		a.backUp("/lost")
	}
	backUp(1)
	first, left := time.Now(), []backup.Backup{a.latest(alone), a.latest(member)}
	before := at.Objects()
	backUp(2)

	intact := a.latest(other)
	for name, data := range at.Objects() {
		if _, old := before[name]; old || !strings.HasPrefix(name, "backups/") {
			continue
		}
		a.must(at.Delete(ctx, name))
		if _, err := a.repo.At(ctx, intact.ID, intact.Time); err != nil {
			a.must(at.Put(ctx, name, data))
		}
	}

	text, _ := b.restore(RestoreAllOptions{Directory: "/lost"}, map[string]Outcome{alone: Failed, member: Failed, other: Restored})
	for _, older := range left {
		if !strings.Contains(text, "that is left is "+older.String()) {
			t.Errorf("the results do not name %v: %s", older, text)
		}
	}
	b.wantFirstBlock(2, other)
	b.restore(RestoreAllOptions{Directory: "/lost", At: first}, map[string]Outcome{alone: Restored, member: Restored, other: Skipped})
	b.wantFirstBlock(1, alone, member)

	candidates, err := a.repo.Find(ctx, other)
	a.must(err)
	if _, err := b.latestSet(ctx, candidates, b.repo); !errors.Is(err, backup.ErrDamaged) {
		t.Errorf("the restore of the group: %v", err)
	}
}

// The manifests of versions before 0.8.0 have no settings, so those come from the last catalog entry.
func TestEntryOfOlderManifest(t *testing.T) {
	t.Parallel()
	b := backup.Backup{Volume: "/then", ID: "1", Time: time.Unix(2, 0)}
	last := volumeEntry{Path: "/now", ID: "1", Pool: "fast", Label: "web", Parent: "2", Bases: entries[baseEntry]{{Time: time.Unix(1, 0)}, {Time: time.Unix(3, 0)}}}
	want := last
	want.Path, want.Bases, want.ownedAt = b.Volume, last.Bases[:1], b.Time
	if diff := cmp.Diff(want, new(catalog).entryOf(b, last), cmp.AllowUnexported(volumeEntry{})); diff != "" {
		t.Errorf("(-want +got):\n%s", diff)
	}
	c := &catalog{Pools: entries[poolEntry]{{Name: "other"}}}
	if got := c.entryOf(b, volumeEntry{}); !got.implied || got.Pool != defaultPool {
		t.Errorf("without an entry: %+v", got)
	}
}

// The time of a backup, as it is printed, selects that backup.
func TestCutoff(t *testing.T) {
	t.Parallel()
	for at, want := range map[time.Time]time.Time{time.Unix(5, 0): time.Unix(6, -1), time.Unix(5, 7): time.Unix(5, 7)} {
		if got := (RestoreAllOptions{At: at}).cutoff(); !got.Equal(want) {
			t.Errorf("the cutoff of %v is %v, want %v", at, got, want)
		}
	}
}

// A volume whose last backup is from second 2 counts as gone at second 5 only if a run has missed it in between.
func TestWasGone(t *testing.T) {
	t.Parallel()
	for _, tt := range []struct {
		directory                    string
		cataloged, departed, deleted int64
		want                         bool
	}{
		{"/", 4, 0, 0, true}, {"/other", 4, 0, 0, false}, {"/", 9, 4, 0, true}, {"/", 9, 0, 4, true}, {"/", 9, 6, 4, false}, {"/", 9, 1, 0, false},
	} {
		second := func(n int64) time.Time { return time.Time{}.Add(time.Duration(n) * time.Second) }
		job := &clusterRestore{catalog: mergeCatalogs([]*catalog{{Directory: tt.directory, User: root, Time: second(tt.cataloged)}})}
		job.At = second(5)
		v := backup.Other{Latest: backup.Backup{Volume: "/db", Time: second(2)}, Deleted: second(tt.deleted)}
		if got := job.wasGone(v, departure{Gone: second(tt.departed)}); got != tt.want {
			t.Errorf("%+v: got %v", tt, got)
		}
	}
}
