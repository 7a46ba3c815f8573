package transfer

import (
	"slices"
	"testing"

	"github.com/localsnap/localsnap/api/client"
)

// Version 0.14.0 has accepted names that end in *, and has stored months as "m". Its catalogs must still restore.
func testCatalogWithRefusedInput(t *testing.T, a, b *site) {
	const dir, db = "/refused", "/refused/db"
	ctx := t.Context()
	a.newVolume(db, 1)
	a.write(db, 0, 1, 1)
	a.must(failed(a.API.CreateSnapshot(ctx, client.CreateSnapshotRequest{User: root, File: db, Name: "v1"})),
		a.API.ShareSnapshot(ctx, client.ShareSnapshotRequest{User: root, File: db, Name: "v1", With: []string{"web"}}))
	a.backUp(dir)

	catalogs, err := readCatalogs(ctx, a.repo, "")
	a.must(err)
	c := catalogs[0]
	v := &c.Volumes[0]
	v.Owner, v.Every, v.Keep = "owner-*", 300, "90m"
	v.Shares[0].With = append(v.Shares[0].With, "guest-*")
	c.Directories = []directoryEntry{{Path: dir, Owner: v.Owner}, {Path: dir + "/empty", Owner: "other-*"}}
	c.Quotas = []quotaEntry{{User: v.Owner, MaxSize: 5 << 30}}
	a.must(c.write(ctx, a.repo))

	b.restore(RestoreAllOptions{Directory: dir, Shares: true}, map[string]Outcome{db: Restored})
	b.wantOwner(v.Owner, db)
	if got := b.info(db).Schedule; got == nil || got.Keep != "90mo" {
		t.Errorf("the schedule is %+v", got)
	}
	if got := b.quota(v.Owner); got != 5<<30 {
		t.Errorf("the owner's quota is %d bytes", got)
	}
	if shared := b.sharedSnapshots(db); len(shared) != 1 || !slices.Equal(shared[0].SharedWith, []string{"web"}) {
		t.Errorf("the shared snapshots are %+v", shared)
	}
	b.must(b.API.CreateFile(ctx, client.CreateFileRequest{User: v.Owner, File: dir + "/new", Size: 1})) // it owns its directory
}
