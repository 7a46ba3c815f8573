package client

import (
	"context"
	"io"
	"net/http"
	"net/http/httptest"
	"sync/atomic"
	"testing"
)

// After a restore, only one server runs. The error must name the suspension, whichever server was tried last.
func TestSuspensionOutranksAStoppedServer(t *testing.T) {
	t.Parallel()
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()

	restored := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		w.WriteHeader(http.StatusServiceUnavailable)
		io.WriteString(w, `{"Code":"-4","Message":"Service is stop","Suspended":true}`)
	}))
	defer restored.Close()
	var attempts atomic.Int32
	failing := httptest.NewServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) {
		if attempts.Add(1) == 2 {
			cancel()
		}
		panic(http.ErrAbortHandler)
	}))
	defer failing.Close()

	c := New(restored.URL, failing.URL, failing.URL)
	defer c.HTTP.CloseIdleConnections()
	if _, err := c.ListFile(ctx, ListFileRequest{User: "ann", Dir: "/"}); !IsSuspended(err) {
		t.Errorf("the error is %v", err)
	}
}
