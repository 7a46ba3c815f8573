package api

import (
	"io"
	"net/http"
	"net/http/httptest"
	"testing"
	"testing/synctest"
	"time"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/internal/sleep"
)

// slowLeader replies with its address. The server "old" takes the given time for that.
type slowLeader time.Duration

func (delay slowLeader) RoundTrip(r *http.Request) (*http.Response, error) {
	if r.URL.Host == "old" {
		if err := sleep.For(r.Context(), time.Duration(delay)); err != nil {
			return nil, err
		}
	}
	w := httptest.NewRecorder()
	io.WriteString(w, `{"Code":"0","Detail":"from `+r.URL.Host+`"}`)
	return w.Result(), nil
}

// In each case, the follower learns after one second which server leads next.
func TestFollowerStopsWaitingForDeposedLeader(t *testing.T) {
	t.Parallel()
	const transfer = servicePath + "?Action=TransferLeadership&Version=1.5"
	for name, c := range map[string]struct {
		target, next string
		delay        time.Duration
		code         client.Code
		detail       string
		within       time.Duration
	}{
		"change at a silent leader": {makeDir, "new", time.Hour, client.OK, "from new", 2 * time.Second},
		"change that takes no key":  {servicePath + "?Action=DeletePool&Version=1.5&Name=p", "new", time.Hour, client.Stopped, "may have taken effect", 2 * time.Second},
		"query at a silent leader":  {listing, "new", time.Hour, client.OK, "from new", 2 * time.Second},
		"orderly handover":          {makeDir, "new", 1500 * time.Millisecond, client.OK, "from old", 2 * time.Second},
		"slow request":              {makeDir, "old", 9 * time.Second, client.OK, "from old", 9 * time.Second},
		"no known leader":           {makeDir, "", 9 * time.Second, client.OK, "from old", 9 * time.Second},
		"requested handover":        {transfer, "new", 9 * time.Second, client.OK, "from old", 9 * time.Second},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				follower := &member{leader: "old"}
				service := (&Server{Metadata: follower}).service(nil)
				service.peers.Transport = slowLeader(c.delay)
				time.AfterFunc(time.Second, func() { follower.follow(c.next) })

				began := time.Now()
				expect(t, body(t, do(service.routes(), httptest.NewRequest(http.MethodGet, c.target, nil))), c.code, c.detail)
				if took := time.Since(began); took > c.within {
					t.Errorf("the reply took %v of virtual time, want at most %v", took, c.within)
				}
			})
		})
	}
}
