package role

import (
	"encoding/json"
	"net/http"
	"net/http/httptest"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/google/go-cmp/cmp"
	"github.com/prometheus/client_golang/prometheus"
	dto "github.com/prometheus/client_model/go"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/chunkserver/wire/identity"
	"github.com/localsnap/localsnap/cmd/role/scrape"
	"github.com/localsnap/localsnap/integration/testkit/polltest"
	"github.com/localsnap/localsnap/integration/testkit/tier"
)

// A node starts although its metrics port is in use. Once that is free, it serves all its roles there,
// to users with a certificate, and the server lists it as a target.
func TestNodeServesMetrics(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	ca, n := filepath.Join(t.TempDir(), "ca"), newNode(t, "m1", 2)
	api := n.Server.Members[0].At
	n.Identity = issueFor(t, ca, testDay, identity.Server, identity.Chunkserver, identity.Gateway)
	n.Bootstrap, n.Metrics = true, api.Plus(5)
	n.Address = api.HostPort
	occupant, err := listen(n.Metrics)
	if err != nil {
		t.Fatal(err)
	}
	runNode(t, n)
	if at := n.metricsAddress(); at != "" {
		t.Errorf("the node reports %s, where another process listens", at)
	}
	occupant.Close()

	user := userWith(t, issueFor(t, ca, testDay, identity.User), api).HTTP
	var m scrape.Metrics
	polltest.Await(t, "the metrics of all roles", func() bool {
		m, err = scrape.Role(t.Context(), user, "http://"+n.Metrics.String())
		return err == nil && m.Sum("localsnap_info") == 4
	})
	for _, name := range []string{"localsnap_raft_term", "localsnap_gateway_volumes", "process_max_fds", "localsnap_certificate_expiry_timestamp_seconds"} {
		if len(m[name].GetMetric()) != 1 {
			t.Errorf("%s has the series %v, want one", name, m[name].GetMetric())
		}
	}
	if m.Sum("localsnap_store_format", "drive", n.name()+":2") == 0 {
		t.Errorf("no series has the name of the second drive: %v", m["localsnap_store_format"])
	}
	if m.Sum("localsnap_drive_info") == 0 {
		t.Error("the metrics list no drive")
	}
	if _, err := scrape.Role(t.Context(), userWith(t, n.Identity, api).HTTP, "http://"+n.Metrics.String()); err == nil {
		t.Error("the certificate of a machine is accepted")
	}

	polltest.Await(t, "the node to be a target", func() bool {
		reply, err := user.Get("http://" + api.String() + "/metrics/targets")
		if err != nil {
			t.Fatal(err)
		}
		defer reply.Body.Close()
		var groups []targetGroup
		return json.NewDecoder(reply.Body).Decode(&groups) == nil && len(groups) == 1 && groups[0].Targets[0] == n.Metrics.String()
	})
}

func TestHangingDriveDelaysNoOtherMetrics(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		n := &Node{Server: &Server{ID: "m1"}}
		hanging := prometheus.GathererFunc(func() ([]*dto.MetricFamily, error) {
			<-t.Context().Done()
			return nil, nil
		})
		n.publish(roleMetrics{visible: everyone(hanging)})
		n.publish(roleMetrics{visible: everyone(roleRegistry("gateway", "1", func(figures) {})), process: true})
		for range 10 { // in any order of the roles
			reply := httptest.NewRecorder()
			n.writeMetrics(reply, httptest.NewRequest(http.MethodGet, "/metrics", nil))
			if !strings.Contains(reply.Body.String(), `role="gateway"`) {
				t.Fatalf("status %d: %s", reply.Code, reply.Body)
			}
		}
	})
}

func TestTargets(t *testing.T) {
	t.Parallel()
	got := targets(
		[]client.Node{{Name: "m1", Server: "s1", Metrics: "a:5"}, {Name: "older", Server: "s2"}, {Name: "gone", Metrics: "c:5", State: client.NodeRetired}},
		[]client.Server{{ID: "s1", Address: "a:1"}, {ID: "s2", Address: "b:1"}})
	want := []targetGroup{
		{[]string{"a:5"}, map[string]string{"job": "localsnap-node", "node": "m1"}},
		{[]string{"b:1"}, map[string]string{"job": "localsnap-server"}},
	}
	if diff := cmp.Diff(want, got); diff != "" {
		t.Error(diff)
	}
}
