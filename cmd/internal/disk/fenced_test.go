package disk

import (
	"encoding/json"
	"errors"
	"net/http"
	"testing"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/api/inprocess"
)

func TestDetachTellsOfLostWrites(t *testing.T) {
	t.Parallel()
	fence := func(_ *testing.T, h *fakeHost, _ Disk) { h.has.reservation = false }
	for name, c := range map[string]struct {
		change          func(*testing.T, *fakeHost, Disk)
		readOnly, force bool
		clone           *client.FileInfo // the disk's disposable clone, as the cluster lists it
		lost            bool
	}{
		"flushed":              {change: func(*testing.T, *fakeHost, Disk) {}},
		"rebooted":             {change: func(_ *testing.T, h *fakeHost, _ Disk) { h.has = remains{} }},
		"fenced":               {change: fence, lost: true},
		"fenced, read-only":    {change: fence, readOnly: true},
		"fenced, forced":       {change: fence, force: true},
		"fenced, disposable":   {change: fence, clone: &client.FileInfo{File: "/db", Disposable: true}, lost: true},
		"fenced by its expiry": {change: fence, clone: &client.FileInfo{File: "/db", Disposable: true, ExpiryPostponed: "in use"}},
		"expired":              {change: fence, clone: &client.FileInfo{File: client.RecycleBin + "/db-1", Disposable: true}},
		"fenced, and its device is gone": {lost: true, change: func(t *testing.T, h *fakeHost, d Disk) {
			h.has.reservation = false
			if err := h.machine.failIfReplaced(t.Context(), d, nil); !errors.Is(err, ErrReplaced) || h.state().device {
				t.Errorf("the device is still connected: %v", err)
			}
		}},
	} {
		t.Run(name, func(t *testing.T) {
			h := newFakeHost(t, false, false)
			r, err := h.machine.open(t.Context(), "db", true)
			must(t, err)
			r.disk = Disk{Name: "db", Volume: "/db", ID: "id", Reservation: "claim", ReadOnly: c.readOnly, fakeHost: h}
			if c.clone != nil {
				r.disk.Disposable, r.disk.VolumeID, h.files = true, "1-1", []client.FileInfo{*c.clone}
			}
			must(t, r.write())
			r.close()
			h.has.device = true

			c.change(t, h, r.disk)
			if lost, err := h.machine.DetachAndTell(t.Context(), "db", c.force); err != nil || lost != c.lost {
				t.Errorf("lost is %v, and the error %v", lost, err)
			}
			h.checkRemains(t, remains{})
		})
	}
}

func TestOnlyItsUsersDeletionEndsARemoteDisk(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		deletedUser      string
		wasFenced, ended bool
	}{
		"an expired token":       {},
		"another deleted user":   {deletedUser: "bob"},
		"its deleted user":       {deletedUser: "ann", ended: true},
		"after its user's purge": {wasFenced: true, ended: true},
	} {
		api := client.New("localhost")
		api.HTTP.Transport = inprocess.Transport{Handler: http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
			json.NewEncoder(w).Encode(client.Reply{Code: client.InvalidUser, Message: "refused", DeletedUser: c.deletedUser})
		})}
		m := &Machine{API: api, User: "ann", Dir: t.TempDir()}
		r, err := m.open(t.Context(), "db", true)
		must(t, err)
		r.close()

		d := Disk{Name: "db", Reservation: "claim", Remote: &Remote{User: "ann"}}
		if c.wasFenced {
			d.markFenced(m.dirOf(d.Name))
		}
		_, err = m.reservation(t.Context(), d)
		released := m.release(t.Context(), d) == nil
		if errors.Is(err, ErrReplaced) != c.ended || released != c.ended {
			t.Errorf("%s: the reservation has the error %v, and released is %v", name, err, released)
		}
	}
}
