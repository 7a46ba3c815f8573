package role

import (
	"bytes"
	"context"
	"log/slog"
	"net/http"
	"regexp"
	"strings"
	"sync"
	"testing"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/chunkserver/trace"
	"github.com/localsnap/localsnap/chunkserver/wire"
	"github.com/localsnap/localsnap/integration/testkit/tier"
)

// logbook records log output.
type logbook struct {
	mu   sync.Mutex
	text bytes.Buffer
}

func (l *logbook) Write(p []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.text.Write(p)
}

// lines returns those that match.
func (l *logbook) lines(pattern string) []string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return regexp.MustCompile("(?m)^.*"+pattern+".*$").FindAllString(l.text.String(), -1)
}

// Every role logs its work for a request with the request's ID, even if the request was sent to a
// follower.
func TestRequestIsTraced(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	log := new(logbook)
	d := &Dev{Log: slog.New(trace.Log(slog.NewTextHandler(log, &slog.HandlerOptions{Level: slog.LevelDebug})))}
	users := d.start(t)
	ctx, cancel := context.WithTimeout(t.Context(), patience)
	defer cancel()
	if err := users.CreateFile(ctx, client.CreateFileRequest{User: "ann", File: "/v", Size: 1}); err != nil {
		t.Fatal(err)
	}
	v, err := d.gateway.session.Attach(ctx, wire.Open{Path: "/v"})
	if err != nil {
		t.Fatal(err)
	}
	defer v.Close(ctx)
	ask := func(s *Server, id, query string) {
		t.Helper()
		r, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://"+s.api.Addr().String()+"/SnapshotCloneService?Version=1.5&User=ann&"+query, nil)
		if err != nil {
			t.Fatal(err)
		}
		r.Header.Set("X-Request-Id", id)
		reply, err := http.DefaultClient.Do(r)
		if err != nil {
			t.Fatal(err)
		}
		reply.Body.Close()
		if reply.Header.Get("X-Request-Id") != id {
			t.Errorf("%s is answered as %s", id, reply.Header.Get("X-Request-Id"))
		}
	}
	for _, s := range d.servers {
		if _, leads, _ := s.coordinator.Leader(); !leads {
			ask(s, "snapshot-1", "Action=CreateSnapshot&File=/v&Name=s")
			ask(s, "verify-1", "Action=ListCopysets&Verify=true")
			break
		}
	}
	for _, hop := range []struct {
		pattern string
		want    int
	}{
		{`level=INFO msg="api: answered" server=s\d code=0 .*Name=s.* request=snapshot-1`, 1},
		{`msg="request from the metadata leader" gateway=.* request=snapshot-1`, 1},
		{`msg="computing replica digests" chunkserver=.* request=verify-1`, 3},
	} {
		if got := log.lines(hop.pattern); len(got) < hop.want {
			t.Errorf("%d lines with %s, want %d:\n%s", len(got), hop.pattern, hop.want, strings.Join(log.lines("request="), "\n"))
		}
	}
}
