package api

import (
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/api/internal/leadertest"
	"github.com/localsnap/localsnap/chunkserver/inventory"
	"github.com/localsnap/localsnap/fsm"
)

const otherCluster = "00000000-0000-4000-8000-000000000001"

func TestHealthChecksNameAndCheckTheCluster(t *testing.T) {
	t.Parallel()
	handler := (&Server{Metadata: newWorld(t, func(*fsm.Settings) {})}).Handler()
	for named, want := range map[string]int{
		"":                                    http.StatusOK,
		leadertest.ClusterID:                  http.StatusOK,
		strings.ToUpper(leadertest.ClusterID): http.StatusOK,
		otherCluster:                          http.StatusServiceUnavailable,
	} {
		for _, path := range []string{"/readyz", "/healthz"} {
			r := httptest.NewRequest(http.MethodHead, path, nil)
			r.Header.Set(inventory.HeaderCluster, named)
			response := do(handler, r)
			if own := response.Header.Get(inventory.HeaderCluster); response.StatusCode != want || own != leadertest.ClusterID {
				t.Errorf("%s for cluster %q: status %d from cluster %q", path, named, response.StatusCode, own)
			}
		}
	}
}

// A balancer uses a server before its first health check, and nginx has no health checks.
func TestServerOfAnotherClusterHandsRequestsBack(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newTrio(t, fsm.Format)
		foreign, own := inventory.HeaderCluster+": "+otherCluster, inventory.HeaderCluster+": "+leadertest.ClusterID
		if reply := exchange(c.connect(0), makeDir, append(stamped("a"), foreign)...); reply != closedWithoutReply {
			t.Errorf("the reply is %s", reply)
		}
		expect(t, exchange(c.connect(0), makeDir, foreign), client.Stopped, "belongs to cluster "+leadertest.ClusterID)
		expect(t, exchange(c.connect(0), makeDir, append(stamped("a"), own)...), client.OK, "")
	})
}
