package role

import (
	"slices"
	"testing"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/integration/testkit/tier"
)

// addDisk starts another chunkserver, and returns its index.
func (v *views) addDisk(class string) int {
	v.t.Helper()
	i := len(v.chunkservers)
	if v.classes == nil {
		v.classes = make(map[int]string)
	}
	v.classes[i], v.chunkservers = class, append(v.chunkservers, nil)
	v.startChunkserver(i)
	v.awaitRegistered(chunk.ChunkserverID(i + 1))
	return i
}

// createPool creates a pool as soon as the cluster can.
func (v *views) createPool(name, class string, replicas uint64) {
	v.t.Helper()
	v.await("pool "+name, func() bool {
		return v.users.CreatePool(v.ctx, client.CreatePoolRequest{Name: name, Class: class, Replicas: replicas}) == nil
	})
}

func (v *views) createIn(pool, path string) {
	v.t.Helper()
	v.must(v.users.CreateFile(v.ctx, client.CreateFileRequest{User: "ann", File: path, Size: 1, PoolSet: pool}), "create %s", path)
	v.volumes[path] = &modeled{head: content{}, snapshots: make(map[string]content)}
}

func (v *views) awaitPool(name, what string, so func(client.Pool) bool) {
	v.t.Helper()
	v.await("pool "+name+" "+what, func() bool {
		reply, _ := v.users.ListPools(v.ctx, client.ListPoolsRequest{})
		return slices.ContainsFunc(reply.Pools, func(p client.Pool) bool { return p.Name == name && so(p) })
	})
}

// used returns the bytes that chunkserver i has reported, or -1 if they are unknown.
func (v *views) used(i int) int64 {
	reply, err := v.users.ListChunkservers(v.ctx, client.ListChunkserversRequest{})
	if err != nil || !reply.Chunkservers[i].Connected || reply.Chunkservers[i].Free == 0 {
		return -1
	}
	return int64(reply.Chunkservers[i].Used)
}

func inPlace(p client.Pool) bool { return p.Health == client.PoolHealthy && p.Moving == 0 }

// Everything works on a volume outside the first range, and its pool can break, change its class
// and gain a replica, even with a leader failover half way.
func TestSecondPool(t *testing.T) {
	tier.Full(t)
	virtual(t, func(t *testing.T) {
		places := scattered(1)
		v := startViews(t, places...)
		hdd := v.addDisk("hdd")
		v.createPool("scratch", "hdd", 1)
		v.createIn("scratch", "/v")
		v.write("/v", places[:6]...)
		v.snapshot("/v", "one")
		v.write("/v", places[3:9]...)
		v.compareDiff("/v", "", "/v", "one")
		v.clone("/v", "one", "/clone")
		v.flatten("/clone")
		v.flattened("/clone")
		v.deleteSnapshot("/v", "one")
		v.gone("/v", "one")
		v.compare()
		v.awaitPool("scratch", "to be measured", func(p client.Pool) bool { return p.Used > 0 && p.Free > 0 })
		if n := max(v.used(0), v.used(1), v.used(2)); n > 0 {
			t.Errorf("the default class stores %d bytes of a pool on class hdd", n)
		}

		v.stop(&v.chunkservers[hdd])
		v.awaitPool("scratch", "to be unavailable", func(p client.Pool) bool { return p.Health == client.PoolUnavailable })
		v.create("/other", 1)
		v.write("/other", places[:3]...)
		v.snapshot("/other", "one")
		v.write("/other", places[0])
		v.deleteSnapshot("/other", "one")
		v.gone("/other", "one")
		v.awaitPool("default", "to be measured", func(p client.Pool) bool { return p.Used > 0 && inPlace(p) })
		v.startChunkserver(hdd)

		v.must(v.users.SetPool(v.ctx, client.SetPoolRequest{Name: "scratch", Class: "default", Replicas: 2}), "change the pool")
		v.write("/v", places...)
		leader := v.leader()
		v.stop(&v.servers[leader])
		v.startServer(leader)
		v.awaitPool("scratch", "to move", inPlace)
		v.compare()
		v.await("identical replicas", func() bool {
			reply, err := v.users.ListCopysets(v.ctx, client.ListCopysetsRequest{Verify: true})
			return err == nil && !slices.ContainsFunc(reply.Copysets, func(c client.Copyset) bool { return c.Copies != client.CopiesIdentical })
		})
		v.await("the old class to be empty", func() bool { return v.used(hdd) == 0 })
	})
}

// The backup predates a pool. Its copysets keep their IDs and replicas until they are discarded.
func TestRestoredBeforeAPool(t *testing.T) {
	tier.Full(t)
	virtual(t, func(t *testing.T) {
		places := scattered(1)
		v := startViews(t, places...)
		hdd := v.addDisk("hdd")
		v.create("/v", 1)
		v.write("/v", places[0])
		backup := v.backup()
		v.createPool("later", "hdd", 1)
		v.createIn("later", "/later")
		v.write("/later", places...)
		v.stop(&v.chunkservers[hdd])

		v.restore(backup)
		delete(v.volumes, "/later")
		v.awaitPool("default", "to resume without class hdd", inPlace)
		v.compare()
		v.refused(v.users.CreatePool(v.ctx, client.CreatePoolRequest{Name: "new"}), client.InvalidStatus)
		v.startChunkserver(hdd)
		v.createPool("new", "hdd", 1)
		v.createIn("new", "/new")
		v.awaitPool("new", "to follow the unknown copysets", func(p client.Pool) bool { return p.Ranges[0].First == 128 })
		v.await("the replicas of unknown copysets to be reported", func() bool { return v.used(hdd) > 0 })
		v.must(v.users.DiscardCopysets(v.ctx, client.DiscardCopysetsRequest{}), "discard")
		v.await("them to be dropped", func() bool { return v.used(hdd) == 0 })
		v.write("/new", places[0])
		v.compare()
	})
}
