package transfer

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/chunkserver/nbd"
	"github.com/localsnap/localsnap/cmd/internal/apitest"
	"github.com/localsnap/localsnap/cmd/internal/backup"
	"github.com/localsnap/localsnap/cmd/internal/backup/place/placetest"
	"github.com/localsnap/localsnap/integration/testkit/tier"
)

// mortal simulates a client that is killed after one of its requests is applied, before the reply arrives.
type mortal struct {
	http.RoundTripper
	left int // requests until the kill; 0: never
	kill context.CancelFunc
}

func (m *mortal) RoundTrip(r *http.Request) (*http.Response, error) {
	reply, err := m.RoundTripper.RoundTrip(r)
	if m.left > 0 && err == nil {
		m.left--
		if m.left == 0 {
			reply.Body.Close()
			m.kill()
			return nil, errors.New("killed")
		}
	}
	return reply, err
}

// A restore killed at any request never leaves a volume that wrongly looks complete. Repeating it
// restores the data and leaves nothing else behind.
func TestKilledRestore(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	api, gateway := apitest.Cluster(t)
	process := &mortal{RoundTripper: api.HTTP.Transport}
	api.HTTP.Transport = process
	log := slog.New(slog.DiscardHandler)
	c := &Cluster{API: api, User: "ann", Gateway: nbd.Client{Address: gateway}, Patience: time.Minute, Log: log,
		Frozen: func(_ context.Context, _ string, take func() error) error { return take() }}
	at := new(placetest.Memory)
	if err := backup.Init(t.Context(), at, nil); err != nil {
		t.Fatal(err)
	}
	place, err := backup.Open(t.Context(), at, nil, time.Minute, log)
	if err != nil {
		t.Fatal(err)
	}
	if err := api.CreateFile(t.Context(), client.CreateFileRequest{User: "ann", File: "/db", Size: 1}); err != nil {
		t.Fatal(err)
	}
	// disk returns a volume's export name, which is that of its reservation if it has one.
	disk := func(volume string) string {
		reserved, err := api.GetReservations(t.Context(), client.ReservationsRequest{User: "ann", File: volume})
		if err != nil {
			t.Fatal(err)
		}
		for _, r := range reserved.Reservations {
			return r.Export()
		}
		return volume
	}
	// has reports whether an export contains data. If write is set, it writes the data first.
	data := bytes.Repeat([]byte("data"), 5000)
	has := func(export string, write bool) bool {
		t.Helper()
		d := c.open(export)
		var got []byte
		err := d.do(t.Context(), func(r *nbd.Remote) (err error) {
			if write {
				err = r.WriteAt(t.Context(), data, 1<<20)
			}
			if err == nil {
				got, err = r.Read(t.Context(), 1<<20, int64(len(data)))
			}
			return err
		})
		d.close(true)
		if err != nil {
			t.Fatal(err)
		}
		return bytes.Equal(got, data)
	}
	has("/db", true)
	b, err := c.Backup(t.Context(), "/db", "", place, new(backup.Work))
	if err != nil {
		t.Fatal(err)
	}
	restored := 0
	for killed := true; killed; {
		restored++
		volume := fmt.Sprint("/restored-", restored)
		ctx, kill := context.WithCancel(t.Context())
		process.left, process.kill = restored, kill
		err := c.Restore(ctx, b, place, volume, new(backup.Work))
		killed = process.left == 0
		process.left = 0
		kill()
		if (err != nil) != killed {
			t.Fatalf("killed: %v, error: %v", killed, err)
		}
		found, err := api.ListFile(t.Context(), client.ListFileRequest{User: "ann", File: volume})
		if err != nil && !client.Refused(err, client.NotExist) {
			t.Fatal(err)
		}
		if err == nil && found.FileInfos[0].Mark == "" {
			export := disk(volume)
			if !has(export, false) {
				t.Errorf("killed by its request %d, a restore left wrong data in a volume that looks complete", restored)
			} else if export == volume { // nothing is left to be done
				continue
			}
		}
		if err := c.Restore(t.Context(), b, place, volume, new(backup.Work)); err != nil {
			t.Errorf("killed by its request %d, and repeated: %v", restored, err)
		} else if !has(volume, false) {
			t.Errorf("killed by its request %d, and repeated, a restore wrote wrong data", restored)
		}
	}
	if err := c.Restore(t.Context(), b, place, "/no@volume", new(backup.Work)); !client.Refused(err, client.InvalidArgument) {
		t.Errorf("a restore to the name of a snapshot: %v", err)
	}
	found, err := api.ListFile(t.Context(), client.ListFileRequest{User: "ann", Dir: "/", Page: client.Page{Limit: 100}})
	if err != nil {
		t.Fatal(err)
	}
	var volumes []string
	for _, f := range found.FileInfos {
		if f.Type == client.Volume {
			volumes = append(volumes, f.File)
		}
	}
	if len(volumes) != 1+restored {
		t.Errorf("beside %d restored volumes there are %q", restored, volumes)
	}
	if left, err := api.GetReservations(t.Context(), client.ReservationsRequest{User: "ann"}); err != nil || left.TotalCount > 0 {
		t.Errorf("reservations are left: %+v, %v", left.Reservations, err)
	}
}

// longName is a backend whose location exceeds the API's limit for the owner of a hold.
type longName struct{ *placetest.Memory }

func (longName) String() string { return "/mnt/" + strings.Repeat("é", 200) + "\n" }

// rejecting fails the API requests for which it returns true.
type rejecting struct {
	http.RoundTripper
	reject func(*http.Request) bool
}

func (r rejecting) RoundTrip(request *http.Request) (*http.Response, error) {
	if r.reject(request) {
		return fakeServer(func(string) string { return `{"Code": "-9", "Message": "File status invalid."}` }).RoundTrip(request)
	}
	return r.RoundTripper.RoundTrip(request)
}

func TestTransfer(t *testing.T) {
	t.Parallel()
	api, gateway := apitest.Cluster(t)
	reject := func(*http.Request) bool { return false }
	api.HTTP.Transport = rejecting{api.HTTP.Transport, func(r *http.Request) bool { return reject(r) }}
	log := slog.New(slog.DiscardHandler)
	c := &Cluster{API: api, User: "ann", Gateway: nbd.Client{Address: gateway}, Patience: time.Minute, Log: log,
		Frozen: func(_ context.Context, _ string, take func() error) error { return take() }}
	check := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	at := longName{new(placetest.Memory)}
	check(backup.Init(t.Context(), at, nil))
	repo, err := backup.Open(t.Context(), at, nil, time.Minute, log)
	check(err)
	volume := "/" + strings.Repeat("卷", 85)
	check(api.CreateFile(t.Context(), client.CreateFileRequest{User: "ann", File: volume, Size: 1}))
	backUp := func(value byte) backup.Backup {
		t.Helper()
		d := c.open(volume)
		check(d.do(t.Context(), func(r *nbd.Remote) error { return r.WriteAt(t.Context(), bytes.Repeat([]byte{value}, 4096), 0) }))
		d.close(true)
		b, err := c.Backup(t.Context(), volume, "", repo, new(backup.Work))
		check(err)
		return b
	}
	wantSnapshots := func(want int) {
		t.Helper()
		reply, err := api.GetFileSnapshotInfo(t.Context(), client.SnapshotInfoRequest{User: "ann", File: volume, Made: true})
		live := slices.DeleteFunc(reply.Snapshots, func(s client.Snapshot) bool { return s.Status != client.SnapshotDone })
		if err != nil || len(live) != want {
			t.Errorf("snapshots: %+v, %v; want %d", live, err, want)
		}
	}
	first := backUp(1)

	// A failed cleanup does not fail a complete backup.
	reject = func(r *http.Request) bool { return r.URL.Query().Get("Made") == "true" }
	backUp(2)
	reject = func(*http.Request) bool { return false }
	wantSnapshots(2)

	// At the limit of backup snapshots, the ones that killed backups left behind make way.
	_, err = c.snapshot(t.Context(), volume, repo)
	check(err)
	rejected := false
	reject = func(r *http.Request) bool {
		first := !rejected && r.URL.Query().Get("Action") == "CreateSnapshot"
		rejected = rejected || first
		return first
	}
	_, err = c.snapshot(t.Context(), volume, repo)
	check(err)
	wantSnapshots(3)

	// Prune runs during a restore, which then fails. It runs again before the restore is resumed.
	prune := func() (backup.Pruned, error) {
		return repo.Prune(t.Context(), func(times []time.Time) []bool { return make([]bool, len(times)) })
	}
	reject = func(r *http.Request) bool {
		if r.URL.Query().Get("Action") != "DeleteReservation" {
			return false
		}
		if done, err := prune(); err != nil || len(done.Pinned) != 1 {
			t.Errorf("Prune during the restore = %+v, %v; want 1 pinned", done, err)
		}
		return true
	}
	if err := c.Restore(t.Context(), first, repo, "/copy", new(backup.Work)); !client.Refused(err, client.InvalidStatus) {
		t.Fatalf("Restore: got %v, want the injected error", err)
	}
	reject = func(*http.Request) bool { return false }
	if done, err := prune(); err != nil || len(done.Pinned) != 1 {
		t.Errorf("Prune after the interruption = %+v, %v; want 1 pinned", done, err)
	}
	check(c.Restore(t.Context(), first, repo, "/copy", new(backup.Work)))
	if done, err := prune(); err != nil || len(done.Deleted) != 1 {
		t.Errorf("Prune after the restore = %+v, %v; want 1 deleted", done, err)
	}
}
