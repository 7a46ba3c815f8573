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
