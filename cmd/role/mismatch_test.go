package role

import (
	"fmt"
	"maps"
	"slices"
	"testing"
	"time"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/liveness"
	"github.com/localsnap/localsnap/chunkserver/store"
	"github.com/localsnap/localsnap/chunkserver/wire"
	"github.com/localsnap/localsnap/fsm"
	"github.com/localsnap/localsnap/integration/testkit/tier"
)

func (v *views) awaitVerified() {
	v.t.Helper()
	v.await("the verification of the restored volumes", func() bool {
		unverified := 0
		err := v.servers[v.leader()].server.node.Read(v.ctx, func(s *fsm.State) error {
			unverified = s.CountUnverified()
			return nil
		})
		return err == nil && unverified == 0
	})
}

func (v *views) file(path string) client.FileInfo {
	v.t.Helper()
	found, err := v.users.ListFile(v.ctx, client.ListFileRequest{User: "ann", File: path})
	v.must(err, "find %s", path)
	return found.FileInfos[0]
}

func (v *views) snapshotStatus(path, name string) client.SnapshotStatus {
	v.t.Helper()
	found, err := v.users.GetFileSnapshotInfo(v.ctx, client.SnapshotInfoRequest{User: "ann", File: path, Name: name})
	v.must(err, "find %s@%s", path, name)
	return found.Snapshots[0].Status
}

// The lost history rolls a volume back and writes to it. A rescue reads the newest writes, even after a purge and
// after the rollback that repairs the volume.
func TestRescueAfterALostRollback(t *testing.T) {
	tier.Full(t)
	virtual(t, func(t *testing.T) {
		v := startViews(t, scattered(1)[:4]...)
		v.create("/v", 1)
		for _, name := range []string{"monday", "tuesday"} {
			v.write("/v", v.places...)
			v.snapshot("/v", name)
		}
		v.clone("/v", "monday", "/clone")
		backup := v.backup()
		mixture := maps.Clone(v.volumes["/v"].head)
		v.rollback("/v", "monday", false)
		v.write("/v", v.places[0])
		mixture[v.places[0]] = v.stamp

		v.restore(backup)
		v.awaitVerified()
		v.expectUnusable("/v", "")
		v.must(v.compareView("/clone", "", nil, v.volumes["/clone"].head), "read the clone of an intact snapshot")
		v.refused(v.users.Rescue(v.ctx, client.RescueRequest{User: "ann", File: "/clone"}), client.InvalidStatus)

		blocks := v.stopAndCountBlocks(0)
		v.startChunkserver(0)
		v.deleteSnapshot("/v", "tuesday")
		v.gone("/v", "tuesday")
		v.awaitWhole()
		if left := v.stopAndCountBlocks(0); left != blocks {
			t.Errorf("a purge of the marked volume has left %d of %d blocks", left, blocks)
		}
		v.startChunkserver(0)

		v.must(v.users.Rescue(v.ctx, client.RescueRequest{User: "ann", File: "/v"}), "rescue")
		rescued, err := v.session.Attach(v.ctx, wire.Open{Path: "/v", ReadOnly: true})
		v.must(err, "open the rescued volume")
		v.must(v.compareView("/v", "", rescued, mixture), "read the rescued volume")
		v.must(rescued.Close(v.ctx), "close the rescued volume")
		if _, err := v.session.Attach(v.ctx, wire.Open{Path: "/v"}); err == nil {
			t.Fatal("the rescued volume can be written")
		}

		v.rollback("/v", "monday", false)
		v.write("/v", v.places[1])
		v.await("the purge", v.idle)
		v.compare()

		watch, err := v.users.GetFileSnapshotInfo(v.ctx, client.SnapshotInfoRequest{User: "ann", File: "/v", Made: true})
		v.must(err, "list the snapshots")
		undo := watch.Snapshots[slices.IndexFunc(watch.Snapshots, func(s client.Snapshot) bool { return s.MadeBy == client.ByRollback })]
		v.expectUnusable("/v", undo.Name)
		v.must(v.users.Rescue(v.ctx, client.RescueRequest{User: "ann", File: "/v", Name: undo.Name}), "rescue the undo snapshot")
		v.must(v.compareView("/v", undo.Name, nil, mixture), "read the undo snapshot")
	})
}

// An accepted restore of an older backup purges the snapshots that only a newer backup lists. A restore of that one finds out.
func TestRestoreOfTheWrongBackupFirst(t *testing.T) {
	virtual(t, func(t *testing.T) {
		v := startViews(t, scattered(1)[:4]...)
		v.create("/v", 1)
		v.write("/v", v.places...)
		v.snapshot("/v", "both")
		v.detach("/v")
		older := v.backup()
		v.write("/v", v.places...)
		v.snapshot("/v", "newer")
		v.write("/v", v.places...)
		v.detach("/v")
		newer := v.backup()

		v.restore(older)
		v.write("/v", v.places[0])
		v.detach("/v")
		v.await("the purge", v.idle)

		v.restore(newer)
		v.awaitVerified()
		v.expectUnusable("/v", "newer")
		delete(v.volumes["/v"].snapshots, "newer")
		v.compare()
	})
}

// The lost history extends one volume, and takes another out of the recycle bin. Neither loses its later writes.
func TestRestoreKeepsExtendedAndUndeletedVolumes(t *testing.T) {
	virtual(t, func(t *testing.T) {
		const gib = 1 << 30
		v := startViews(t, 0, gib+chunk.BlockSize)
		v.create("/grown", 1)
		v.create("/back", 1)
		back := v.volumes["/back"]
		v.delete("/back")
		trash, err := v.users.ListFile(v.ctx, client.ListFileRequest{User: "ann", Dir: "/RecycleBin"})
		v.must(err, "list the recycle bin")
		restoreBack := client.RestoreFileRequest{User: "ann", File: trash.FileInfos[0].File}
		backup := v.backup()

		v.must(v.users.Extend(v.ctx, client.ExtendRequest{User: "ann", File: "/grown", Size: 2}), "extend")
		v.write("/grown", v.places...)
		v.must(v.users.RestoreFile(v.ctx, restoreBack), "restore from the recycle bin")
		v.volumes["/back"] = back
		v.write("/back", 0)

		v.restore(backup)
		v.awaitVerified()
		if size := v.file("/grown").FileLength; size != 2*gib {
			t.Errorf("the extended volume has %d bytes", size)
		}
		if kept := v.file(restoreBack.File); kept.PurgedBy != 0 {
			t.Errorf("the volume in the recycle bin expires at %d", kept.PurgedBy)
		}
		v.must(v.users.RestoreFile(v.ctx, restoreBack), "restore from the recycle bin again")
		v.compare()
	})
}

// A snapshot is deleted before a move copies the volume, so the target never has its data.
func TestAdoptedMoveMarksDeletedSnapshots(t *testing.T) {
	tier.Full(t)
	movingTest(t, func(t *testing.T, m *moving) {
		m.store(m.places...)
		_, err := m.users.CreateSnapshot(m.ctx, client.CreateSnapshotRequest{User: "ann", File: "/v", Name: "gone"})
		m.must(err, "snapshot")
		backup := m.backup()
		m.store(m.places...)
		m.deleteSnapshot("/v", "gone")
		m.gone("/v", "gone")
		m.move("fast")
		m.await("the purge", m.idle)

		m.restore(backup)
		m.awaitPool("default", "to resume", inPlace)
		m.must(m.users.AdoptMove(m.ctx, client.AdoptMoveRequest{File: "/v"}), "adopt")
		m.awaitVerified()
		m.expectUnusable("/v", "gone")
		m.verify()
	})
}

// The records of a copyset follow the live volumes and snapshots, however many are deleted. A restart keeps them.
func TestLivenessRecordsStaySmall(t *testing.T) {
	tier.Full(t)
	virtual(t, func(t *testing.T) {
		v := startViews(t, 0)
		v.create("/v", 1)
		for i := range 20 {
			v.write("/v", 0)
			v.snapshot("/v", fmt.Sprint(i))
		}
		backup := v.backup()
		for _, first := range []int{1, 0} { // each odd snapshot leaves a range of its own, until the even ones follow
			for i := first; i < 19; i += 2 {
				v.deleteSnapshot("/v", fmt.Sprint(i))
				v.gone("/v", fmt.Sprint(i))
			}
		}
		v.createJobs(10)
		v.purgeJobs(0, 1, 2, 3, 4, 5, 6, 7, 8, 9)

		const deadRange, deletedVolumes = 2, 1 // tokens
		time.Sleep(11 * time.Second)           // a pass, in virtual time
		if got := v.livenessTokens(0); got != deadRange+deletedVolumes {
			t.Errorf("a drive has %d tokens of liveness records, want %d", got, deadRange+deletedVolumes)
		}

		v.restore(backup)
		v.awaitVerified()
		for i := range 19 {
			v.expectUnusable("/v", fmt.Sprint(i))
		}
		delete(v.volumes["/v"].snapshots, "golden")
		v.compare()
	})
}

// livenessTokens counts the tokens of a chunkserver's liveness records, and restarts it for that.
func (v *views) livenessTokens(chunkserver int) (count int) {
	v.t.Helper()
	v.stop(&v.chunkservers[chunkserver])
	s, err := store.Open(v.chunkserverDir(chunkserver), v.storeOf(chunkserver))
	v.must(err, "open the store")
	for _, c := range s.Copysets() {
		for id := range c.Tokens {
			if liveness.Is(id) {
				count++
			}
		}
	}

	v.must(s.Close(), "close the store")
	v.startChunkserver(chunkserver)
	v.awaitWhole()
	return count
}
