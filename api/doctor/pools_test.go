package doctor

import (
	"slices"
	"testing"

	"github.com/localsnap/localsnap/api/client"
)

func TestPoolFindings(t *testing.T) {
	const oneReplica = "note: pool scratch has one replica, so its volumes are listed as at-risk"
	t.Parallel()
	const tib = 1 << 40
	for name, tt := range map[string]struct {
		plant func(standard, scratch, ssd *client.Pool)
		want  []string
	}{
		"all fit": {func(standard, scratch, ssd *client.Pool) {
			standard.Promised, scratch.Promised, ssd.Promised = tib, 3*tib, tib
		}, []string{oneReplica}},
		"one class is overprovisioned": {func(standard, _, ssd *client.Pool) { standard.Promised, ssd.Promised = 2*tib, 2*tib },
			[]string{"note: 2.0 TiB is provisioned in pool ssd, but the drives hold only 1.0 TiB with 2 replicas"}},
		"pools fit alone but not together": {func(standard, scratch, _ *client.Pool) { standard.Promised, scratch.Promised = tib, 4*tib },
			[]string{oneReplica, "note: 7.0 TiB is provisioned in the pools default, scratch, counting all replicas, but their shared drives hold only 6.0 TiB"}},
		"unconfirmed": {func(_, scratch, _ *client.Pool) { scratch.Unconfirmed = true },
			[]string{"warning: pool scratch has replicas that its restored settings would remove"}},
		"class too small": {func(_, _, ssd *client.Pool) { ssd.Replicas = 3 },
			[]string{"problem: pool ssd needs 3 replicas, but class ssd has 2 drives"}},
		"health": {func(standard, scratch, ssd *client.Pool) {
			standard.Health, standard.Degraded = client.PoolDegraded, 5
			scratch.Health, scratch.Unavailable = client.PoolUnavailable, 7
			ssd.Health, ssd.Used = client.PoolFull, tib
		}, []string{
			"problem: pool scratch is unavailable: 11% of its data accepts no writes",
			"problem: pool ssd is full, with 1.0 TiB used",
			"warning: pool default is degraded: 8% of its data has fewer than 3 replicas in sync",
		}},
	} {
		e := healthy() // three disks of 2 TiB
		for i, size := range []uint64{tib, 4 * tib} {
			host := e.Fleet.Chunkservers[i].Host
			e.Fleet.Chunkservers = append(e.Fleet.Chunkservers, client.Chunkserver{ID: uint64(4 + i), Host: host, Class: "ssd", Connected: true, Free: size, Version: "1.0"})
		}
		pools := []client.Pool{{Name: "default", Replicas: 3, Copysets: 64}, {Name: "scratch", Replicas: 1, Copysets: 64}, {Name: "ssd", Class: "ssd", Replicas: 2, Copysets: 64}}
		tt.plant(&pools[0], &pools[1], &pools[2])
		e.Pools.Pools = pools
		var got []string
		for _, f := range Judge(e) {
			got = append(got, string(f.Severity)+": "+f.What)
		}
		if !slices.Equal(got, tt.want) {
			t.Errorf("%s: got %q, want %q", name, got, tt.want)
		}
	}
}
