package disk

import (
	"encoding/json"
	"errors"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"sync/atomic"
	"testing"
	"time"

	"github.com/google/uuid"

	"github.com/localsnap/localsnap/api/client"
)

// A machine finds the record of a disk that has no device. It uses and releases the reservation only if
// the record is its own.
func TestRecordOfAnotherMachine(t *testing.T) {
	needFuse(t)
	rebooted := func(o *origin) { o.Boot = "earlier" }
	for name, c := range map[string]struct {
		change      func(*origin)
		open, force bool // a gateway serves the reservation; detach by force
		want        error
		released    bool
	}{
		"after a reboot":              {change: rebooted, released: true},
		"of an older version":         {change: func(o *origin) { *o = origin{} }, released: true},
		"after a killed detach":       {change: func(*origin) {}, open: true, released: true},
		"copy of the files":           {change: func(o *origin) { o.Inode++ }, want: ErrNotAttached},
		"identical clone":             {change: rebooted, open: true, want: ErrInUse},
		"identical clone, with force": {change: rebooted, open: true, force: true},
	} {
		t.Run(name, func(t *testing.T) {
			reserved := client.Reservation{UUID: uuid.NewString(), File: "/" + uuid.NewString()}
			var released atomic.Bool
			cluster := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
				switch ok := (client.Reply{Message: "ok"}); r.URL.Query().Get("Action") {
				case "GetReservations":
					json.NewEncoder(w).Encode(client.ReservationsReply{Reply: ok, Reservations: []client.Reservation{reserved}})
				case "GetAttachments":
					json.NewEncoder(w).Encode(client.VolumeAttachmentsReply{Reply: ok, Attachments: []client.Attachment{{Reservation: reserved.UUID, Connected: c.open}}})
				default:
					released.Store(true)
					json.NewEncoder(w).Encode(ok)
				}
			}))
			defer cluster.Close()
			m := &Machine{API: client.New(cluster.URL), Dir: t.TempDir(), Timeout: time.Second}
			d := Disk{Name: NameOf(reserved.File), Volume: reserved.File, Fuse: true, ID: uuid.NewString(), Reservation: reserved.UUID}
			dir := m.dirOf(d.Name)
			must(t, os.Mkdir(dir, 0o700))
			stored := storedDisk{d, originOf(dir)}
			c.change(&stored.Origin)
			text, err := json.Marshal(stored)
			must(t, errors.Join(err, os.WriteFile(filepath.Join(dir, recordFile), text, 0o600)))

			if c.want == ErrInUse {
				if _, err := m.Attach(t.Context(), Wish{Volume: d.Volume, Fuse: true}); !errors.Is(err, ErrInUse) {
					t.Errorf("Attach = %v, want %v", err, ErrInUse)
				}
			}
			if err := m.Detach(t.Context(), d.Name, c.force); !errors.Is(err, c.want) || released.Load() != c.released {
				t.Errorf("Detach = %v, released %v; want %v, %v", err, released.Load(), c.want, c.released)
			}
		})
	}
}
