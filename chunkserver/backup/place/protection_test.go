package place

import (
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
)

// probedBucket holds a server's replies to the requests of CheckProtection.
type probedBucket struct {
	t                                 *testing.T
	version                           string
	deleteVersion, force, readVersion int // HTTP statuses
}

func (b probedBucket) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	io.Copy(io.Discard, r.Body)
	w.Header().Set("Last-Modified", "Sun, 20 Dec 2026 09:00:00 GMT")
	w.Header().Set("ETag", `"0"`)
	w.Header().Set("X-Amz-Version-Id", b.version)

	status := http.StatusNoContent
	switch query := r.URL.Query(); {
	case query.Has("object-lock"):
		status = http.StatusForbidden
	case !strings.HasPrefix(r.URL.Path, "/bucket/folder/probe-"):
		b.t.Errorf("%s %s is not about the test object", r.Method, r.URL)
	case r.Method == http.MethodPut:
		status = http.StatusOK
	case r.Method == http.MethodHead:
		status = b.readVersion
	case query.Has("versionId"):
		status = b.deleteVersion
	case r.Header.Get("X-Minio-Force-Delete") != "":
		status = b.force
	}

	w.WriteHeader(status)
	if status >= http.StatusBadRequest {
		io.WriteString(w, "<Error><Code>Refused</Code></Error>")
	}
}

func TestCheckProtection(t *testing.T) {
	t.Parallel()
	for replies, want := range map[probedBucket]string{
		{t, "1", 403, 204, 403}: "<nil>",
		{t, "1", 403, 400, 200}: "<nil>",
		{t, "1", 403, 403, 200}: "<nil>",
		{t, "", 403, 204, 403}:  "turn on its versioning",
		{t, "1", 204, 204, 403}: "deny them s3:DeleteObjectVersion",
		{t, "1", 403, 204, 404}: "Object Lock",
		{t, "1", 501, 204, 200}: "try to delete a version",
		{t, "1", 403, 501, 200}: "try a forced deletion",
	} {
		server := httptest.NewServer(replies)
		t.Cleanup(server.Close)
		env := map[string]string{"AWS_ENDPOINT_URL": server.URL, "AWS_REGION": "r", "AWS_ACCESS_KEY_ID": "key", "AWS_SECRET_ACCESS_KEY": "secret"}
		b, err := Open("s3://bucket/folder", func(name string) string { return env[name] })
		if err != nil {
			t.Fatal(err)
		}

		if got := fmt.Sprint(CheckProtection(t.Context(), b)); !strings.Contains(got, want) {
			t.Errorf("%+v: got %s, want %s", replies, got, want)
		}
	}
}
