package role

import (
	"context"
	"testing"
	"time"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/integration/testkit/tier"
)

// Two drives are declared lost after a restore, and return before the acceptance. Their later writes must survive the
// second restore, although the third drive has the later epoch by then.
func TestSecondRestoreKeepsReturnedDrives(t *testing.T) {
	virtual(t, func(t *testing.T) {
		v := startViews(t, 0)
		v.create("/v", 1)
		v.write("/v", 0, chunk.Size)
		older, old := v.backup(), content{0: v.stamp - 1, chunk.Size: v.stamp}

		v.stop(&v.chunkservers[2])
		v.write("/v", 0, chunk.Size)
		newer := v.backup()
		v.stop(&v.chunkservers[0])
		v.stop(&v.chunkservers[1])

		v.restoreUnaccepted(older, time.Now())
		v.startChunkserver(2)
		for _, id := range []uint64{1, 2} {
			v.must(v.users.RemoveChunkserver(v.ctx, client.RemoveChunkserverRequest{ID: id, Lost: true}), "give up drive %d", id)
		}
		v.awaitVerified()
		v.await("the fences", func() bool { return v.unfenced() == 0 })
		v.must(v.compareHead("/v", old), "read the stale drive")

		v.stop(&v.chunkservers[2]) // its records must outlast its process
		v.restoreUnaccepted(newer, time.Now())
		for i := range v.chunkservers {
			v.startChunkserver(i)
		}
		v.accept()
		v.compare()
		v.awaitIdentical()
	})
}

// The backup knows only drives that have outdated replicas or none. The acceptance must not end the wait for the others.
func TestAcceptanceWaitsForNewerDrives(t *testing.T) {
	tier.Full(t)
	virtual(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), patience)
		defer cancel()
		v := startFleetWith(t, Server{ReplaceAfter: 5 * time.Second}, nil).views(ctx, scattered(1)[:4]...)
		older, added := v.moveToNewDrives()

		v.restoreUnaccepted(older, time.Now())
		v.startChunkserver(0)
		v.accept()
		time.Sleep(10 * time.Second)
		restore, err := v.users.ListRestoredAccess(v.ctx, client.RestoredAccessRequest{})
		v.must(err, "list the restore")
		if all := len(v.copysets()); restore.WaitingCopysets != all {
			t.Fatalf("%d of %d copysets have resumed", all-restore.WaitingCopysets, all)
		}

		for _, i := range added {
			v.startChunkserver(i)
		}
		v.compare()
	})
}

// moveToNewDrives backs the metadata up, stops the first drive, and moves all replicas to new drives. It writes to a
// volume before and after that, and stops the new drives too.
func (v *views) moveToNewDrives() (backup string, added []int) {
	v.create("/v", 1)
	v.write("/v", v.places...)
	backup = v.backup()

	v.stop(&v.chunkservers[0])
	added = []int{v.addDisk(""), v.addDisk(""), v.addDisk("")}
	for _, id := range []uint64{2, 3} {
		v.must(v.users.DrainChunkserver(v.ctx, client.DrainChunkserverRequest{ID: id}), "drain")
	}
	v.await("the replicas to move", func() bool {
		return v.every(func(set chunk.Copyset) bool { return set.Member(2) == nil && set.Member(3) == nil })
	})

	v.write("/v", v.places...)
	for _, i := range added {
		v.stop(&v.chunkservers[i])
	}
	return backup, added
}
