package page

import (
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/api/doctor"
	"github.com/localsnap/localsnap/api/overview"
)

func TestClusterPageShowsRebuildAndGraphs(t *testing.T) {
	t.Parallel()
	e := &doctor.Evidence{Fleet: client.ChunkserversReply{
		Rebuild: &client.Rebuild{Copysets: 9, Missing: true, Done: 1 << 30, Total: 4 << 30, Remaining: 600e6}, RebuildLimits: client.RebuildLimits{Rebuild: 8 << 20},
	}}
	body := newClusterView(&overview.Cluster{Rebuild: e.Fleet.Rebuild, Pools: []client.Pool{{Name: "ssd", Health: client.PoolDegraded, Degraded: 9}}}, e)
	body.Graphs = clusterGraphs(start, []sample{{at: start, degraded: 9}})
	w := httptest.NewRecorder()
	new(page).show(w, httptest.NewRequest(http.MethodGet, "/cluster", nil), http.StatusOK, "cluster", view{Body: body})
	for _, want := range []string{"rebuilding 9 copysets: 25%", "about 10 min left", "limited to 8 MiB/s", "9 copysets degraded", `d="M3600 10.0h0"`} {
		if n := strings.Count(w.Body.String(), want); n != 1 {
			t.Errorf("the page contains %q %d times:\n%s", want, n, w.Body)
		}
	}
}
