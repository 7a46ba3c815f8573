package fleet

import (
	"fmt"
	"testing"
	"time"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/wire"
	"github.com/localsnap/localsnap/fsm"
)

// BenchmarkRound measures one call of Decide for 32,768 copysets on three machines with 64 drives each.
func BenchmarkRound(b *testing.B) {
	for _, name := range []string{"healthy", "failover", "degraded"} {
		b.Run(name, func(b *testing.B) {
			f := largeFleet(32768, 3, 64)
			for id := chunk.ChunkserverID(1); name != "healthy" && id <= 64; id++ { // the first machine
				f.Close(f.sessions[id])
				f.Lose(id)
			}
			if name == "degraded" {
				f.copysets, _ = f.Decide(rigTime)
			}
			for b.Loop() {
				f.idle = false
				f.Decide(rigTime)
			}
		})
	}
}

// largeFleet returns a leader whose copysets have one replica on each machine, and need no balancing.
func largeFleet(copysets, machines, drives int) *Fleet {
	f := New(Config{Copies: machines, Patience: time.Hour, ReplaceAfter: time.Hour})
	f.spans = []span{{CopysetRange: chunk.CopysetRange{Count: copysets}, replicas: machines}}
	for i := range machines * drives {
		f.known = append(f.known, fsm.Chunkserver{ID: chunk.ChunkserverID(i + 1), Incarnation: 1, Host: fmt.Sprint(i / drives)})
	}
	f.index()
	for _, cs := range f.known {
		s := NewSession()
		f.Register(rigTime, s, cs, wire.Register{})
		f.Heartbeat(s, wire.Heartbeat{Used: 1 << 30, Free: 1 << 40})
	}
	for i := range copysets {
		config := chunk.Copyset{ID: chunk.CopysetID(i), Epoch: 1}
		for machine := range machines {
			id := chunk.ChunkserverID(1 + machine*drives + (i+machine*(i/drives))%drives)
			config.Members = append(config.Members, chunk.Member{Chunkserver: id, Incarnation: 1, State: chunk.InSync})
		}
		config.Primary = config.Members[i/drives%machines].Chunkserver
		f.copysets = append(f.copysets, config)
	}
	return f
}
