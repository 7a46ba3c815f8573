package client

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
)

// An older server ignores Bytes. It must get whole GiB as Size, and no Size beside other sizes.
func TestBytesOnOlderServer(t *testing.T) {
	t.Parallel()
	old := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		code := Code(0)
		if !r.URL.Query().Has("Size") {
			code = BadRequest
		}
		fmt.Fprintf(w, `{"Code": "%d", "Message": "m"}`, code)
	}))
	defer old.Close()
	c := New(old.Listener.Addr().String())
	defer c.HTTP.CloseIdleConnections()
	if err := c.Extend(t.Context(), ExtendRequest{Bytes: 2 * gib}); err != nil {
		t.Error(err)
	}
	if err := c.Extend(t.Context(), ExtendRequest{Bytes: 2*gib + 4096}); err == nil || !strings.Contains(err.Error(), "upgrade them") {
		t.Errorf("an exact size: %v", err)
	}
}
