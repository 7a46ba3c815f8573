package main

import (
	"bytes"
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/localsnap/localsnap/api/client"
)

// Only the command that overprovisions the cluster warns. Users who cannot list the chunkservers get
// no warning.
func TestOverprovisioningWarning(t *testing.T) {
	t.Parallel()
	fleet := func(promisedGiB uint64) string {
		const disk = `{"Connected": true, "Free": 10737418240}`
		return fmt.Sprintf(`{"Code": "0", "Message": "-", "Pools": [{"Name": "default", "Replicas": 3, "Promised": %d}], "Chunkservers": [%[2]s, %[2]s, %[2]s]}`, promisedGiB<<30, disk)
	}
	for fleet, want := range map[string]string{
		fleet(10): "",
		fleet(11): "11.0 GiB is provisioned, but the drives hold only 10.0 GiB",
		fleet(14): "14.0 GiB is provisioned",
		fleet(15): "",
		`{"Code": "0", "Message": "-", "Chunkservers": []}`: "",
		`{"Code": "-7", "Message": "Invalid user."}`:        "",
	} {
		var created atomic.Bool
		server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			reply := `{"Code": "0", "Message": "-"}`
			switch action := r.URL.Query().Get("Action"); {
			case action == "CreateFile":
				created.Store(true)
			case action == "ListFile" && created.Load():
				reply = `{"Code": "0", "Message": "-", "FileInfos": [{"File": "/v", "FileLength": 4294967296}]}`
			case action == "ListFile":
				reply = `{"Code": "-8", "Message": "-"}`
			case action == "ListChunkservers", action == "ListPools":
				reply = fleet
			}
			w.Write([]byte(reply))
		}))
		defer server.Close()
		var out, errs bytes.Buffer
		a := access{api: client.New(server.URL), Timeout: time.Minute, out: &out, err: &errs}
		defer a.api.HTTP.CloseIdleConnections()
		if err := (&volumeCreate{Path: "/v", Size: volumeSize{"4G", 4 << 30}}).Run(t.Context(), &a); err != nil {
			t.Error(err)
		}
		if out.String() != "created /v, 4 GiB\n" || (errs.Len() > 0) != (want != "") || !strings.HasPrefix(errs.String(), want) {
			t.Errorf("stdout %q, stderr %q, want stderr %q", &out, &errs, want)
		}
	}
}
