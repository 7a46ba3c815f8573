package disk

import (
	"context"
	"encoding/json"
	"errors"
	"io/fs"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/google/uuid"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/integration/testkit/tier"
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
	if want := []string{"CreateReservation formatting", "ListFile", "MarkFile formatting", "MarkFile", "DeleteReservation"}; !slices.Equal(changes, want) {
		t.Errorf("requests = %q, want %q", changes, want)
	}
	if left, err := os.ReadDir(m.Dir); len(left) > 0 || err != nil {
		t.Errorf("%d records are left, error %v", len(left), err)
	}
}

// A missing socket or certificate of the API must not be taken for a missing device.
func TestDetachWithoutTheClusterChangesNothing(t *testing.T) {
	t.Parallel()
	m, d, _ := loopDisk(t, "ext4")
	d = mountAt(t, m, d, t.TempDir())
	r, err := m.open(t.Context(), d.Name, false)
	must(t, err)
	defer r.close()
	r.disk.Reservation = uuid.NewString()
	m.API, m.Timeout = client.New("localhost"), 100*time.Millisecond
	missing := filepath.Join(t.TempDir(), "admin.sock")
	m.API.HTTP.Transport = &http.Transport{DialContext: func(ctx context.Context, _, _ string) (net.Conn, error) {
		return new(net.Dialer).DialContext(ctx, "unix", missing)
	}}
	if err := m.detach(t.Context(), r, false); !errors.Is(err, fs.ErrNotExist) {
		t.Errorf("detach: %v, want the error of the socket", err)
	}
	if autoclear := mustRun(t, "losetup", "--noheadings", "--output", "AUTOCLEAR", d.Device); strings.TrimSpace(autoclear) != "0" {
		t.Error("detach has disconnected the mounted device")
	}
}

// A disk that has lost its device, as in a reboot, finds the copy to which it has written.
func TestDiskKeepsItsWrittenCopy(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	cluster := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		reply := client.ReservationReply{Reply: client.Reply{Message: "ok"}, Reservation: client.Reservation{UUID: "mine"}}
		if r.FormValue("Action") == "Clone" {
			reply.Code, reply.Repeated = client.Exists, true
		}
		json.NewEncoder(w).Encode(reply)
	}))
	defer cluster.Close()

	m := &Machine{API: client.New(cluster.URL), Dir: t.TempDir()}
	r, err := m.open(t.Context(), "db", true)
	must(t, err)
	defer r.close()

	r.disk = Disk{Name: "db", Volume: "/db@s", ID: "disk", Copy: "/copy-disk"}
	_, err = m.reserve(t.Context(), r, Wish{Volume: "/db@s", Copy: true})
	must(t, err)
}
