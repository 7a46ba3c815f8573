package role

import (
	"bytes"
	"os"
	"os/exec"
	"slices"
	"testing"
	"time"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/api/doctor"
	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/fsm"
	"github.com/localsnap/localsnap/integration/testkit/tier"
)

// copyOf copies the directory of a stopped role, and returns a function that rolls it back.
func (v *views) copyOf(dir string) (rollBack func()) {
	v.t.Helper()
	old := dir + ".copy"
	v.must(exec.Command("cp", "-a", "--sparse=always", dir, old).Run(), "copy %s", dir)
	return func() {
		v.must(os.RemoveAll(dir), "remove %s", dir)
		v.must(os.Rename(old, dir), "roll back %s", dir)
	}
}

// writeRecorded writes to the first chunk of /v, and waits until the metadata has recorded that for
// all three replicas.
func (v *views) writeRecorded(with byte) {
	v.t.Helper()
	recorded := func() (least chunk.Position, epoch chunk.Epoch) {
		v.must(v.servers[v.leader()].server.node.ReadLocal(func(s *fsm.State) error {
			volume, err := s.Volume(fsm.Root, "/v")
			config := s.AllCopysets()[s.RangeOf(volume).Locate(volume.Root, 0)]
			if p := s.Positions(config.ID); len(p) == 3 && p[0].End == p[1].End && p[1].End == p[2].End {
				least = p[0].End
			}
			epoch = config.Epoch
			return err
		}), "read the positions")
		return least, epoch
	}
	_, epoch := recorded()
	v.fill("/v", 0, 1, with)
	v.await("the positions to be recorded", func() bool { end, _ := recorded(); return end.Epoch >= epoch })
}

// findings returns what doctor finds about chunkservers and copysets.
func (v *views) findings() []doctor.Finding {
	chunkservers, err := v.users.ListChunkservers(v.ctx, client.ListChunkserversRequest{})
	v.must(err, "list the chunkservers")
	copysets, err := v.users.ListCopysets(v.ctx, client.ListCopysetsRequest{})
	v.must(err, "list the copysets")
	return doctor.Judge(&doctor.Evidence{Now: time.Now(), Fleet: chunkservers, Pool: copysets})
}

// All chunkservers are restored from copies, and the leader changes. Nothing is served until the
// operator runs the command that doctor names.
func TestChunkserversRestoredFromCopies(t *testing.T) {
	tier.Full(t)
	virtual(t, func(t *testing.T) {
		v := startViews(t)
		v.create("/v", 1)
		v.fill("/v", 0, 1, 1)
		var rollBacks []func()
		for i := range v.chunkservers {
			v.stop(&v.chunkservers[i])
		}
		for i := range v.chunkservers {
			rollBacks = append(rollBacks, v.copyOf(v.chunkserverDir(i)))
			v.startChunkserver(i)
		}
		v.fill("/v", 0, 1, 2) // waits for the epoch of the new processes
		v.awaitWhole()
		v.writeRecorded(2)
		writer := v.attach("/v").writer
		for i := range v.chunkservers {
			v.stop(&v.chunkservers[i])
		}
		v.failLeader()
		for i, rollBack := range rollBacks {
			rollBack()
			v.startChunkserver(i)
		}

		var advice doctor.Action
		v.await("doctor to name the command", func() bool {
			return !slices.ContainsFunc(v.list(), func(c client.Chunkserver) bool { return !c.Connected }) && slices.ContainsFunc(v.findings(), func(f doctor.Finding) bool {
				advice = f.Actions[len(f.Actions)-1]
				return advice.Do == doctor.AcceptLoss
			})
		})
		pools, err := v.users.ListPools(v.ctx, client.ListPoolsRequest{})
		if err != nil || pools.Pools[0].Health != client.PoolUnavailable {
			t.Errorf("ListPools = %+v, %v; want the pool to be unavailable", pools, err)
		}
		loss, err := v.users.AcceptLoss(v.ctx, client.AcceptLossRequest{ID: advice.IDs, Confirm: true})
		if err != nil || len(loss.Volumes) != 1 {
			t.Fatalf("AcceptLoss = %+v, %v; want one affected volume", loss, err)
		}
		if err := writer.WriteAt(v.ctx, bytes.Repeat([]byte{3}, mib), 0); err == nil {
			t.Error("a client that has seen the lost data can still write")
		}
		v.holds("/v", "", 0, 1, 1)
		v.awaitWhole()
		v.awaitIdentical()
	})
}

// The metadata servers are restored from copies. They would assign the same attachment and volume IDs
// again, so they reject the chunkservers until the metadata is restored properly.
func TestServersRestoredFromCopies(t *testing.T) {
	tier.Full(t)
	virtual(t, func(t *testing.T) {
		v := startViews(t)
		v.create("/v", 1)
		v.awaitWhole()
		var rollBacks []func()
		for i := range v.servers {
			v.stop(&v.servers[i])
		}
		for i := range v.servers {
			rollBacks = append(rollBacks, v.copyOf(v.serverDir(i)))
			v.startServer(i)
		}
		v.fill("/v", 0, 1, 1)
		v.detach("/v")
		for i, rollBack := range rollBacks {
			v.stop(&v.servers[i])
			rollBack()
		}
		for i := range v.servers {
			v.startServer(i)
		}
		v.await("all chunkservers to be rejected", func() bool {
			reply, err := v.users.ListChunkservers(v.ctx, client.ListChunkserversRequest{})
			return err == nil && len(reply.Strangers) == 3 && reply.Strangers[0].Newer
		})
		v.restore(v.backup())
		v.await("the copysets to resume", func() bool { return v.every(whole) })
		v.holds("/v", "", 0, 1, 1)
	})
}
