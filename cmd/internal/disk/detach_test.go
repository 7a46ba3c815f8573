package disk

import (
	"encoding/json"
	"errors"
	"io/fs"
	"net/http"
	"net/http/httptest"
	"os"
	"testing"

	"github.com/google/uuid"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/cmd/internal/disk/internal/disktool"
	"github.com/localsnap/localsnap/cmd/internal/disk/internal/fsmount"
	"github.com/localsnap/localsnap/integration/testkit/polltest"
)

// connectFuseDisk returns a machine with one connected Fuse disk, on a fake cluster.
func connectFuseDisk(t *testing.T) (*Machine, Disk) {
	t.Helper()
	gateway := serve(t, exports{-1})
	cluster := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		json.NewEncoder(w).Encode(client.ReservationsReply{Reply: client.Reply{Message: "well"}, Reservations: make([]client.Reservation, 1)})
	}))
	t.Cleanup(cluster.Close)
	m := &Machine{API: client.New(cluster.URL), Dir: t.TempDir()}

	r, err := m.open(t.Context(), "fuse", true)
	must(t, err)
	defer r.close()

	r.disk = Disk{Name: "fuse", ID: uuid.NewString(), Reservation: uuid.NewString(), Fuse: true, Gateway: gateway}
	t.Cleanup(func() { fuse{}.disconnect(r.disk) })
	r.disk.Device, err = fuse{}.connect(t.Context(), r.disk)
	must(t, err)
	must(t, r.write())
	return m, r.disk
}

// checkDetach detaches a Fuse disk, and checks that nothing of it is left.
func checkDetach(t *testing.T, m *Machine, d Disk) {
	t.Helper()
	must(t, m.Detach(t.Context(), d.Name, false))

	if devices := d.fuseDevice().Devices(); len(devices) > 0 {
		t.Errorf("%v are left", devices)
	}
	if _, err := os.Stat(fuseDir(d)); !errors.Is(err, fs.ErrNotExist) {
		t.Errorf("the directory is left, %v", err)
	}
	awaitEnd(t, d)
}

// Detach cleans up after a killed disconnect, and after a killed connect that led to two loop
// devices.
func TestDetachAfterAKill(t *testing.T) {
	needFuse(t)
	t.Parallel()
	for name, killed := range map[string]func(d Disk) []string{
		"ending": func(d Disk) []string { return []string{"--detach", d.Device} },
		"making": func(d Disk) []string { return []string{"--find", fuseDir(d) + "/volume"} },
	} {
		t.Run(name, func(t *testing.T) {
			m, d := connectFuseDisk(t)
			_, err := disktool.Run(t.Context(), nil, "losetup", killed(d)...)
			must(t, err)
			checkDetach(t, m, d)
		})
	}
}

// steppedHost is the real host, which calls a function before two of its steps.
type steppedHost struct {
	linux
	before func(step string)
}

func (h steppedHost) openDevice(path string, flags int) (deviceFile, error) {
	h.before("open")
	return h.linux.openDevice(path, flags)
}

func (h steppedHost) users(search fsmount.UserSearch) (users, foreign []string, err error) {
	h.before("find users")
	return h.linux.users(search)
}

// A killed disconnect leaves a loop device that vanishes when another program, such as udev, closes it. That can happen
// at any step of the next detach.
func TestDeviceVanishesDuringDetach(t *testing.T) {
	needFuse(t)
	t.Parallel()
	for _, step := range []string{"open", "find users"} {
		t.Run(step, func(t *testing.T) {
			m, d := connectFuseDisk(t)
			prober, err := os.Open(d.Device)
			must(t, err)
			defer prober.Close()
			must(t, fuse{}.removeAtLastClose(d))

			isClosed := false
			m.fakeHost = steppedHost{before: func(next string) {
				if next != step || isClosed {
					return
				}
				must(t, prober.Close())
				isClosed = true

				if step == "open" { // Detach does not have the device open yet
					polltest.Await(t, "the device to vanish", func() bool { return len(d.fuseDevice().Devices()) == 0 })
				}
			}}

			checkDetach(t, m, d)
			if !isClosed {
				t.Error("Detach has skipped the step")
			}
		})
	}
}
