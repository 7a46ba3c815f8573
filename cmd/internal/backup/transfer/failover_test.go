package transfer

import (
	"context"
	"fmt"
	"log/slog"
	"maps"
	"net/url"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/google/go-cmp/cmp/cmpopts"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/cmd/internal/backup"
)

// siteOwner has volumes and a quota only in testFailoverAndBack.
const siteOwner = "sam"

// change gives /sites one more day of use. Each day creates, writes, renames and deletes a volume, and
// changes every kind of setting.
func (s *site) change(day uint64) {
	s.t.Helper()
	ctx, api, dir := s.t.Context(), s.API, fmt.Sprint("/sites/day", day)
	s.must(api.CreateDir(ctx, client.CreateDirRequest{User: root, File: dir}), api.ChangeOwner(ctx, client.ChangeOwnerRequest{File: dir, Owner: siteOwner}),
		api.SetQuota(ctx, client.SetQuotaRequest{For: siteOwner, Size: 100 + day}),
		api.CreateFile(ctx, client.CreateFileRequest{User: siteOwner, File: dir + "/new", Size: 1}),
		api.ChangeOwner(ctx, client.ChangeOwnerRequest{File: "/sites/shared", Owner: fmt.Sprint("team", day)}),
		api.Extend(ctx, client.ExtendRequest{User: root, File: "/sites/db", Size: 1 + day}),
		api.LabelFile(ctx, client.LabelFileRequest{User: root, File: "/sites/db", Label: dir}),
		api.SetSchedule(ctx, client.SetScheduleRequest{User: root, File: "/sites/db", Every: 3600 * day, Keep: "1"}),
		api.LimitFile(ctx, client.LimitFileRequest{User: root, File: "/sites/db", Limit: client.Limit{IOPS: 90000 + day}}),
		api.ExpectBackup(ctx, client.ExpectBackupRequest{User: root, File: "/sites/db", MaxAge: 600 * day}),
		api.LabelFile(ctx, client.LabelFileRequest{User: root, File: fmt.Sprint("/sites/frozen", day-1), Label: dir}),
		api.Rename(ctx, client.RenameRequest{User: root, File: fmt.Sprint("/sites/frozen", day-1), Destination: fmt.Sprint("/sites/frozen", day)}))
	s.write("/sites/db", int64(day), 2, byte(day))
	s.write(dir+"/new", 0, 1, byte(day))
	if day > 1 { // yesterday's volume replaces that of the day before
		s.remove("/sites/current")
		s.must(api.Rename(ctx, client.RenameRequest{User: root, File: fmt.Sprint("/sites/day", day-1, "/new"), Destination: "/sites/current"}))
	}
}

func (s *site) quota(user string) uint64 {
	s.t.Helper()
	found, err := s.API.GetQuota(s.t.Context(), client.QuotaRequest{User: user})
	s.must(err)
	return found.Quota.MaxSize
}

// wantRefused checks that do fails, and changes no volume or directory, nor the quota of siteOwner.
func (s *site) wantRefused(what string, do func() error) {
	s.t.Helper()
	describe := func() []any {
		files, err := s.walk(s.t.Context(), "/", nil)
		s.must(err)
		for i := range files {
			files[i].Space = nil
		}
		return []any{files, s.quota(siteOwner)}
	}
	before := describe()
	if do() == nil {
		s.t.Fatalf("%s succeeded", what)
	}
	if diff := cmp.Diff(before, describe()); diff != "" {
		s.t.Fatalf("%s failed, but changed the cluster (-before +after):\n%s", what, diff)
	}
}

// withoutGateway returns the site's connection with an address at which nothing listens.
func (s *site) withoutGateway() *Cluster {
	c := *s.Cluster
	c.Gateway.Address, c.FirstPatience, c.reached = filepath.Join(s.t.TempDir(), "none"), time.Nanosecond, 0
	return &c
}

// The steps of docs/protect/standby-site.md keep both sites equal while volumes and settings change. Each
// command is first run in a way that must be refused.
func testFailoverAndBack(t *testing.T, a, b *site) {
	ctx := t.Context()
	restore := func(c *Cluster, overwrite bool) ([]Result, error) {
		return c.RestoreAll(ctx, a.repo, RestoreAllOptions{Follow: true, Directory: "/sites", Overwrite: overwrite}, new(backup.Work))
	}
	follow := func(to, from *site, overwrite bool) {
		t.Helper()
		to.wantRefused("following without a gateway", func() error { return failed(restore(to.withoutGateway(), overwrite)) })
		if overwrite {
			to.wantRefused("following in service", func() error { return failed(restore(to.Cluster, false)) })
		}
		results, err := restore(to.Cluster, overwrite)
		to.must(err)
		for _, r := range results {
			if r.Outcome == Skipped {
				to.must(to.API.Rename(ctx, client.RenameRequest{User: root, File: r.Volume, Destination: "/gone-" + to.info(r.Volume).ID}))
			}
		}
		wantSame(from, to, "/sites", cmpopts.IgnoreFields(volumeEntry{}, "ReadOnly")) // which a failover sets
		if got, want := to.quota(siteOwner), from.quota(siteOwner); got != want {
			t.Fatalf("the quota is %d, want %d", got, want)
		}
	}
	work := func(s *site, day uint64) {
		t.Helper()
		s.change(day)
		s.wantRefused("a backup without a gateway", func() error {
			return failed(s.withoutGateway().Backup(ctx, "/sites/db", "", s.repo, new(backup.Work)))
		})
		s.backUp("/sites")
	}
	failOver := func(s *site) {
		t.Helper()
		s.wantRefused("a failover of another directory", func() error { return failed(s.Failover(ctx, "/sites/shared")) })
		s.must(failed(s.Failover(ctx, "/sites")))
	}

	for _, name := range []string{"db", "gold", "current"} {
		a.newVolume("/sites/"+name, 1)
	}
	a.must(a.API.CreateDir(ctx, client.CreateDirRequest{User: "ann", File: "/sites/shared"}),
		a.API.ChangeOwner(ctx, client.ChangeOwnerRequest{File: "/sites/current", Owner: siteOwner}),
		failed(a.API.CreateSnapshot(ctx, client.CreateSnapshotRequest{User: "ann", File: "/sites/gold", Name: "v1"})),
		failed(a.API.Clone(ctx, client.CloneRequest{User: "ann", File: "/sites/gold", Name: "v1", Destination: "/sites/frozen0", Readonly: true})))
	work(a, 1)
	follow(b, a, false)
	work(a, 2)
	follow(b, a, false)
	failOver(b)
	wantSame(a, b, "/sites")

	// The timers that should have been disabled run: site B's follows, and site A's backs up.
	a.write("/sites/db", 50, 1, 50)
	a.backUp("/sites")
	var log strings.Builder
	watched := *b.Cluster
	watched.Log = slog.New(slog.NewTextHandler(&log, nil))
	found, err := a.repo.Find(ctx, "/sites/db@latest")
	b.must(err, failed(watched.Choose(ctx, found, "/sites/copy")))
	if !strings.Contains(log.String(), "took over") {
		t.Errorf("the backup of the lost site is chosen with the warnings %q", &log)
	}
	work(b, 3)
	b.wantRefused("following after the failover", func() error { return failed(restore(b.Cluster, false)) })
	a.backUp("/sites")
	if found, err := a.repo.Find(ctx, "/sites/db@latest"); err == nil {
		t.Errorf("@latest selects %v, of the lost site", found[len(found)-1])
	}

	// The way back.
	follow(a, b, true)
	work(b, 4)
	follow(a, b, false)
	failOver(a)
	wantSame(b, a, "/sites")
	work(a, 5)
	follow(b, a, true)
	if found, err := a.repo.Find(ctx, "/sites/db@latest"); err != nil || found[len(found)-1].ID != a.info("/sites/db").ID {
		t.Errorf("after the way back, @latest selects %v, %v", found, err)
	}
}

// wantFailover checks the outcomes of a failover, and whether it fails.
func (s *site) wantFailover(at string, o FailoverOptions, want map[string]Outcome, wantErr bool) {
	s.t.Helper()
	results, err := s.FailoverWith(s.t.Context(), at, o)
	if !maps.Equal(outcomes(results), want) || (err != nil) != wantErr {
		s.t.Fatalf("the failover of %s with %+v: %+v, %v; want %v", at, o, results, err, want)
	}
}

// followEmptyCatalog repeats a follow run that is killed at each request in turn. The last one reports that no volume is left.
func (s *site) followEmptyCatalog(o RestoreAllOptions) {
	follow := func(ctx context.Context) error {
		_, err := s.RestoreAll(ctx, s.repo, o, new(backup.Work))
		if err == nil || !strings.Contains(err.Error(), "has no volumes") {
			return fmt.Errorf("the run of an empty catalog has ended with: %v", err)
		}
		return nil
	}
	for n := int64(1); s.killedAt(n, follow); n++ {
	}
}

// A failover leaves the copies of deleted volumes on standby, until the source has them again or the operator asks for them.
func testFailoverLeavesDeleted(t *testing.T, a, b *site) {
	const back, binned, purged = "/gone/back", "/gone/binned", "/gone/purged"
	ctx, follow := t.Context(), RestoreAllOptions{Follow: true, Directory: "/gone"}
	for _, volume := range []string{back, binned, purged} {
		a.newVolume(volume, 1)
	}
	a.backUp("/gone")
	b.restore(follow, map[string]Outcome{back: Restored, binned: Restored, purged: Restored})

	id := a.info(back).ID
	for _, volume := range []string{back, binned, purged} {
		a.destroy(a.info(volume), volume == purged)
	}
	a.backUp("/gone")
	b.followEmptyCatalog(follow)
	b.wantFailover("/gone", FailoverOptions{}, map[string]Outcome{back: Skipped, binned: Skipped, purged: Skipped}, true)

	// The volume counts as live again even if its update fails.
	found, err := a.API.ListFile(ctx, client.ListFileRequest{User: root, ID: id})
	a.must(err)
	a.must(a.API.RestoreFile(ctx, client.RestoreFileRequest{User: root, File: found.FileInfos[0].File}))
	a.backUp("/gone")
	b.reject(func(query url.Values) bool { return query.Get("Action") == "BeginUpdate" })
	b.restore(follow, map[string]Outcome{back: Failed, binned: Skipped, purged: Skipped})
	b.intercept.Store(nil)

	b.wantFailover("/gone", FailoverOptions{}, map[string]Outcome{back: Activated, binned: Skipped, purged: Skipped}, false)
	b.wantFailover(binned, FailoverOptions{IncludeDeleted: true}, map[string]Outcome{binned: Activated}, false)
	b.wantFailover("/gone", FailoverOptions{IncludeDeleted: true}, map[string]Outcome{purged: Activated}, false)
}

// A volume that has left the catalog's directory, or whose directory could not be listed, is not deleted.
func testAbsenceIsNoDeletion(t *testing.T, a, b *site) {
	const moved, unlisted = "/moved/db", "/moved/dir/db"
	ctx, follow := t.Context(), RestoreAllOptions{Follow: true, Directory: "/moved"}
	a.must(a.API.CreateDir(ctx, client.CreateDirRequest{User: "bob", File: "/moved-dir"}),
		a.API.CreateDir(ctx, client.CreateDirRequest{User: root, File: "/moved/dir"}), a.API.ChangeOwner(ctx, client.ChangeOwnerRequest{File: "/moved/dir", Owner: "bob"}),
		a.API.CreateFile(ctx, client.CreateFileRequest{User: "bob", File: unlisted, Size: 1}))
	a.newVolume(moved, 1)
	a.backUp("/moved")
	b.restore(follow, map[string]Outcome{moved: Restored, unlisted: Restored})

	a.patiently(func() error {
		return a.API.Rename(ctx, client.RenameRequest{User: root, File: moved, Destination: "/moved-dir/db"})
	})
	a.reject(func(query url.Values) bool { return query.Get("Dir") == "/moved/dir" })
	if _, err := a.BackupAll(ctx, "/moved", a.repo, new(backup.Work)); err == nil {
		t.Fatal("the run has listed all directories")
	}
	a.intercept.Store(nil)

	b.must(failed(b.RestoreAll(ctx, b.repo, follow, new(backup.Work))))
	b.wantFailover("/moved", FailoverOptions{}, map[string]Outcome{moved: Activated, unlisted: Activated}, false)
}

// A standby volume is read-only for NBD clients, and refuses a disk that writes. Its updates therefore continue.
func testStandbyRefusesWriters(t *testing.T, a, b *site) {
	const db = "/readers/db"
	ctx, follow := t.Context(), RestoreAllOptions{Follow: true, Directory: "/readers"}
	a.newVolume(db, 1)
	a.write(db, 0, 1, 1)
	a.backUp("/readers")
	b.restore(follow, map[string]Outcome{db: Restored})

	_, err := b.API.CreateReservation(ctx, client.CreateReservationRequest{User: "ann", File: db, Machine: "m", Device: "d"})
	if !client.Refused(err, client.NotSupported) || !strings.Contains(err.Error(), "attach or clone its snapshot "+db+"@") {
		t.Errorf("a writing disk: %v", err)
	}
	remote, err := b.Gateway.Open(ctx, db)
	b.must(err)
	if !remote.Info().ReadOnly {
		t.Error("an NBD client may write")
	}
	remote.Close(true)
	b.wantFirstBlock(1, db)

	a.backUp("/readers")
	b.restore(follow, map[string]Outcome{db: Updated})
}
