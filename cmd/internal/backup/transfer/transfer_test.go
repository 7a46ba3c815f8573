package transfer

import (
	"context"
	"io"
	"log/slog"
	"net/http"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/cmd/internal/backup"
	"github.com/localsnap/localsnap/cmd/internal/backup/place/placetest"
)

// fakeServer is a metadata server that maps each action to a reply.
type fakeServer func(action string) string

func (a fakeServer) RoundTrip(r *http.Request) (*http.Response, error) {
	return &http.Response{StatusCode: http.StatusOK, Header: make(http.Header), Body: io.NopCloser(strings.NewReader(a(r.URL.Query().Get("Action"))))}, nil
}

// A backup blocks the volume's writers only briefly, however long the servers are unreachable.
func TestFrozenOnlyBriefly(t *testing.T) {
	t.Parallel()
	log := slog.New(slog.DiscardHandler)
	at := new(placetest.Memory)
	if err := backup.Init(t.Context(), at, nil); err != nil {
		t.Fatal(err)
	}
	to, err := backup.Open(t.Context(), at, nil, time.Minute, log)
	if err != nil {
		t.Fatal(err)
	}
	synctest.Test(t, func(t *testing.T) {
		const away = 5 * time.Minute
		began := time.Now()
		api := client.New("server")
		api.HTTP.Transport = fakeServer(func(action string) string {
			switch {
			case time.Since(began) < away:
				return `{"Code": "-4", "Message": "Service is stop"}`
			case action == "ListFile":
				return `{"Code": "0", "Message": "Exec success.", "FileInfos": [{"File": "/v", "ID": "1"}]}`
			}
			return `{"Code": "0", "Message": "Exec success."}`
		})
		var longest time.Duration
		c := &Cluster{API: api, User: "ann", Patience: 2 * away, Log: log, Frozen: func(_ context.Context, _ string, take func() error) error {
			since := time.Now()
			defer func() { longest = max(longest, time.Since(since)) }()
			return take()
		}}
		if _, err := c.snapshot(t.Context(), "/v", to); err != nil {
			t.Error(err)
		}
		if took := time.Since(began); took < away || longest > 2*frozenTime {
			t.Errorf("the snapshot was there after %v, and the volume frozen for up to %v", took, longest)
		}
	})
}

// Backups, standby updates and failovers fail if they cannot end a reservation. So that request outlasts an outage
// of the metadata servers like any other. After an interruption, it continues only briefly.
func TestUnreserveDuringOutage(t *testing.T) {
	t.Parallel()
	const patience, never = 10 * time.Minute, 24 * time.Hour
	for _, test := range []struct {
		name              string
		outage, interrupt time.Duration
		wantFailureAfter  time.Duration // 0 for success
	}{
		{"outage within the patience", patience / 2, never, 0},
		{"outage beyond the patience", never, never, patience},
		{"interrupted before a brief outage", time.Second, 0, 0},
		{"interrupted during a long outage", never, time.Minute, time.Minute + cleanupTime},
	} {
		t.Run(test.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				began := time.Now()
				api := client.New("server")
				api.HTTP.Transport = fakeServer(func(string) string {
					if time.Since(began) < test.outage {
						return `{"Code": "-4", "Message": "Service is stop"}`
					}
					return `{"Code": "0", "Message": "Exec success."}`
				})
				c := &Cluster{API: api, User: "ann", Patience: patience}
				ctx, cancel := context.WithTimeout(t.Context(), test.interrupt)
				defer cancel()

				var failedAfter time.Duration
				err := c.unreserve(ctx, client.Reservation{UUID: "r"})
				if err != nil {
					failedAfter = time.Since(began)
				}

				if wantSuccess := test.wantFailureAfter == 0; (err == nil) != wantSuccess || failedAfter != test.wantFailureAfter {
					t.Errorf("got %v after %v; want a failure after %v, where 0s means none", err, time.Since(began), test.wantFailureAfter)
				}
			})
		})
	}
}
