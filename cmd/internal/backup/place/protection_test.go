package place

import (
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"testing"
)

// probedBucket describes a server's replies to the requests of Probe.
type probedBucket struct {
	version                           string
	deleteVersion, force, readVersion int // HTTP statuses

	// upload is the reply to an upload that names a version: the code of an error, or the effect "replace", "add" or "silent".
	// The last one replaces the version, and reports none.
	upload string
}

// serve returns a handler that fails the test if a request is about anything but one test object.
func (b probedBucket) serve(t *testing.T) http.HandlerFunc {
	var mu sync.Mutex
	object, content := "", probeContent
	return func(w http.ResponseWriter, r *http.Request) {
		mu.Lock()
		defer mu.Unlock()
		io.Copy(io.Discard, r.Body)
		w.Header().Set("Last-Modified", "Sun, 20 Dec 2026 09:00:00 GMT")
		w.Header().Set("ETag", `"0"`)
		w.Header().Set("X-Amz-Version-Id", b.version)

		query := r.URL.Query()
		if object == "" && strings.HasPrefix(r.URL.Path, "/bucket/folder/probe-") {
			object = r.URL.Path
		}
		status, code := http.StatusNoContent, "Refused"
		switch {
		case query.Has("object-lock"):
			status = http.StatusForbidden
		case r.URL.Path != object, query.Has("versionId") && query.Get("versionId") != b.version:
			t.Errorf("%s %s is not about the test object", r.Method, r.URL)
		case !strings.Contains(r.Header.Get("Authorization"), "/r/s3/aws4_request"):
			t.Errorf("%s %s is not signed for the region", r.Method, r.URL)
		case r.Method == http.MethodPut && !query.Has("versionId"):
			status = http.StatusOK
		case r.Method == http.MethodPut && b.upload == "add":
			w.Header().Set("X-Amz-Version-Id", "another")
		case r.Method == http.MethodPut && b.upload == "silent":
			w.Header().Del("X-Amz-Version-Id")
			content = "other"
		case r.Method == http.MethodPut && b.upload == "replace":
			content = "other"
		case r.Method == http.MethodPut:
			status, code = http.StatusForbidden, b.upload
		case r.Method == http.MethodGet:
			status = b.readVersion
		case query.Has("versionId"):
			status = b.deleteVersion
		case r.Header.Get("X-Minio-Force-Delete") != "":
			status = b.force
		}

		w.WriteHeader(status)
		if status >= http.StatusBadRequest {
			fmt.Fprintf(w, "<Error><Code>%s</Code></Error>", code)
		} else if r.Method == http.MethodGet {
			io.WriteString(w, content)
		}
	}
}

func TestProbe(t *testing.T) {
	t.Parallel()
	const denied = "AccessDenied"
	for replies, want := range map[probedBucket]string{
		{"1", 403, 204, 403, denied}: "names it: refused MinIO's forced deletion: result unknown",
		{"1", 403, 400, 200, denied}: "forced deletion: the version is intact",
		{"1", 403, 400, 403, denied}: "forced deletion: refused",
		{"1", 403, 403, 200, denied}: "forced deletion: refused",
		{"", 403, 204, 403, denied}:  "turn on its versioning",
		{"1", 204, 204, 403, denied}: "deny them s3:DeleteObjectVersion",
		{"1", 403, 204, 404, denied}: "can delete old versions with a forced deletion",
		{"1", 501, 204, 200, denied}: "try to delete a version",
		{"1", 403, 501, 200, denied}: "try a forced deletion",

		{"a+b/c d", 403, 400, 200, "replace"}:         "can replace old versions",
		{"1", 403, 400, 403, "replace"}:               "can replace old versions",
		{"1", 403, 400, 200, "silent"}:                "can replace old versions",
		{"1", 403, 400, 403, "silent"}:                "may have replaced it",
		{"1", 403, 400, 200, "add"}:                   "names it: the version is intact",
		{"1", 403, 400, 403, "add"}:                   "names it: the server reported a new version",
		{"1", 403, 400, 200, "SignatureDoesNotMatch"}: "try to replace a version",
	} {
		server := httptest.NewServer(replies.serve(t))
		t.Cleanup(server.Close)
		env := map[string]string{"AWS_ENDPOINT_URL": server.URL, "AWS_REGION": "r", "AWS_ACCESS_KEY_ID": "key", "AWS_SECRET_ACCESS_KEY": "secret"}
		b, err := Open("s3://bucket/folder", func(name string) string { return env[name] })
		if err != nil {
			t.Fatal(err)
		}

		if got := fmt.Sprint(Probe(t.Context(), b)); !strings.Contains(got, want) {
			t.Errorf("%+v: got %s, want %s", replies, got, want)
		}
	}
}
