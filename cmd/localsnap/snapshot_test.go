package main

import (
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"sync/atomic"
	"testing"
	"time"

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
		a := access{api: client.New(server.URL), Timeout: time.Minute}
		a.out = io.Discard
		create := snapshotCreate{Snapshots: []snapshotName{{"/v", "s"}}, diskState: diskState{State: t.TempDir()}}

		err := create.Run(t.Context(), &a)
		if succeeded := err == nil; succeeded != want || requested.Load() != want {
			t.Errorf("beside a snapshot with status %d: got error %v, and sent the request: %t", status, err, requested.Load())
		}
	}
}
