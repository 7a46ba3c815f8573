package role

import (
	"github.com/prometheus/client_golang/prometheus"

	"github.com/localsnap/localsnap/api"
	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/cluster/coordinator"
	"github.com/localsnap/localsnap/fsm"
)

// poolFigures emits the capacity and health of each pool, if this server is the leader.
func poolFigures(f figures, c *coordinator.Coordinator) {
	presences, err := c.Presences()
	if err != nil {
		return
	}
	taken, _ := c.TakenByRange()
	var pools []client.Pool
	if c.ReadLocal(func(s *fsm.State) error { pools = api.Pools(s, presences, taken).Pools; return nil }) != nil {
		return
	}
	for _, p := range pools {
		f.by("pool", p.Name, "localsnap_pool_replicas", "Configured number of replicas of a pool.", float64(p.Replicas))
		f.by("pool", p.Name, "localsnap_pool_provisioned_bytes", "Total size of a pool's volumes.", float64(p.Promised))
		f.by("pool", p.Name, "localsnap_pool_free_bytes", "Bytes that can be written to new volumes of a pool before its first chunkserver reaches its margin.", float64(p.Free))
		if !p.Unmeasured {
			f.by("pool", p.Name, "localsnap_pool_used_bytes", "Space used by a pool's volumes and snapshots, counting one replica.", float64(p.Used))
		}
		for _, health := range []client.PoolHealth{client.PoolHealthy, client.PoolDegraded, client.PoolFull, client.PoolUnavailable} {
			f.emit(prometheus.GaugeValue, "localsnap_pool_health", "1 for a pool's current health.", boolValue(p.Health == health),
				prometheus.Labels{"pool": p.Name, "state": string(health)})
		}
		for state, n := range map[string]int{
			"healthy": p.Copysets - p.Waiting - p.Unavailable - p.Degraded - p.Moving, "moving": p.Moving, "degraded": p.Degraded, "unavailable": p.Waiting + p.Unavailable,
		} {
			f.emit(prometheus.GaugeValue, "localsnap_pool_copysets", "Copysets of a pool by state.", float64(n), prometheus.Labels{"pool": p.Name, "state": state})
		}
	}
}
