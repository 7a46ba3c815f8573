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

// serveSnapshot starts a server that lists the snapshot s with further JSON fields, and accepts every request.
// It sets requested when it receives the action.
func serveSnapshot(t *testing.T, fields, action string) (a *access, requested *atomic.Bool) {
	requested = new(atomic.Bool)
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.FormValue("Action") == action {
			requested.Store(true)
		}
		fmt.Fprintf(w, `{"Code": "0", "Message": "Success", "Format": 12, "TotalCount": 1, "Snapshots": [{"Name": "s", %s}]}`, fields)
	}))
	t.Cleanup(server.Close)

	a = &access{api: client.New(server.URL), Timeout: time.Minute}
	a.out = io.Discard
	return a, requested
}

// A deleted snapshot is listed until its purge ends. Its name must not be reported as taken meanwhile.
func TestNameOfDeletedSnapshotIsReused(t *testing.T) {
	t.Parallel()
	for status, want := range map[client.SnapshotStatus]bool{client.SnapshotDone: false, client.SnapshotDeleting: true} {
		a, requested := serveSnapshot(t, fmt.Sprintf(`"Status": %d`, status), "CreateSnapshot")
		create := snapshotCreate{Snapshots: []snapshotName{{"/v", "s"}}, diskState: diskState{State: t.TempDir()}}

		err := create.Run(t.Context(), a)
		if succeeded := err == nil; succeeded != want || requested.Load() != want {
			t.Errorf("beside a snapshot with status %d: got error %v, and sent the request: %t", status, err, requested.Load())
		}
	}
}

// The command refuses to delete a held snapshot. For a deferred deletion the leader decides, because the snapshot may be an image.
func TestLeaderChecksHoldsOfSharedSnapshot(t *testing.T) {
	t.Parallel()
	for _, tt := range []struct{ shared, deferred, sent bool }{
		{shared: true, deferred: true, sent: true},
		{shared: true},
		{deferred: true, sent: true},
		{},
	} {
		fields := fmt.Sprintf(`"Holds": [{"Owner": "x"}], "SharedWithAll": %t`, tt.shared)
		a, requested := serveSnapshot(t, fields, "DeleteSnapshot")
		deletion := snapshotDelete{Snapshot: snapshotName{"/v", "s"}, Deferred: tt.deferred}

		err := deletion.Run(t.Context(), a)
		if succeeded := err == nil; succeeded != tt.sent || requested.Load() != tt.sent {
			t.Errorf("%+v: got error %v, and sent the request: %t", tt, err, requested.Load())
		}
	}
}
