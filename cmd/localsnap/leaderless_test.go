package main

import (
	"encoding/json"
	"errors"
	"net/http"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/internal/inprocess"
)

// Without a quorum, a command retries until its timeout, and then reports the same as status.
func TestCommandsWithoutALeader(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		a := access{Timeout: 30 * time.Second, api: client.New("localhost")}
		a.api.HTTP.Transport = inprocess.Transport{Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if r.URL.Path == "/quorum" {
				json.NewEncoder(w).Encode(client.QuorumReply{Reply: client.Reply{Message: "ok"}, Leadership: client.LeaderMissing})
				return
			}
			w.WriteHeader(http.StatusServiceUnavailable)
			json.NewEncoder(w).Encode(client.Reply{Code: client.Stopped, Message: "no leader"})
		})}

		began := time.Now()
		_, err := get(t.Context(), &a, a.api.ListFile, client.ListFileRequest{User: "ann"})
		if !errors.Is(err, errUnreachable) || time.Since(began) != a.Timeout {
			t.Fatalf("after %v: %v", time.Since(began), err)
		}
		status := new(statusCmd).Run(t.Context(), &a)
		if err.Error() != status.Error() || !strings.HasPrefix(err.Error(), "the cluster has no leader") {
			t.Errorf("the error is %q, and that of status %q", err, status)
		}
	})
}
