package transfer

import (
	"context"
	"errors"
	"maps"
	"net/url"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/cmd/internal/backup"
)

// These are scenarios of TestRecovery.

// A volume that has a backup, but is not in the catalog, is restored or named.
func testUncataloged(t *testing.T, a, b *site) {
	ctx, options := t.Context(), RestoreAllOptions{Directory: "/uncataloged"}
	alone := func(volume string) {
		t.Helper()
		a.newVolume(volume, 1)
		a.write(volume, 0, 1, 7)
		a.must(failed(a.Backup(ctx, volume, "", a.repo, new(backup.Work))))
	}
	alone("/uncataloged/deleted")
	a.remove("/uncataloged/deleted")
	alone("/uncataloged/listed")
	a.backUp("/uncataloged")
	a.must(a.API.CreateDir(ctx, client.CreateDirRequest{User: "ann", File: "/uncataloged/dir"}))
	alone("/uncataloged/dir/new")
	old := backup.Backup{Volume: "/uncataloged/old", ID: "1", User: "ann", Time: time.Now().Truncate(time.Microsecond)} // as earlier versions write it
	a.must(failed(a.repo.Create(ctx, old, emptySource{}, new(backup.Work))))
	b.restore(options, map[string]Outcome{"/uncataloged/listed": Restored, "/uncataloged/dir/new": Restored, old.Volume: Skipped, "/uncataloged/deleted": Skipped})
	wantSame(a, b, "/uncataloged")

	a.remove("/uncataloged/listed")
	alone("/uncataloged/listed")
	b.restore(options, map[string]Outcome{"/uncataloged/listed": Failed, old.Volume: Skipped, "/uncataloged/deleted": Skipped})
}

// A volume whose first update has failed holds no backup, so its result has no time.
func testNeverUpdated(t *testing.T, a, b *site) {
	const db, other = "/neverupdated/db", "/neverupdated/other"
	options := RestoreAllOptions{Directory: "/neverupdated", Follow: true}
	a.newVolume(db, 1)
	a.backUp(options.Directory)
	b.reject(func(query url.Values) bool { return query.Get("Action") == "CommitUpdate" })
	b.restore(options, map[string]Outcome{db: Failed})
	b.intercept.Store(nil)

	a.remove(db)
	a.newVolume(other, 1)
	a.backUp(options.Directory)
	results, err := b.RestoreAll(t.Context(), b.repo, options, new(backup.Work))
	b.must(err)

	hasNoTime := func(r Result) bool { return r.Volume == db && r.Outcome == Skipped && r.Time.IsZero() }
	if !slices.ContainsFunc(results, hasNoTime) {
		t.Errorf("RestoreAll = %+v", results)
	}
}

// emptySource is the snapshot of a volume of no size.
type emptySource struct{ backup.Source }

func (emptySource) Origins(context.Context) ([]string, error) { return nil, nil }

// The quota of root limits the restore of no other user's volume.
func testQuotaOfRoot(t *testing.T, a, b *site) {
	ctx := t.Context()
	a.newVolume("/quota/db", 2)
	a.backUp("/quota")
	b.must(b.API.SetQuota(ctx, client.SetQuotaRequest{For: root, Size: 1}))
	b.restore(RestoreAllOptions{Directory: "/quota"}, map[string]Outcome{"/quota/db": Restored})
	made, err := a.repo.Latest(ctx, a.info("/quota/db").ID)
	b.must(err, b.Restore(ctx, made, b.repo, "/quota/copy", new(backup.Work)), b.API.SetQuota(ctx, client.SetQuotaRequest{For: root}))
}

// A directory that cannot be listed, as a long path on an older server, stops no other volume. Neither
// does it hide the earlier backups of its own.
func testUnlisted(t *testing.T, a, b *site) {
	ctx := t.Context()
	a.must(a.API.CreateDir(ctx, client.CreateDirRequest{User: "ann", File: "/unlisted/bad"}))
	a.newVolume("/unlisted/bad/v", 1)
	a.backUp("/unlisted")
	a.newVolume("/unlisted/good", 1)
	a.reject(func(query url.Values) bool { return query.Get("Dir") == "/unlisted/bad" })
	results, err := a.BackupAll(ctx, "/unlisted", a.repo, new(backup.Work))
	a.intercept.Store(nil)
	if want := map[string]Outcome{"/unlisted/bad": Failed, "/unlisted/good": BackedUp}; err == nil || !maps.Equal(outcomes(results), want) {
		t.Fatalf("BackupAll = %+v, %v; want %v", results, err, want)
	}
	b.restore(RestoreAllOptions{Directory: "/unlisted"}, map[string]Outcome{"/unlisted/bad/v": Restored, "/unlisted/good": Restored})
}

// Without a gateway, an operation fails within FirstPatience and leaves nothing behind.
func testNoGateway(t *testing.T, a, _ *site) {
	ctx, c := t.Context(), a.withoutGateway()
	a.newVolume("/gateway/v", 1)
	a.write("/gateway/v", 0, 1, 1)
	unused := func(*Disk) error { return nil }
	errs := map[string]error{
		"import": c.Import(ctx, ImportOptions{Volume: "/gateway/new"}, unused),
		"export": c.Export(ctx, "/gateway/v", "", unused),
		"backup": failed(c.BackupAll(ctx, "/gateway", a.repo, new(backup.Work))),
	}
	made, err := a.Backup(ctx, "/gateway/v", "", a.repo, new(backup.Work))
	a.must(err)
	errs["restore"] = c.Restore(ctx, made, a.repo, "/gateway/new", new(backup.Work))
	for what, err := range errs {
		if !errors.Is(err, errNoGateway) {
			t.Fatalf("%s: %v", what, err)
		}
		if worksWithToken := what == "import" || what == "export"; strings.Contains(err.Error(), "token create --data") != worksWithToken {
			t.Errorf("%s has the wrong advice: %v", what, err)
		}
	}
	if files, err := a.walk(ctx, "/gateway", nil); err != nil || len(files) != 1 {
		t.Errorf("after the attempts: %+v, %v", files, err)
	}
	c.Gateway = a.Gateway
	if err := errors.Join(c.reachGateway(ctx), c.checkOutage(time.Minute, nil)); err != nil {
		t.Errorf("a gateway that has responded gets less than Patience: %v", err)
	}
}
