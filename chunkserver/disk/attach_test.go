package disk

import (
	"context"
	"encoding/json"
	"errors"
	"net/http"
	"net/http/httptest"
	"os"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/google/uuid"

	"github.com/localsnap/localsnap/api/client"
)

func (device) Discard(context.Context, int64, int64) error { return nil }

// A failed first attach leaves no record, no reservation and no Formatting mark.
func TestFailedAttachIsRolledBack(t *testing.T) {
	needFuse(t)
	broken := t.TempDir()
	must(t, os.WriteFile(broken+"/mkfs.xfs", []byte("#!/bin/sh\nexit 1\n"), 0o755))
	t.Setenv("PATH", broken)
	var mu sync.Mutex
	var changes []string
	reserved := client.Reservation{UUID: uuid.NewString(), File: "/" + uuid.NewString()}
	cluster := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		mu.Lock()
		defer mu.Unlock()
		ok, q := client.Reply{Message: "ok"}, r.URL.Query()
		if q.Get("Action") == "GetReservations" {
			json.NewEncoder(w).Encode(client.ReservationsReply{Reply: ok, Reservations: []client.Reservation{reserved}})
			return
		}
		changes = append(changes, strings.TrimSpace(q.Get("Action")+" "+q.Get("Mark")))
		json.NewEncoder(w).Encode(client.ReservationReply{Reply: ok, Reservation: reserved})
	}))
	defer cluster.Close()
	m := &Machine{API: client.New(cluster.URL), Dir: t.TempDir(), Gateway: serve(t, exports{-1})}

	if missing := (kernel{}).check(); errors.Is(missing, ErrNoDriver) { // must not reach the cluster
		if _, err := m.Attach(t.Context(), Wish{Volume: reserved.File, FileSystem: "xfs"}); !errors.Is(err, missing) {
			t.Errorf("attach without a driver: %v, want %v", err, missing)
		}
	}
	if _, err := m.Attach(t.Context(), Wish{Volume: reserved.File, FileSystem: "xfs", Fuse: true}); err == nil {
		t.Error("attach succeeded although mkfs failed")
	}
	mu.Lock()
	defer mu.Unlock()
	if want := []string{"CreateReservation formatting", "MarkFile formatting", "MarkFile", "DeleteReservation"}; !slices.Equal(changes, want) {
		t.Errorf("requests = %q, want %q", changes, want)
	}
	if left, err := os.ReadDir(m.Dir); len(left) > 0 || err != nil {
		t.Errorf("%d records are left, error %v", len(left), err)
	}
}
