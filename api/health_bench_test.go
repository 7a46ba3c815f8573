package api

import (
	"fmt"
	"testing"

	"github.com/google/uuid"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/api/doctor"
	"github.com/localsnap/localsnap/api/inprocess"
	"github.com/localsnap/localsnap/api/overview"
	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/cluster"
	"github.com/localsnap/localsnap/fsm"
)

// largeWorld is a world whose chunkservers are all connected.
type largeWorld struct {
	*world
	presences map[chunk.ChunkserverID]cluster.Presence
}

func (w largeWorld) Presences() (map[chunk.ChunkserverID]cluster.Presence, error) {
	return w.presences, nil
}

// newLargeWorld returns a cluster of 240 drives on 24 machines, with 32,768 copysets and 10,000 volumes.
func newLargeWorld(b *testing.B) largeWorld {
	const drives, machines, copysets, volumes = 240, 24, 32768, 10_000
	w := largeWorld{newWorld(b, func(*fsm.Settings) {}), make(map[chunk.ChunkserverID]cluster.Presence)}
	for i := range drives {
		host := fmt.Sprint("m", i%machines)
		cs := w.must(b, fsm.RegisterChunkserver{Store: uuid.New(), Address: fmt.Sprint(host, ":", i), Pools: true}).(fsm.Chunkserver)
		w.must(b, fsm.LocateChunkserver{Chunkserver: cs.ID, Host: host})
		w.presences[cs.ID] = cluster.Presence{Connected: true, Used: 1 << 40, Free: 1 << 40}
	}
	pool := fsm.CreatePool{Name: fsm.DefaultPool}
	for i := range copysets {
		set := chunk.Copyset{ID: chunk.CopysetID(i), Epoch: 1}
		for replica := range 3 {
			set.Members = append(set.Members, chunk.Member{Chunkserver: chunk.ChunkserverID(1 + (i+replica)%drives), State: chunk.InSync})
		}
		set.Primary = set.Members[0].Chunkserver
		pool.Copysets = append(pool.Copysets, set)
	}
	w.must(b, pool)
	for i := range volumes {
		w.must(b, fsm.CreateVolume{User: "ann", Path: fmt.Sprint("/v", i), Size: 1 << 30})
	}
	return w
}

// BenchmarkHealthChecks measures one run of the leader's health checks, from the API's requests to the
// verdict. The leader lists the copysets once a minute, and reuses that list in the other runs.
func BenchmarkHealthChecks(b *testing.B) {
	api := client.New("localhost")
	api.HTTP.Transport = inprocess.Transport{Handler: (&Server{Metadata: newLargeWorld(b)}).Handler()}
	check := func(b *testing.B, collector *overview.Collector) {
		evidence := collector.Ask(b.Context(), api)
		if evidence.Refusal != nil {
			b.Fatal(evidence.Refusal)
		}
		doctor.Assess(evidence)
	}
	warm := new(overview.Collector)
	check(b, warm)
	b.Run("copysets=reused", func(b *testing.B) {
		for b.Loop() {
			check(b, warm)
		}
	})
	b.Run("copysets=listed", func(b *testing.B) {
		for b.Loop() {
			check(b, new(overview.Collector))
		}
	})
}
