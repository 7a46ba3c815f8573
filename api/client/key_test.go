package client

import (
	"io"
	"net/http"
	"net/http/httptest"
	"testing"
)

func TestAttemptsOfOneCallShareTheirKey(t *testing.T) {
	t.Parallel()
	keys := make(chan string, 3)
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		keys <- r.Header.Get("Idempotency-Key")
		if len(keys) == 1 {
			w.WriteHeader(http.StatusBadGateway)
			return
		}
		io.WriteString(w, `{"Code":"0","Message":"Exec success."}`)
	}))
	defer server.Close()

	c := New(server.URL)
	for range 2 {
		if err := c.DeleteFile(t.Context(), DeleteFileRequest{User: "ann", File: "/v"}); err != nil {
			t.Fatal(err)
		}
	}
	if first, retry, next := <-keys, <-keys, <-keys; first != retry || first == next {
		t.Errorf("a call sent the keys %q and %q, and the next call %q", first, retry, next)
	}
}
