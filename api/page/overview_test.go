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

func TestOverviewShowsRebuild(t *testing.T) {
	t.Parallel()
	e := &doctor.Evidence{Fleet: client.ChunkserversReply{
		Rebuild: &client.Rebuild{Copysets: 9, Missing: true, Done: 1 << 30, Total: 4 << 30, Remaining: 600e6}, RebuildLimits: client.RebuildLimits{Rebuild: 8 << 20},
	}}
	body := newOverview(&overview.Cluster{Rebuild: e.Fleet.Rebuild, Pools: []client.Pool{{Name: "ssd", Health: client.PoolDegraded, Degraded: 9, Copysets: 64}}}, e)
	w := httptest.NewRecorder()
	new(page).show(w, httptest.NewRequest(http.MethodGet, "/nodes", nil), http.StatusOK, "overview", view{Visitor: &visitor{Admin: true}, Body: body})
	for _, want := range []string{body.Progress.What + ": 25%", "about 10 min left", "limited to 8 MiB/s", "15% missing a replica"} {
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

func TestFindingSaysEachThingOnce(t *testing.T) {
	t.Parallel()
	long := strings.Repeat("no route to host, ", 10)
	body := newOverview(new(overview.Cluster), new(doctor.Evidence))
	body.Findings, body.MoreFindings = nil, nil
	body.setFindings([]doctor.Finding{
		{Title: "drive m1:2 is down", What: "drive m1:2 (/dev/sdb) is down"},
		{Title: "job j has failed", What: "job j failed on m1: " + long},
		{Title: "pool p is full", What: "pool p is full. Largest: /<i> (3 GiB)", Table: &doctor.Table{Lead: "pool p is full", Columns: []string{"Used by", "Space"}, Rows: [][]string{{"/<i>", "3 GiB"}}}},
	})
	w := httptest.NewRecorder()
	new(page).show(w, httptest.NewRequest(http.MethodGet, "/nodes", nil), http.StatusOK, "overview", view{Visitor: &visitor{Admin: true}, Body: body})
	for _, want := range []string{"is down", "job j", "failed on m1</summary>", long, "is full", "3 GiB", "<td><bdi>/&lt;i&gt;</bdi><td><bdi>3 GiB</bdi>"} {
		if n := strings.Count(w.Body.String(), want); n != 1 {
			t.Errorf("the page contains %q %d times:\n%s", want, n, w.Body)
		}
	}
}

func TestOverviewOmitsLongVersionsAndInternalWords(t *testing.T) {
	t.Parallel()
	e := new(doctor.Evidence)
	e.Nodes.Nodes = []client.Node{{Name: "m1", Version: "0.7.0-dev.20270102030405.g0123456", Drives: []client.Drive{{Name: "m1:1", Chunkserver: 1}}}}
	body := newOverview(&overview.Cluster{Chunkservers: make([]overview.Chunkserver, 1), Copysets: 64}, e)
	body.Findings, body.MoreFindings = nil, nil
	w := httptest.NewRecorder()
	new(page).show(w, httptest.NewRequest(http.MethodGet, "/nodes", nil), http.StatusOK, "overview", view{Visitor: &visitor{Admin: true}, Body: body})
	text := strings.ToLower(w.Body.String())
	if !strings.Contains(text, "version 0.7.0-dev<") {
		t.Errorf("the page lacks the short version:\n%s", text)
	}
	for _, word := range []string{"g0123456", "chunkserver", "copyset", "epoch", "raft"} {
		if strings.Contains(text, word) {
			t.Errorf("the page contains %q", word)
		}
	}
}

func TestOverviewShortensMixedVersions(t *testing.T) {
	t.Parallel()
	short := map[string]string{
		"0.6.0":                                   "0.6.0",
		"0.6.0+dev.20270101030405.gaaaaaaa":       "0.6.0&#43;dev",
		"0.7.0-dev.20270102030405.g0123456":       "0.7.0-dev.g0123456",
		"0.7.0-dev.20270103030405.gfedcba9":       "0.7.0-dev.gfedcba9",
		"0.7.0-dev.20270103030405.gfedcba9.dirty": "0.7.0-dev.gfedcba9.dirty",
	}
	e := new(doctor.Evidence)
	for version := range short {
		e.Open.Gateways = append(e.Open.Gateways, client.Gateway{Version: version})
	}
	w := httptest.NewRecorder()
	new(page).show(w, httptest.NewRequest(http.MethodGet, "/nodes", nil), http.StatusOK, "overview", view{Visitor: &visitor{Admin: true}, Body: newOverview(new(overview.Cluster), e)})
	for _, want := range short {
		if !strings.Contains(w.Body.String(), "<td><bdi>"+want+"</bdi>") {
			t.Errorf("the page has no row for %s:\n%s", want, w.Body)
		}
	}
	if strings.Contains(w.Body.String(), "dev.2027") {
		t.Errorf("the page contains a long version:\n%s", w.Body)
	}
}
