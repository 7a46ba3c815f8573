package main

import (
	"encoding/json"
	"errors"
	"net/http"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/api/inprocess"
)

// A syncedLog is a standard error that a test may read while a command runs.
type syncedLog struct {
	mu   sync.Mutex
	text strings.Builder
}

func (l *syncedLog) Write(p []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.text.Write(p)
}

func (l *syncedLog) String() string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.text.String()
}

// stalledAccess returns the access to a server that fails all requests, and reports a leadership.
func stalledAccess(leadership func() client.Leadership) (*access, *syncedLog) {
	stderr := new(syncedLog)
	a := &access{Timeout: 30 * time.Second, api: client.New("localhost"), err: stderr}
	a.api.HTTP.Transport = inprocess.Transport{Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/quorum" {
			json.NewEncoder(w).Encode(client.QuorumReply{Reply: client.Reply{Message: "ok"}, Leadership: leadership()})
			return
		}
		w.WriteHeader(http.StatusServiceUnavailable)
		json.NewEncoder(w).Encode(client.Reply{Code: client.Stopped, Message: "no leader"})
	})}
	return a, stderr
}

// Without a quorum, a command retries until its timeout, and then reports the same as status.
func TestCommandsWithoutALeader(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		a, _ := stalledAccess(func() client.Leadership { return client.LeaderMissing })

		began := time.Now()
		_, err := get(t.Context(), a, a.api.ListFile, client.ListFileRequest{User: "ann"})
		if !errors.Is(err, errUnreachable) || time.Since(began) != a.Timeout {
			t.Fatalf("after %v: %v", time.Since(began), err)
		}
		status := new(statusCmd).Run(t.Context(), a)
		if err.Error() != status.Error() || !strings.HasPrefix(err.Error(), "the cluster has no leader") {
			t.Errorf("the error is %q, and that of status %q", err, status)
		}
	})
}

// A waiting command warns once, and early, that the leader is missing. An election or a slow leader causes no warning.
func TestWaitingCommandNamesTheOutage(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		before  client.Leadership
		missing time.Duration // when the servers begin to report a missing leader
		want    time.Duration // when the warning appears; 0 for never
	}{
		"no quorum":              {client.LeaderMissing, 0, 3 * time.Second},
		"an election that fails": {client.LeaderAwaited, 4 * time.Second, 6 * time.Second},
		"a slow leader":          {client.LeaderKnown, time.Hour, 0},
	} {
		synctest.Test(t, func(t *testing.T) {
			began := time.Now()
			a, stderr := stalledAccess(func() client.Leadership {
				if time.Since(began) < c.missing {
					return c.before
				}
				return client.LeaderMissing
			})

			var command sync.WaitGroup
			command.Go(func() { _, _ = get(t.Context(), a, a.api.ListServers, client.ListServersRequest{}) })
			var warned time.Duration
			for warned == 0 && time.Since(began) < a.Timeout {
				time.Sleep(time.Second)
				synctest.Wait()
				if stderr.String() != "" {
					warned = time.Since(began)
				}
			}
			command.Wait()

			warnings := strings.Count(stderr.String(), "warning: the cluster has no leader")
			if warned != c.want || warned != 0 && warnings != 1 {
				t.Errorf("%s: after %v, want %v, the command has printed %q", name, warned, c.want, stderr)
			}
		})
	}
}
