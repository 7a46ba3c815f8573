package role

import (
	"fmt"
	"testing"
	"time"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/store"
	"github.com/localsnap/localsnap/integration/testkit/tier"
)

// createJobs creates the volumes /job0 and so on. Each is a clone, so all have tokens in the same copysets.
func (v *views) createJobs(n int) {
	v.snapshot("/v", "golden")
	for i := range n {
		path := fmt.Sprint("/job", i)
		v.clone("/v", "golden", path)
		v.write(path, v.places...)
	}
}

// purgeJobs deletes some of those volumes permanently.
func (v *views) purgeJobs(numbers ...int) {
	for _, i := range numbers {
		v.delete(fmt.Sprint("/job", i))
	}
	v.purgeTrash()
	v.await("the purges", v.idle)
}

// expectTokens lets the virtual time of a pass of range fences elapse. It then checks for how many volumes a
// chunkserver has tokens, and restarts it for that.
func (v *views) expectTokens(chunkserver, want int) {
	v.t.Helper()
	time.Sleep(11 * time.Second)
	v.stop(&v.chunkservers[chunkserver])
	s, err := store.Open(v.chunkserverDir(chunkserver), v.storeOf(chunkserver))
	v.must(err, "open the store")

	volumes := make(map[chunk.VolumeID]bool)
	for _, c := range s.Copysets() {
		for id := range c.Tokens {
			if isVolume := id < 1<<60; isVolume {
				volumes[id] = true
			}
		}
	}
	if len(volumes) != want {
		v.t.Errorf("chunkserver %d has tokens for the volumes %v, want %d volumes", chunkserver, volumes, want)
	}

	v.must(s.Close(), "close the store")
	v.startChunkserver(chunkserver)
	v.awaitPool("default", "to be whole", inPlace)
}

// The leader dies before it fences the ranges, and one chunkserver misses them. A restore then brings the purged
// volumes back inside a range. They are marked, and their neighbor works, also when they are purged again.
func TestRangeFencesAndRestoreBeforePurge(t *testing.T) {
	tier.Full(t)
	virtual(t, func(t *testing.T) {
		v := startViews(t, scattered(1)[:4]...)
		v.create("/v", 1)
		v.write("/v", v.places...)
		v.createJobs(6)
		backup := v.backup()

		v.stop(&v.chunkservers[2])
		v.purgeJobs(0, 1, 2, 3, 4)
		leader := v.leader()
		v.stop(&v.servers[leader])
		v.startServer(leader)
		time.Sleep(15 * time.Second) // an election and a pass
		v.startChunkserver(2)
		v.awaitWhole()
		v.expectTokens(2, 2)
		v.write("/job5", v.places...) // still with its first attachment
		v.compare()

		v.restore(backup)
		v.awaitVerified()
		for i := range 5 {
			v.expectUnusable(fmt.Sprint("/job", i), "")
			v.volumes[fmt.Sprint("/job", i)] = new(modeled)
		}
		v.write("/v", v.places...) // the restore's range fence has replaced its token
		v.write("/job5", v.places...)
		v.purgeJobs(0, 1, 2, 3, 4)
		v.expectTokens(0, 2)
		v.write("/job5", v.places...)
		v.compare()
	})
}

// A range covers the old ID of a moved volume, but the tombstone stays. The restored metadata lacks the new ID,
// which must keep its token.
func TestRangeFencesAndRestoreBeforeMove(t *testing.T) {
	tier.Full(t)
	movingTest(t, func(t *testing.T, m *moving) {
		m.store(m.places...)
		m.createJobs(2)
		m.purgeJobs(0, 1)
		backup := m.backup()
		m.move("fast")
		m.store(m.places...)
		m.await("the purge", m.idle)
		m.expectTokens(0, 1)

		m.restore(backup)
		m.awaitPool("default", "to resume", inPlace)
		m.expectTokens(0, 2) // the restore has fenced the old ID again
		m.must(m.users.AdoptMove(m.ctx, client.AdoptMoveRequest{File: "/v"}), "adopt")
		m.verify()
		m.store(m.places[1:4]...)
		m.verify()
	})
}
