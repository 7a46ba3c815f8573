package peerclock

import (
	"net/http"
	"net/http/httptest"
	"testing"
	"time"
)

// No authority that this machine knows has signed the server's certificate.
func TestRead(t *testing.T) {
	const offset = -1000 * time.Hour
	server := httptest.NewTLSServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Date", time.Now().Add(offset).UTC().Format(http.TimeFormat))
	}))
	defer server.Close()
	got, err := Read(t.Context(), server.Listener.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	if (got.Ahead-offset).Abs() > time.Minute || !got.ValidUntil.Equal(server.Certificate().NotAfter) {
		t.Errorf("got %+v", got)
	}
}
