package integration

import (
	"fmt"
	"io"
	"net/http"
	"os"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/integration/internal/balancer"
	"github.com/localsnap/localsnap/integration/testkit/tier"
)

// awaitNoCheckPasses waits until HAProxy has marked each server as down in both backends with checks.
func (f *front) awaitNoCheckPasses() {
	f.t.Helper()
	err := wait(f.ctx, "all checks to fail", func() (bool, error) {
		log, err := os.ReadFile(f.log)
		down := true
		for i := range f.servers {
			for _, backend := range []string{"servers", "leaderless"} {
				server := fmt.Sprintf("Server %s/s%d is ", backend, i+1)
				down = down && strings.LastIndex(string(log), server+"DOWN") > strings.LastIndex(string(log), server+"UP")
			}
		}
		return down, err
	})
	if err != nil {
		f.t.Fatal(err)
	}
}

// An HAProxy that lacks CPU time cannot tell its own delay from that of the servers.
func TestHAProxyTriesServersThatFailAllChecks(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	needCheckVariables(t)
	var failing atomic.Bool
	front := fakeServers{
		serve: func(w http.ResponseWriter, r *http.Request) { fmt.Fprint(w, "birth ", r.Header.Get(headerBirth)) },
		health: func(w http.ResponseWriter, _ *http.Request) {
			w.Header().Set(headerBirth, "7")
			if failing.Load() {
				w.WriteHeader(http.StatusServiceUnavailable)
			}
		},
	}.startBehind(t, balancer.HAProxy)
	front.awaitBirth(front.dial(), "birth 7")

	failing.Store(true)
	front.awaitNoCheckPasses()
	for _, path := range []string{"/api/ListFile", "/data/snapshots/1"} {
		if status, body, err := front.get(front.ctx, path); status != http.StatusOK || body != "birth " {
			t.Errorf("%s: status %d, %q, %v", path, status, body, err)
		}
	}

	err := wait(front.ctx, "the log to show that the download kept the timeouts of a stream", func() (bool, error) {
		log, err := os.ReadFile(front.log)
		return strings.Contains(string(log), " streams/b"), err
	})
	if err != nil {
		t.Error(err)
	}
}

// Without tcp-ut, a request on an idle connection to a dead machine waits for the whole timeout of a reply.
func TestHAProxyWatchesReusedConnections(t *testing.T) {
	t.Parallel()
	config, err := os.ReadFile("../deploy/haproxy.cfg")
	if err != nil {
		t.Fatal(err)
	}

	for backend := range strings.SplitSeq(string(config), "\nbackend ") {
		if !strings.Contains(backend, "http-reuse always") {
			continue
		}
		for line := range strings.Lines(backend) {
			if strings.HasPrefix(line, "    server ") && !strings.Contains(line, " tcp-ut ") {
				t.Errorf("a server of backend %s has no tcp-ut: %s", strings.Fields(backend)[0], line)
			}
		}
	}
}

func TestHAProxyGivesUpOnDeadServers(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	front := fakeServers{}.startBehind(t, balancer.HAProxy)
	for _, server := range front.servers {
		server.Close()
	}
	front.awaitNoCheckPasses()

	request, began := rawRequest{line: "GET /api/ListFile"}, time.Now()
	checkRefusal(t, request, front.send(request), client.Stopped)
	if took := time.Since(began); took > 15*time.Second {
		t.Errorf("the refusal has taken %v", took)
	}
}

// HAProxy closes the connection of a long request after the reply. A server that has not read the body would reset it.
func TestLongBodyIsRefusedBehindHAProxy(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	r := startRoles(t)
	front := "http://" + r.startBalancer()
	once := http.Client{Timeout: time.Minute, Transport: &http.Transport{DisableKeepAlives: true}}

	for _, size := range []int{70_000, 4 << 20} {
		for i := range 20 {
			var body io.Reader = strings.NewReader(strings.Repeat("x", size))
			if chunked := i%2 == 1; chunked {
				body = io.MultiReader(body)
			}

			response, err := once.Post(front+"/api/Clone", "application/x-www-form-urlencoded", body)
			if err != nil {
				t.Fatalf("a body of %d bytes: %v", size, err)
			}
			checkRefusal(t, response.Request.URL, response, client.BadRequest)

			response, err = once.Post(front+"/data/snapshots/1", "text/plain", strings.NewReader(strings.Repeat("x", size)))
			if err != nil {
				t.Fatalf("a body of %d bytes for a download: %v", size, err)
			}
			response.Body.Close()
			if response.StatusCode != http.StatusMethodNotAllowed {
				t.Errorf("a body of %d bytes for a download gets status %d", size, response.StatusCode)
			}
		}
	}
}
