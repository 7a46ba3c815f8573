package mesh

import (
	"fmt"
	"slices"
	"testing"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/internal/hosts"
)

// cluster returns the addresses of machines with the given numbers of drives. IDs count from 1.
func cluster(drives ...int) map[chunk.ChunkserverID]string {
	addresses := make(map[chunk.ChunkserverID]string)
	for machine, count := range drives {
		for port := range count {
			id := chunk.ChunkserverID(len(addresses) + 1)
			addresses[id] = fmt.Sprintf("m%03d:%d", machine, port)
		}
	}
	return addresses
}

func alike(machines, drives int) []int { return slices.Repeat([]int{drives}, machines) }

func TestSmallClustersConnectFully(t *testing.T) {
	for _, drives := range [][]int{{1}, {32}, {24, 1, 2}, alike(3, 18), alike(10, 10), alike(64, 4)} {
		addresses := cluster(drives...)
		if got := Spares(1, addresses, nil); len(got) != len(addresses)-1 {
			t.Errorf("with drives %v, the spares are only %v", drives, got)
		}
	}
}

func TestSparesAreBoundedForEachMachine(t *testing.T) {
	for _, drives := range [][]int{alike(3, 24), alike(10, 24), alike(100, 24), alike(3, 128), append(alike(200, 1), 24)} {
		addresses := cluster(drives...)
		opened, accepted := make(map[string]int), make(map[string]int)
		for self, address := range addresses {
			for _, id := range Spares(self, addresses, nil) {
				opened[hosts.Of(address)]++
				accepted[hosts.Of(addresses[id])]++
			}
		}

		if len(accepted) != len(drives) {
			t.Errorf("only %d of %d machines accept a connection", len(accepted), len(drives))
		}
		for host := range accepted {
			if max(opened[host], accepted[host]) > MaxSpares {
				t.Errorf("of %d machines, %s opens %d connections and accepts %d", len(drives), host, opened[host], accepted[host])
			}
		}
	}
}

func TestSparesBeginWithNewestOfEachMachine(t *testing.T) {
	got := Spares(4, cluster(3, 3, 1), map[chunk.ChunkserverID]bool{3: true})
	want := []chunk.ChunkserverID{6, 7, 2, 5, 1}
	if !slices.Equal(got, want) {
		t.Errorf("the spares are %v, want %v", got, want)
	}
}

func TestSparesCoverUnreachableMachine(t *testing.T) {
	const drives, rounds = 24, 6
	addresses := cluster(alike(10, drives)...)

	silent := make(map[chunk.ChunkserverID]bool)
	for range rounds {
		for _, id := range Spares(1, addresses, silent) {
			if hosts.Of(addresses[id]) == "m009" {
				silent[id] = true
			}
		}
	}

	if len(silent) != drives {
		t.Errorf("%d of %d drives were found silent", len(silent), drives)
	}
}
