package disk

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/moby/sys/mountinfo"
	"golang.org/x/sys/unix"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/api/inprocess"
	"github.com/localsnap/localsnap/cmd/internal/disk/internal/blockdevice"
	"github.com/localsnap/localsnap/cmd/internal/disk/internal/fsmount"
	"github.com/localsnap/localsnap/cmd/internal/disk/internal/keeper"
	"github.com/localsnap/localsnap/internal/sleep"
)

var errInjected = errors.New("injected fault")

// remains are the things that a job's disk has, apart from its record.
type remains struct{ reservation, device, link, keeper, mount, overlay bool }

// A fakeHost plays the machine, its driver and the cluster for the disk of one job. It needs no root.
type fakeHost struct {
	machine *Machine
	dir     string // for the mount
	device  string // a plain file
	isDraft bool

	// These fields set the scene.
	local                         LocalStore
	expires                       time.Time
	unmarked                      bool // the cluster does not know of the local writes
	unprivileged, unserved, ended bool
	hasGuests                     bool              // the next image would be shared
	namesGuests                   bool              // the draft has guests of its own
	isUpgrading                   bool              // the cluster still has format 17
	files                         []client.FileInfo // the reply to ListFile
	busyWith                      []string          // the users of the disk
	sandboxLasts                  int               // the number of searches that find a copy of the mount
	// fault returns the error of a step, or nil. A step that has occurred before has its count after its name.
	fault func(step string) error

	renewals atomic.Uint64
	writes   atomic.Uint64 // that the device has completed

	mu    sync.Mutex
	steps []string
	has   remains
	saved bool
}

// newFakeHost returns a host whose cluster has granted a job's reservation. The volume has data unless it is empty.
func newFakeHost(t *testing.T, isDraft, empty bool) *fakeHost {
	h := &fakeHost{dir: t.TempDir(), device: filepath.Join(t.TempDir(), "fake"), isDraft: isDraft, has: remains{reservation: true}}
	h.failAt("", nil)
	must(t, os.WriteFile(h.device, nil, 0o600))

	volume := exports{data: 0}
	if empty {
		volume.data = -1
	}
	api := client.New("localhost")
	api.HTTP.Transport = inprocess.Transport{Handler: h}
	h.machine = &Machine{API: api, User: "ci", Dir: t.TempDir(), Gateway: serve(t, volume), Timeout: time.Minute, fakeHost: h}
	return h
}

func (h *fakeHost) failAt(failing string, err error) {
	h.fault = func(step string) error {
		if step == failing {
			return err
		}
		return nil
	}
}

// step records a step. Unless it fails, it sets the part of the state that it changes, if there is one.
func (h *fakeHost) step(name string, part *bool, value bool) error {
	h.mu.Lock()
	defer h.mu.Unlock()
	if part != nil && *part == value { // nothing is left to do, so nothing can fail
		return nil
	}

	numbered := name
	for count := 2; slices.Contains(h.steps, numbered); count++ {
		numbered = fmt.Sprint(name, " ", count)
	}
	h.steps = append(h.steps, numbered)

	err := h.fault(numbered)
	if err == nil && part != nil {
		*part = value
	}
	return err
}

func (h *fakeHost) do(name string) error { return h.step(name, nil, false) }

func (h *fakeHost) state() remains {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.has
}

// errLostReply makes a request take effect without a reply that says so.
var errLostReply = errors.New("the reply is lost")

func (h *fakeHost) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	localWrites := h.local.Dir != "" && !h.unmarked
	reply := struct {
		client.Reply
		Reservations []client.Reservation
		Snapshots    []client.Snapshot
		FileInfos    []client.FileInfo
		Format       uint64
	}{client.Reply{Message: "fake"}, []client.Reservation{{UUID: "claim", File: "/cache", Draft: h.isDraft, LocalWrites: localWrites}}, []client.Snapshot{{Name: "new"}}, h.files, 18}
	if h.isUpgrading {
		reply.Format = 17
	}

	var err error
	switch action := r.FormValue("Action"); {
	case action == "GetCaller": // the client asks for the format
	case action == "ListFile" && h.files != nil:
	case action == "GetFileSnapshotInfo":
		reply.Snapshots[0].SharedWithAll = h.hasGuests
	case action == "DeleteReservation":
		err = h.step(action, &h.has.reservation, false)
	case !h.state().reservation:
		reply.Code = client.NotExist
	case action == "RenewReservation": // it runs beside the steps
		h.renewals.Add(1)
	case action == "SaveDraft" && localWrites != (r.FormValue("Uploaded") == "true"):
		reply.Code = client.InvalidStatus
	case action == "SaveDraft" && h.hasGuests && r.FormValue("Untrimmed") == "true":
		reply.Code = client.InvalidStatus
	case action == "SaveDraft":
		err = h.do(action)
		if err == nil || err == errLostReply {
			h.saved, h.has.reservation = true, false
		}
	default:
		err = h.do(action)
	}

	if err == errLostReply {
		reply.Code = client.Internal
	} else if err != nil {
		reply.Code, reply.Detail = client.InvalidStatus, err.Error()
	}
	json.NewEncoder(w).Encode(reply)
}

func (h *fakeHost) isRoot() bool                 { return !h.unprivileged }
func (h *fakeHost) transport(Disk) driver        { return h }
func (h *fakeHost) check() error                 { return h.do("check") }
func (h *fakeHost) served(Disk) bool             { return !h.unserved }
func (h *fakeHost) removeAtLastClose(Disk) error { return nil }
func (h *fakeHost) disconnect(Disk) error        { return h.step("disconnect", &h.has.device, false) }
func (h *fakeHost) link(Disk) error              { return h.step("link", &h.has.link, true) }
func (h *fakeHost) unlink(Disk) error            { return h.step("unlink", &h.has.link, false) }
func (h *fakeHost) unmount(string, int) error    { return h.step("unmount", &h.has.mount, false) }
func (h *fakeHost) Sync() error                  { return h.do("flush") }
func (h *fakeHost) Close() error                 { return nil }

func (h *fakeHost) connect(context.Context, Disk) (string, error) {
	return h.device, h.step("connect", &h.has.device, true)
}

func (h *fakeHost) find(Disk) (string, error) {
	switch has := h.state(); {
	case has.device && !h.ended:
		return h.device, nil
	case has.device || has.mount:
		return h.device, blockdevice.ErrEnded
	}
	return "", blockdevice.ErrMissing
}

func (h *fakeHost) openDevice(_ string, flags int) (deviceFile, error) {
	if flags&unix.O_EXCL != 0 {
		return h, h.do("claim")
	}
	return h, h.do("open")
}

func (h *fakeHost) discard(context.Context, string) error { return h.do("erase") }

func (h *fakeHost) run(_ context.Context, _ *os.File, program string, _ ...string) (string, error) {
	return "", h.do(program)
}

func (h *fakeHost) probe(context.Context, string, string) (string, error) {
	return "xfs", h.do("probe")
}

func (h *fakeHost) mount(context.Context, *os.File, string, string, string, string) error {
	return h.step("mount", &h.has.mount, true)
}

func (h *fakeHost) mounts(Disk) (all fsmount.Table, own *mountinfo.Info, err error) {
	if !h.state().mount {
		return nil, nil, nil
	}

	// The path does not exist, so no ioctl for the disk can reach a real file system.
	own = &mountinfo.Info{Mountpoint: filepath.Join(h.dir, "missing")}
	return fsmount.Table{own}, own, nil
}

func (h *fakeHost) users(search fsmount.UserSearch) (users, foreign []string, err error) {
	if h.sandboxLasts > 0 && !search.IgnoreCopies {
		foreign = []string{"a sandbox"}
		h.sandboxLasts--
	}
	return h.busyWith, foreign, h.do("find users")
}

func (h *fakeHost) watchFileSystem(Disk) (deviceFile, error) { return h, h.do("watch") }

func (h *fakeHost) progress(string) (blockdevice.Progress, error) {
	return blockdevice.Progress{Completed: h.writes.Load()}, nil
}

func (h *fakeHost) startKeeper(string, string) error {
	return h.step("start keeper", &h.has.keeper, true)
}

func (h *fakeHost) askKeeper(_ context.Context, _ Disk, request keeper.Request) error {
	if !h.state().keeper {
		return errors.New("no keeper")
	}
	return h.do("keeper " + string(request))
}

func (h *fakeHost) stopKeeper(context.Context, Disk) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.has.keeper = false
}

func (h *fakeHost) startOverlay(context.Context, Disk, []string) (string, error) {
	return h.machine.Gateway, h.step("start overlay", &h.has.overlay, true)
}

// upload lasts until the draft has been renewed.
func (h *fakeHost) upload(ctx context.Context, _ Disk, _ func(sent, total int64)) error {
	ctx, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()
	for h.renewals.Load() == 0 {
		if err := sleep.For(ctx, time.Millisecond); err != nil {
			return err
		}
	}
	return h.do("upload")
}

func (h *fakeHost) removeOverlay(Disk) error { return h.step("remove overlay", &h.has.overlay, false) }
