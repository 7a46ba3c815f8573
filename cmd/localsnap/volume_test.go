package main

import (
	"net/http"
	"net/http/httptest"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/localsnap/localsnap/api/client"
)

// Two deleted volumes have the same name and creation time, and the server reports
// no IDs. --now must destroy neither, because it could pick the wrong one.
func TestNoVolumeIsDeletedForAnother(t *testing.T) {
	t.Parallel()
	var deleted []string
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		reply := `{"Code": "0", "Message": "Success", "FileInfos": [{"File": "/a/v", "Time": 5}]}`
		switch q := r.URL.Query(); {
		case q.Get("Action") == "DeleteFile":
			deleted = append(deleted, q.Get("File"))
			reply = `{"Code": "0", "Message": "Success"}`
		case q.Get("Dir") != "":
			reply = `{"Code": "0", "Message": "Success", "FileInfos": [{"File": "/RecycleBin/v-7", "Time": 5}, {"File": "/RecycleBin/v-8", "Time": 5}]}`
		}
		w.Write([]byte(reply))
	}))
	defer server.Close()
	a := access{api: client.New(server.URL), Timeout: time.Minute}
	defer a.api.HTTP.CloseIdleConnections()
	err := (&volumeDelete{Path: "/a/v", Now: true}).Run(t.Context(), &a)
	if err == nil || !strings.Contains(err.Error(), "one of /RecycleBin/v-7, /RecycleBin/v-8") {
		t.Errorf("got error %v, want one that lists both candidates", err)
	}
	if !slices.Equal(deleted, []string{"/a/v"}) {
		t.Errorf("%q were deleted", deleted)
	}
}

// A volume table has a column for pools or labels only if a volume needs it.
func TestVolumeColumns(t *testing.T) {
	t.Parallel()
	var text strings.Builder
	files := []client.FileInfo{{File: "/d", Type: client.Directory}, {File: "/a", Deleting: true}, {File: "/b", Poolset: "ssd", Label: "ns/claim", DataLost: true}}
	printVolumes(&text, files[:2])
	if strings.Contains(text.String(), "POOL") || strings.Contains(text.String(), "LABEL") {
		t.Errorf("without pools and labels, the table is:\n%s", &text)
	}
	printVolumes(&text, files)
	for _, want := range []string{` POOL +LABEL$`, `^/d .* - +-$`, `^/a .* deleting .* default +-$`, `^/b .* data lost .* ssd +ns/claim$`} {
		if !regexp.MustCompile("(?m)" + want).MatchString(text.String()) {
			t.Errorf("no line matches %s:\n%s", want, &text)
		}
	}
}
