package fleet

import (
	"fmt"
	"math/rand/v2"
	"testing"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/fsm"
)

// One rule starts a move, and another later chooses the member that leaves. If they disagree, the planner removes the
// new member and copies the same replica forever. The simulator seldom builds the layouts in which several
// criteria conflict, so this test draws them directly.
func TestMovesTerminate(t *testing.T) {
	t.Parallel()
	const layouts, maxPlans = 20000, 100
	t.Logf("-seed %d", *seedFlag)
	rng := rand.New(rand.NewPCG(*seedFlag, 0))

	for range layouts {
		o, configs := randomLayout(rng)

		for plans := 0; applyPlan(o, configs); plans++ {
			if plans < maxPlans {
				continue
			}
			for id, s := range o.chunkservers {
				t.Logf("drive %d: zone %q, host %q, journal %q, class %q, space %d, draining %v", id, s.zone, s.host, s.journal, s.class, s.space, s.draining)
			}
			t.Fatalf("%d plans have not settled %v; replicas: %d, accepted machines: %d", plans, configs, o.spans[0].replicas, o.spans[0].machines)
		}
	}
}

// applyPlan carries out one plan, as if resyncs took no time. It reports whether the plan had any change.
func applyPlan(o *outlook, configs []chunk.Copyset) bool {
	changes, _ := o.plan(configs)
	for _, config := range changes {
		for i, m := range config.Members {
			if m.State == chunk.Syncing {
				config.Members[i].State = chunk.InSync
			}
		}
		configs[config.ID] = config
	}
	return len(changes) > 0
}

// randomLayout returns a small cluster, and copysets whose members ignore all rules of placement.
func randomLayout(rng *rand.Rand) (*outlook, []chunk.Copyset) {
	pool := span{replicas: 1 + rng.IntN(fsm.MaxReplicas), machines: rng.IntN(4), weight: 1, measured: true}
	pool.Count = 1 + rng.IntN(3)
	o := &outlook{spans: []span{pool}, chunkservers: make(map[chunk.ChunkserverID]serverStatus)}

	drives, machines, zones := pool.replicas+1+rng.IntN(4), 1+rng.IntN(5), rng.IntN(4)
	for i := range drives {
		o.chunkservers[chunk.ChunkserverID(i+1)] = randomDrive(rng, rng.IntN(machines), zones)
	}

	configs := make([]chunk.Copyset, pool.Count)
	for i := range configs {
		config := chunk.Copyset{ID: chunk.CopysetID(i), Epoch: 1}
		config.SetReplicaCount(pool.replicas)
		for _, drive := range rng.Perm(drives)[:pool.replicas] {
			config.Members = append(config.Members, chunk.Member{Chunkserver: chunk.ChunkserverID(drive + 1), State: chunk.InSync})
		}
		config.Primary = config.Members[0].Chunkserver
		configs[i] = config
	}
	return o, configs
}

// randomDrive returns a running drive of a machine, in a cluster with so many zones.
func randomDrive(rng *rand.Rand, machine, zones int) serverStatus {
	s := serverStatus{
		standing: present,
		host:     fmt.Sprint("m", machine),
		journal:  []string{"", "nvme0", "nvme1"}[rng.IntN(3)],
		class:    either(rng.IntN(3) == 0, "hdd", ""),
		space:    either(rng.IntN(5) == 0, space(rng.IntN(int(full)+1)), ample),
		draining: rng.IntN(10) == 0,
		capacity: float64(1 + rng.IntN(3)),
	}
	if zones > 0 {
		s.zone = fmt.Sprint("z", machine%zones)
	}

	// An operator may be changing the zone of the machine, so that its drives disagree.
	if rng.IntN(10) == 0 {
		s.zone = fmt.Sprint("z", rng.IntN(3))
	}
	return s
}
