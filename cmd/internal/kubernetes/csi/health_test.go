package csi

import (
	"encoding/json"
	"net/http"
	"net/http/httptest"
	"testing"

	"github.com/container-storage-interface/spec/lib/go/csi"

	"github.com/localsnap/localsnap/api/client"
)

// Capacity and health are those of the pool that a class or a volume names.
func TestPoolStatus(t *testing.T) {
	t.Parallel()
	cluster := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		ok, file := client.Reply{Message: client.OK.Message()}, r.FormValue("File")
		if file != "" { // each volume is named after its pool
			json.NewEncoder(w).Encode(client.FilesReply{Reply: ok, FileInfos: []client.FileInfo{{File: file, Poolset: file[1:]}}})
			return
		}
		json.NewEncoder(w).Encode(client.PoolsReply{Reply: ok, Pools: []client.Pool{
			{Name: "default", Free: 1, Health: client.PoolHealthy},
			{Name: "ssd", Free: 2, Health: client.PoolDegraded},
			{Name: "hdd", Free: 3, Health: client.PoolUnavailable},
		}})
	}))
	defer cluster.Close()
	p := newProvisioner(t, client.New(cluster.Listener.Addr().String()), "k8s")
	for pool, want := range map[string]int64{"": 1, "ssd": 2, "missing": 0} {
		got, err := p.GetCapacity(t.Context(), &csi.GetCapacityRequest{Parameters: map[string]string{"pool": pool}})
		if err != nil || got.AvailableCapacity != want {
			t.Errorf("capacity of pool %q = %v, %v; want %d", pool, got, err, want)
		}
	}
	for pool, want := range map[string]string{"": "", "ssd": "DEGRADED", "hdd": "INACCESSIBLE"} {
		reply, err := p.ControllerGetVolumeHealth(t.Context(), &csi.ControllerGetVolumeHealthRequest{VolumeId: "/" + pool})
		got := ""
		for _, entry := range reply.GetVolumeHealth().GetHealthStatuses() {
			got += entry.Status.String()
		}
		if err != nil || got != want {
			t.Errorf("health in pool %q = %q, %v; want %q", pool, got, err, want)
		}
	}
}
