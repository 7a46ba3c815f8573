package page

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"sync/atomic"
	"testing"

	"github.com/localsnap/localsnap/api/client"
)

// A deleted snapshot is listed until its purge ends. Its name must not be reported as taken meanwhile.
func TestNameOfDeletedSnapshotIsReused(t *testing.T) {
	t.Parallel()
	for status, want := range map[client.SnapshotStatus]bool{client.SnapshotDone: false, client.SnapshotDeleting: true} {
		var requested atomic.Bool
		server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if r.FormValue("Action") == "CreateSnapshot" {
				requested.Store(true)
			}
			fmt.Fprintf(w, `{"Code": "0", "Message": "Success", "TotalCount": 1, "Snapshots": [{"Name": "s", "Status": %d}]}`, status)
		}))
		t.Cleanup(server.Close)
		v := visitor{Name: "ann", api: client.New(server.URL)}

		err := v.takeSnapshot(t.Context(), "/v", "s")
		if succeeded := err == nil; succeeded != want || requested.Load() != want {
			t.Errorf("beside a snapshot with status %d: got error %v, and sent the request: %t", status, err, requested.Load())
		}
	}
}
