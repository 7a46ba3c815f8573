package transfer

import (
	"context"
	"maps"
	"net/url"
	"testing"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/chunkserver/backup"
)

// The members of a group stay at one instant when a backup fails for one of them, and when a standby
// is killed at any point of an update.
func testGroup(t *testing.T, a, b *site) {
	const data, log = "/group/data/db", "/group/log"
	ctx, follow := t.Context(), RestoreAllOptions{Follow: true, Directory: "/group"}
	a.must(a.API.CreateDir(ctx, client.CreateDirRequest{User: "ann", File: "/group/data"}))
	for _, volume := range []string{data, log} {
		a.newVolume(volume, 1)
		a.must(a.API.GroupFile(ctx, client.GroupFileRequest{User: "ann", File: volume, Group: "pg"}))
	}
	a.must(a.API.SetSchedule(ctx, client.SetScheduleRequest{User: "ann", File: log, Every: 86400, Keep: "1"}))
	write := func(value byte) {
		a.write(data, 0, 1, value)
		a.write(log, 0, 1, value)
	}
	write(1)
	a.backUp("/group")
	b.restore(follow, map[string]Outcome{data: Restored, log: Restored})
	wantSame(a, b, "/group")

	// A backup of one directory takes the whole group. The next one fails for the log, and prune keeps only the latest.
	write(2)
	a.backUp("/group/data")
	write(3)
	a.reject(func(q url.Values) bool { return q.Get("Action") == "GetFileSnapshotInfo" && q.Get("File") == log })
	if failed(a.Backup(ctx, data, "", a.repo, new(backup.Work))) == nil {
		t.Error("the backup of a member succeeded without the other one")
	}
	a.intercept.Store(nil)
	a.prune()
	b.restore(follow, map[string]Outcome{data: Updated, log: Updated})
	found, err := a.repo.Find(ctx, data+"@latest")
	a.must(err)
	for range 2 {
		b.must(failed(b.RestoreSet(ctx, found, a.repo, "/set", "", new(backup.Work))))
	}
	for _, volume := range []string{data, log, "/set/data/db", "/set/log"} {
		if got := b.read(volume); got[0] != 2 {
			t.Fatalf("%s has %v, want the last complete set", volume, got)
		}
	}

	follow.Overwrite = true // to follow again after each failover
	for n, value, killed := int64(8), byte(3), true; killed; n, value = n+4, value+1 {
		write(value)
		a.backUp("/group")
		killed = b.killedAt(n, func(ctx context.Context) error { return failed(b.RestoreAll(ctx, a.repo, follow, new(backup.Work))) })
		b.must(failed(b.Failover(ctx, "/group/data")))
		if x, y := b.read(data), b.read(log); !maps.Equal(x, y) || !killed && x[0] != value {
			t.Fatalf("killed after %d requests, the failover gives %v and %v", n, x, y)
		}
		b.must(failed(b.RestoreAll(ctx, a.repo, follow, new(backup.Work))))
	}
	wantSame(a, b, "/group")
}
