package transfer

import (
	"context"
	"maps"
	"net/url"
	"slices"
	"testing"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/cmd/internal/backup"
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
	a.must(a.API.SetSchedule(ctx, client.SetScheduleRequest{User: "ann", File: log, Every: 86400, Keep: "1", At: "03:00"}))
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

// newMember creates a small volume in the group name, whose first block has the value 1.
func (s *site) newMember(volume, name string) {
	s.t.Helper()
	s.must(s.API.CreateFile(s.t.Context(), client.CreateFileRequest{User: "ann", File: volume, Bytes: 17 << 20}),
		s.API.GroupFile(s.t.Context(), client.GroupFileRequest{User: "ann", File: volume, Group: name}))
	s.encrypt(volume)
}

// A group that cannot be snapshotted still gets backups. They neither count as a set nor displace the last one.
func testGroupWithoutSet(t *testing.T, a, b *site) {
	const data, log, late = "/noset/db", "/noset/log", "/noset/new"
	ctx := t.Context()
	a.Job = "nightly"
	defer func() { a.Job = "" }()
	a.newMember(data, "noset")
	a.newMember(log, "noset")
	a.backUp("/noset")
	a.newMember(late, "noset")
	a.write(data, 0, 1, 2)
	a.reject(func(q url.Values) bool { return q.Get("Action") == "SnapshotGroup" })
	results, err := a.BackupAll(ctx, "/noset", a.repo, new(backup.Work))
	a.intercept.Store(nil)
	if want := map[string]Outcome{data: Failed, log: Failed, late: Failed}; err == nil || !maps.Equal(outcomes(results), want) {
		t.Errorf("BackupAll = %+v, %v", results, err)
	}
	a.prune()
	all, err := a.repo.List(ctx)
	if err != nil || len(all) != 5 || slices.ContainsFunc(all, func(b backup.Backup) bool { return b.Job != "nightly" || !b.Encrypted }) {
		t.Fatalf("the backups are %+v (%v), want a set of two and three others", all, err)
	}
	b.restore(RestoreAllOptions{Directory: "/noset"}, map[string]Outcome{data: Restored, log: Restored, late: Failed})
	if old, alone := b.read(data), b.read(late); old[0] != 1 || alone[0] != 1 {
		t.Errorf("restored %v and %v, want the set and the only backup of the new member", old, alone)
	}
}

// Clones of a member are restored as clones, inside its group and outside.
func testGroupClones(t *testing.T, a, b *site) {
	const data, inside, outside = "/kin/db", "/kin/inside", "/kin/outside"
	ctx, follow := t.Context(), RestoreAllOptions{Follow: true, Directory: "/kin"}
	a.newMember(data, "kin")
	a.must(failed(a.API.CreateSnapshot(ctx, client.CreateSnapshotRequest{User: "ann", File: data, Name: "v1"})))
	for _, clone := range []string{inside, outside} {
		a.must(failed(a.API.Clone(ctx, client.CloneRequest{User: "ann", File: data, Name: "v1", Destination: clone})))
	}
	a.must(a.API.GroupFile(ctx, client.GroupFileRequest{User: "ann", File: inside, Group: "kin"}))
	for i, outcome := range []Outcome{Restored, Updated} {
		a.write(data, 1, 1, byte(2+i))
		a.write(inside, 2, 1, byte(2+i))
		a.backUp("/kin")
		b.restore(follow, map[string]Outcome{data: outcome, inside: outcome, outside: outcome})
		wantSame(a, b, "/kin")
	}
}

// The restore of a set resumes after a failure of any of the requests that complete a member.
func testResumedSet(t *testing.T, a, b *site) {
	ctx := t.Context()
	a.newMember("/resumed/db", "resumed")
	a.backUp("/resumed")
	found, err := a.repo.Find(ctx, "/resumed/db")
	a.must(err)
	for _, action := range []string{"GroupFile", "DeleteReservation"} {
		dir := "/resumed-" + action
		b.reject(func(q url.Values) bool { return q.Get("Action") == action })
		if failed(b.RestoreSet(ctx, found, a.repo, dir, "", new(backup.Work))) == nil {
			t.Errorf("the restore did not need %s", action)
		}
		b.intercept.Store(nil)
		b.must(failed(b.RestoreSet(ctx, found, a.repo, dir, "", new(backup.Work))))
		held, err := b.API.GetReservations(ctx, client.ReservationsRequest{User: root, File: dir + "/db"})
		if f := b.info(dir + "/db"); err != nil || f.Group == "" || f.Mark != "" || len(held.Reservations) > 0 {
			t.Errorf("after a failure of %s, the restore leaves %+v with %+v, %v", action, f, held.Reservations, err)
		}
	}
}
