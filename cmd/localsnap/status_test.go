package main

import (
	"fmt"
	"strings"
	"testing"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/api/doctor"
	"github.com/localsnap/localsnap/api/overview"
)

// The status of a large cluster in trouble fits on 24 lines, with the worst pool and the rebuild.
func TestStatusFitsOneScreen(t *testing.T) {
	t.Parallel()
	e := &doctor.Evidence{}
	now := &overview.Cluster{Copysets: 2048, Degraded: 70, Rebuild: &client.Rebuild{Copysets: 70, Missing: true, Done: 1 << 40, Total: 2 << 40, Remaining: 7200e6}}
	for i := range 200 {
		c := client.Chunkserver{ID: uint64(i), Address: fmt.Sprint("m", i), Connected: i >= 20, Copysets: 30, Free: 1 << 40}
		e.Fleet.Chunkservers, now.Chunkservers = append(e.Fleet.Chunkservers, c), append(now.Chunkservers, overview.Chunkserver{Chunkserver: c})
		now.Pools = append(now.Pools, client.Pool{Name: fmt.Sprint("p", i), Health: client.PoolHealthy})
		now.Jobs = append(now.Jobs, overview.Job{Job: "flatten"})
	}
	now.Pools[199].Health = client.PoolUnavailable
	s := newStatus(now, e)
	var text strings.Builder
	if err := s.print(&text); err != nil || s.Healthy || strings.Count(text.String(), "\n") > 23 {
		t.Errorf("%v, healthy: %t\n%s", err, s.Healthy, &text)
	}
	for _, want := range []string{"needs attention", "180 of 200 connected", "rebuilding replicas: 50%", "about 2 h 0 min left", "200 flattens", "p199  unavailable"} {
		if !strings.Contains(text.String(), want) {
			t.Errorf("the status does not contain %q:\n%s", want, &text)
		}
	}
}
