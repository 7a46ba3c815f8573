package overview

import (
	"context"
	"encoding/json"
	"errors"
	"net/http"
	"net/http/httptest"
	"testing"
	"testing/synctest"
	"time"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/api/doctor"
)

// scriptedServers is a transport to servers that behave as their names say.
type scriptedServers struct{ elected time.Time }

func (s scriptedServers) RoundTrip(r *http.Request) (*http.Response, error) {
	reply := client.QuorumReply{Reply: client.Reply{Message: "any"}, Leadership: client.LeaderMissing, Server: r.Host}
	switch {
	case r.Host == "led", r.Host == "electing" && !time.Now().Before(s.elected):
		reply.Leadership = client.LeaderKnown
	case r.Host == "electing":
		reply.Leadership = client.LeaderAwaited
	}
	asksQuorum := r.URL.Path == "/quorum"
	recorder := httptest.NewRecorder()
	switch {
	case r.Host == "old" && asksQuorum:
		http.NotFound(recorder, r)
		return recorder.Result(), nil
	case r.Host == "electing" && !asksQuorum:
		select {
		case <-time.After(time.Until(s.elected)):
		case <-r.Context().Done():
			return nil, r.Context().Err()
		}
	case r.Host == "off", !asksQuorum && reply.Leadership != client.LeaderKnown:
		<-r.Context().Done()
		return nil, r.Context().Err()
	}
	err := json.NewEncoder(recorder).Encode(reply)
	return recorder.Result(), err
}

func TestUnlessLeaderless(t *testing.T) {
	const limit = 30 * time.Second
	for name, test := range map[string]struct {
		servers    []string
		leaderless bool
		fails      bool
		within     time.Duration
	}{
		"a leader":                       {servers: []string{"led", "off"}},
		"the first two are off":          {servers: []string{"off", "off", "isolated"}, leaderless: true, fails: true, within: 2 * time.Second},
		"only the first is isolated":     {servers: []string{"isolated", "led"}, within: time.Second},
		"the others are electing":        {servers: []string{"isolated", "electing"}, within: 4 * time.Second},
		"an election":                    {servers: []string{"electing"}, within: 3 * time.Second},
		"the server is an older version": {servers: []string{"old"}, fails: true, within: limit + time.Second},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				began := time.Now()
				c := client.New(test.servers...)
				c.HTTP.Transport = scriptedServers{elected: began.Add(3 * time.Second)}
				ctx, cancel := context.WithTimeout(t.Context(), limit)
				defer cancel()
				err := UnlessLeaderless(ctx, c, func(ctx context.Context) error {
					_, err := c.ListServers(ctx, client.ListServersRequest{})
					return err
				})
				leaderless := errors.As(err, new(*doctor.NoLeader))
				if leaderless != test.leaderless || (err != nil) != test.fails || time.Since(began) > test.within {
					t.Errorf("after %v: %v", time.Since(began), err)
				}
			})
		})
	}
}
