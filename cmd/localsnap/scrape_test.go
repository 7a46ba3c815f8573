package main

import (
	"net/http"
	"net/http/httptest"
	"testing"
	"time"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/api/doctor"
)

// Without a leader, doctor reads the clock of a server whose certificate it cannot verify.
func TestDoctorReadsClockOfUnreachedServer(t *testing.T) {
	t.Parallel()
	const offset = -1000 * time.Hour
	server := httptest.NewTLSServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Date", time.Now().Add(offset).UTC().Format(http.TimeFormat))
	}))
	defer server.Close()
	missing := new(doctor.NoLeader)
	missing.Unreachable = []client.UnreachableServer{{Address: server.Listener.Addr().String()}}
	got := readUnreachedClocks(t.Context(), missing, nil)
	if len(got) != 1 || (got[0].Ahead-offset).Abs() > time.Minute || !got[0].ValidUntil.Equal(server.Certificate().NotAfter) {
		t.Errorf("got %+v", got)
	}
}
