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

func TestOverviewShowsRebuildAndGraphs(t *testing.T) {
	t.Parallel()
	e := &doctor.Evidence{Fleet: client.ChunkserversReply{
		Rebuild: &client.Rebuild{Copysets: 9, Missing: true, Done: 1 << 30, Total: 4 << 30, Remaining: 600e6}, RebuildLimits: client.RebuildLimits{Rebuild: 8 << 20},
	}}
	body := newOverview(&overview.Cluster{Rebuild: e.Fleet.Rebuild, Pools: []client.Pool{{Name: "ssd", Health: client.PoolDegraded, Degraded: 9, Copysets: 64}}}, e)
	body.Graphs = clusterGraphs(start, []sample{{at: start, degraded: 9}})
	w := httptest.NewRecorder()
	new(page).show(w, httptest.NewRequest(http.MethodGet, "/cluster", nil), http.StatusOK, "overview", view{Visitor: &visitor{Admin: true}, Body: body})
	for _, want := range []string{body.Progress.What + ": 25%", "about 10 min left", "limited to 8 MiB/s", "15% missing a replica", `d="M3600 10.0h0"`} {
		if n := strings.Count(w.Body.String(), want); n != 1 {
			t.Errorf("the page contains %q %d times:\n%s", want, n, w.Body)
		}
	}
}

func TestOverviewHasOneLineForAFailedDrive(t *testing.T) {
	t.Parallel()
	e := new(doctor.Evidence)
	e.Nodes.Nodes = []client.Node{{Name: "m2", Drives: []client.Drive{{Name: "m2:1", Chunkserver: 1}, {Name: "m2:2", Chunkserver: 2}}}}
	for range 64 {
		members := []client.CopysetMember{{Chunkserver: 1, State: client.MemberInSync}, {Chunkserver: 2, State: client.MemberOut}}
		e.Pool.Copysets = append(e.Pool.Copysets, client.Copyset{Members: members})
	}
	body := newOverview(new(overview.Cluster), e)
	body.Findings, body.MoreFindings = nil, nil
	body.setFindings([]doctor.Finding{{Severity: doctor.Problem, Actions: []doctor.Action{{Hint: "check the cable"}, {On: []string{"m2"}, Command: "dmesg"}}}})
	w := httptest.NewRecorder()
	new(page).show(w, httptest.NewRequest(http.MethodGet, "/nodes", nil), http.StatusOK, "overview", view{Visitor: &visitor{Admin: true}, Body: body})
	for _, want := range []string{"out of sync", "100% of its replicas", "check the cable</p><li>", `on m2:</p><p class="copy"><code>dmesg</code>`} {
		if n := strings.Count(w.Body.String(), want); n != 1 {
			t.Errorf("the page contains %q %d times:\n%s", want, n, w.Body)
		}
	}
}

func TestOnlySequencesAreNumbered(t *testing.T) {
	for steps, want := range map[string]bool{
		"stop it\nstart it":                   true,
		"start it":                            false,
		"delete the copy\nor resume the move": false,
		"start it\nif it is permanently lost: remove it": false,
	} {
		if got := procedureOf(steps).Numbered(); got != want {
			t.Errorf("%q: numbered is %t", steps, got)
		}
	}
}
