package main

import (
	"bytes"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"github.com/localsnap/localsnap/api/client"
)

// Creating a volume that overprovisions the cluster succeeds with a warning. Users who cannot list
// the chunkservers get no warning.
func TestOverprovisioningWarning(t *testing.T) {
	t.Parallel()
	for fleet, want := range map[string]string{
		`{"Code": "0", "Message": "-", "Promised": 107374182400, "Chunkservers": [{"Connected": true, "Free": 3221225472}, {"Connected": true, "Free": 3221225472}, {"Connected": true, "Free": 3221225472}]}`: "100.0 GiB is provisioned, but the disks hold only 3.0 GiB with three replicas",
		`{"Code": "0", "Message": "-", "Chunkservers": []}`: "",
		`{"Code": "-7", "Message": "Invalid user."}`:        "",
	} {
		server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			reply := `{"Code": "0", "Message": "-"}`
			switch r.URL.Query().Get("Action") {
			case "ListFile":
				reply = `{"Code": "-8", "Message": "-"}`
			case "ListChunkservers":
				reply = fleet
			}
			w.Write([]byte(reply))
		}))
		defer server.Close()
		var out, errs bytes.Buffer
		a := access{api: client.New(server.URL), Timeout: time.Minute, out: &out, err: &errs}
		defer a.api.HTTP.CloseIdleConnections()
		if err := (&volumeCreate{Path: "/v", Size: 100}).Run(t.Context(), &a); err != nil {
			t.Error(err)
		}
		if out.String() != "created /v, 100 GiB\n" || (errs.Len() > 0) != (want != "") || !strings.HasPrefix(errs.String(), want) {
			t.Errorf("stdout %q, stderr %q, want stderr %q", &out, &errs, want)
		}
	}
}
