package role

import (
	"bytes"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/fsm"
	"github.com/localsnap/localsnap/integration/testkit/tier"
)

// corrupt restarts a chunkserver with a flipped bit in the block that has a stamp.
func (v *views) corrupt(i int, stamp uint64) {
	v.t.Helper()
	v.stop(&v.chunkservers[i])
	name, flipped := filepath.Join(v.chunkserverDir(i), "slots"), block(stamp)
	flipped[100] ^= 1
	data, err := os.ReadFile(name)
	if err != nil || !bytes.Contains(data, block(stamp)) {
		v.t.Fatalf("chunkserver %d does not have stamp %d: %v", i+1, stamp, err)
	}
	v.must(os.WriteFile(name, bytes.ReplaceAll(data, block(stamp), flipped), 0o600), "flip a bit")
	v.startChunkserver(i)
}

// copysetOf returns the copyset of the first chunk of a volume.
func (v *views) copysetOf(path string) (config chunk.Copyset) {
	v.await("a leader", func() bool {
		return v.servers[v.leader()].server.node.ReadLocal(func(s *fsm.State) error {
			volume, err := s.Volume(fsm.Root, path)
			config = s.AllCopysets()[s.RangeOf(volume).Locate(volume.Root, 0)]
			return err
		}) == nil
	})
	return config
}

// startWithOlderBlock returns a cluster in which the second block of /v is corrupt on all replicas, and
// chunkserver 3 is down with its older version.
func startWithOlderBlock(t *testing.T) *views {
	f := startFleetWith(t, Server{ReplaceAfter: 10 * time.Second}, nil)
	v := f.views(t.Context(), 0, chunk.BlockSize)
	v.create("/v", 1)
	v.write("/v", 0, chunk.BlockSize)
	v.awaitWhole()
	v.stop(&v.chunkservers[2])
	v.awaitOut(3)
	v.write("/v", chunk.BlockSize)
	v.stop(&v.chunkservers[1])
	v.corrupt(0, v.stamp)
	v.stop(&v.chunkservers[0])
	v.corrupt(1, v.stamp)
	v.startChunkserver(0)
	if err := v.compareView("/v", "", v.attach("/v").writer, v.volumes["/v"].head); err == nil {
		t.Fatal("a block that is corrupt on all replicas was read")
	}
	return v
}

// awaitUnreadable waits until the API names the second block of /v.
func (v *views) awaitUnreadable(retained bool) {
	v.t.Helper()
	want := []client.UnreadableRange{{File: "/v", User: "ann", Offset: chunk.BlockSize, Length: chunk.BlockSize, Copyset: uint64(v.copysetOf("/v").ID), Retained: retained}}
	v.await("the unreadable range", func() bool {
		reply, err := v.users.ListChunkservers(v.ctx, client.ListChunkserversRequest{})
		return err == nil && slices.Equal(reply.Unreadable, want)
	})
}

// awaitStopped waits until a removal has stopped because of /v, and checks that it stays so.
func (v *views) awaitStopped(r client.DiscardLastCopiesRequest) {
	v.t.Helper()
	v.await("the removal to stop", func() bool {
		reply, err := v.users.DiscardLastCopies(v.ctx, r)
		return err == nil && reply.Stopped && slices.Equal(reply.Files, []string{"/v"})
	})
	v.failLeader()
	time.Sleep(30 * time.Second)
	if config := v.copysetOf("/v"); config.Member(3) == nil {
		v.t.Fatalf("the last copy was removed: %+v", config)
	}
}

func (v *views) addChunkserver() {
	v.chunkservers = append(v.chunkservers, nil)
	v.startChunkserver(len(v.chunkservers) - 1)
}

// A replica that is down outlasts its replacement, and then a drain. The drain ends by itself once the
// operator has accepted its older block.
func TestLastCopyIsKeptUntilAccepted(t *testing.T) {
	tier.Full(t)
	virtual(t, func(t *testing.T) {
		v := startWithOlderBlock(t)
		v.awaitUnreadable(false)
		v.addChunkserver()
		v.awaitStopped(client.DiscardLastCopiesRequest{ID: 3})
		v.startChunkserver(2)
		v.awaitUnreadable(true)
		v.drain(3)
		v.awaitStopped(client.DiscardLastCopiesRequest{ID: 3})
		_, err := v.users.AcceptLoss(v.ctx, client.AcceptLossRequest{File: "/v", Confirm: true})
		v.must(err, "accept the older block")
		v.volumes["/v"].head[chunk.BlockSize] = 2
		v.await("the end of the drain", func() bool { members, _ := v.share(3); return members == 0 })
		v.compare()
	})
}

func TestDrainDiscardsLastCopyIfConfirmed(t *testing.T) {
	tier.Full(t)
	virtual(t, func(t *testing.T) {
		v := startWithOlderBlock(t)
		v.startChunkserver(2)
		v.awaitUnreadable(true)
		v.drain(3)
		v.addChunkserver()
		v.awaitStopped(client.DiscardLastCopiesRequest{ID: 3})
		_, err := v.users.DiscardLastCopies(v.ctx, client.DiscardLastCopiesRequest{ID: 3, Confirm: true})
		v.must(err, "give up the last copy")
		v.await("the end of the drain", func() bool { members, _ := v.share(3); return members == 0 })
		v.awaitUnreadable(false)
		v.write("/v", chunk.BlockSize)
		v.compare()
	})
}

// The replica that remains has corruption that nothing has found yet.
func TestLowerCountRepairsFirst(t *testing.T) {
	tier.Full(t)
	virtual(t, func(t *testing.T) {
		v := startFleet(t, nil).views(t.Context(), 0, chunk.BlockSize, 2*chunk.BlockSize)
		v.create("/v", 1)
		v.write("/v", v.places...)
		for i := range 3 {
			v.awaitWhole()
			v.corrupt(i, uint64(i+1))
			time.Sleep(5 * time.Second)
		}
		v.awaitWhole()
		v.must(v.users.SetPool(v.ctx, client.SetPoolRequest{Name: fsm.DefaultPool, Replicas: 1, Confirm: true}), "lower the count")
		v.await("single replicas", func() bool { return v.every(func(c chunk.Copyset) bool { return len(c.Members) == 1 }) })
		v.compare()
	})
}
