package role

import (
	"bytes"
	"context"
	"fmt"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/store/journal"
	"github.com/localsnap/localsnap/fsm"
	"github.com/localsnap/localsnap/integration/testkit/tier"
)

// Only the primary has a write, whose data is corrupt after a restart. The older content stays readable.
func TestCorruptUnacknowledgedWrite(t *testing.T) {
	virtual(t, func(t *testing.T) {
		v := startFleet(t, nil).views(t.Context(), 0, chunk.BlockSize)
		v.create("/v", 1)
		v.awaitWhole()
		v.stop(&v.chunkservers[2])
		v.awaitOut(3)
		time.Sleep(5 * time.Second) // the leader balances the primaries
		v.write("/v", v.places...)
		primary, disk := int(v.copysetOf("/v").Primary)-1, v.volumes["/v"].writer
		v.stop(&v.chunkservers[1-primary])
		ctx, cancel := context.WithTimeout(v.ctx, time.Second)
		defer cancel()
		const stamp = 99
		if disk.WriteAt(ctx, bytes.Repeat(block(stamp), chunk.PartBlocks), 0) == nil {
			t.Fatal("one replica has acknowledged a write")
		}
		v.corrupt(primary, stamp)
		v.startChunkserver(1 - primary)
		v.compare()
		v.write("/v", chunk.BlockSize) // the third drive is not needed for that
		v.startChunkserver(2)
		v.awaitWhole()
		v.awaitIdentical()
	})
}

// crashWithGap restarts a chunkserver as after a crash, with a corrupt operation in the record of a write.
func (v *views) crashWithGap(i int, stamp uint64) {
	v.t.Helper()
	dir, image := v.chunkserverDir(i), filepath.Join(v.t.TempDir(), "image")
	v.must(os.CopyFS(image, os.DirFS(dir)), "copy the directory")
	v.stop(&v.chunkservers[i])
	name := filepath.Join(image, journal.SegmentName(1))
	data, err := os.ReadFile(name)
	at := bytes.Index(data, block(stamp))
	if at < 0 {
		v.t.Fatalf("the journal does not have stamp %d: %v", stamp, err)
	}
	data[at-20] ^= 0xff
	v.must(os.WriteFile(name, data, 0o600), "corrupt the record")
	v.must(os.RemoveAll(dir), "remove the directory")
	v.must(os.Rename(image, dir), "replace the directory")
	v.startChunkserver(i)
}

func TestReplicaWithGapIsResynced(t *testing.T) {
	virtual(t, func(t *testing.T) {
		v := startFleet(t, nil).views(t.Context(), 0, chunk.BlockSize)
		v.create("/v", 1)
		v.awaitWhole()
		time.Sleep(time.Second) // the journals preallocate their next segments
		v.write("/v", v.places...)
		v.crashWithGap(int(v.copysetOf("/v").Primary)-1, 1)
		v.compare()
		v.awaitIdentical()
	})
}

// The only replica must not serve zeros in place of the write that it has lost, until the operator agrees.
func TestOnlyReplicaWithGap(t *testing.T) {
	tier.Full(t)
	virtual(t, func(t *testing.T) {
		v := startFleet(t, nil).views(t.Context(), 0, chunk.BlockSize)
		v.awaitWhole()
		v.must(v.users.SetPool(v.ctx, client.SetPoolRequest{Name: fsm.DefaultPool, Replicas: 1, Confirm: true}), "lower the count")
		v.await("single replicas", func() bool { return v.every(func(c chunk.Copyset) bool { return len(c.Members) == 1 }) })
		v.create("/v", 1)
		v.attach("/v")
		time.Sleep(time.Minute) // the leader records a position, and the stores take their checkpoints
		v.write("/v", v.places...)
		id := v.copysetOf("/v").Primary
		v.crashWithGap(int(id)-1, 1)
		ctx, cancel := context.WithTimeout(v.ctx, 20*time.Second)
		defer cancel()
		if got, err := v.volumes["/v"].writer.Read(ctx, 0, chunk.BlockSize); err == nil {
			t.Fatalf("read %.8x", got)
		}
		report, err := v.users.AcceptLoss(v.ctx, client.AcceptLossRequest{ID: []string{fmt.Sprint(id)}, Confirm: true})
		if err != nil || len(report.Copysets) != 1 {
			t.Fatalf("the loss is %+v: %v", report, err)
		}
		delete(v.volumes["/v"].head, 0)
		v.await("the volume", func() bool { return v.compareView("/v", "", nil, v.volumes["/v"].head) == nil })
	})
}
