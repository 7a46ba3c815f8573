package job

import (
	"context"
	"encoding/json"
	"errors"
	"net/http"
	"net/url"
	"strings"
	"sync"
	"time"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/chunkserver/disk"
	"github.com/localsnap/localsnap/internal/inprocess"
)

var errInjected = errors.New("injected fault")

func refusal(code client.Code) error { return &client.Error{Code: code} }

// faults has the errors of some steps. A step is an action of the API, or a method of Disks.
type faults map[string]error

// A fakeWorld plays the cluster and the disks for one holder. It needs no root, and works in virtual time.
type fakeWorld struct {
	empty      bool // Attach formats the disk
	occupied   bool // another disk has the directory
	otherDraft bool // another job has the draft

	mu       sync.Mutex
	faults   faults
	steps    []string
	requests map[string]url.Values // the latest of each action
	notes    []string
	wish     disk.Wish

	claimed, attached bool
}

func (w *fakeWorld) holder(spec Spec) *Holder {
	api := client.New("localhost")
	api.HTTP.Transport = inprocess.Transport{Handler: w}
	return &Holder{
		Machine: &disk.Machine{API: api, User: "ci", Timeout: 30 * time.Second}, Disks: w, spec: spec,
		Attached: func() error { return w.step("Attached") },
		Note:     w.note,
		Saved:    func(image client.Snapshot) { w.note("saved " + image.Name) },
	}
}

func (w *fakeWorld) note(text string) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.notes = append(w.notes, text)
}

// step records a step, and returns its fault.
func (w *fakeWorld) step(name string) error {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.steps = append(w.steps, name)
	return w.faults[name]
}

func (w *fakeWorld) setFaults(f faults) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.faults = f
}

// story returns the steps so far.
func (w *fakeWorld) story() string {
	w.mu.Lock()
	defer w.mu.Unlock()
	return strings.Join(w.steps, " ")
}

func (w *fakeWorld) ServeHTTP(out http.ResponseWriter, r *http.Request) {
	action := r.FormValue("Action")
	var reply struct {
		client.ReservationReply
		Format    uint64
		FileInfos []client.FileInfo
	}
	reply.Message, reply.Format = "fake", 14
	defer func() { json.NewEncoder(out).Encode(reply) }()
	if action == "GetCaller" {
		return
	}

	if err := w.step(action); err != nil {
		reply.Code, reply.Detail = client.InvalidStatus, err.Error()
		if refused, ok := errors.AsType[*client.Error](err); ok {
			reply.Code = refused.Code
		}
		return
	}

	w.mu.Lock()
	defer w.mu.Unlock()
	if w.requests == nil {
		w.requests = map[string]url.Values{}
	}
	w.requests[action] = r.Form
	reply.Reservation = client.Reservation{UUID: "claim", Draft: action == "BeginDraft"}
	switch action {
	case "BeginDraft", "Clone":
		w.claimed = true
	case "DeleteReservation", "DeleteFile":
		w.claimed = false
	case "ListFile":
		if w.otherDraft {
			reply.FileInfos = []client.FileInfo{{Image: &client.ImageVolume{Draft: &client.Reservation{Machine: "runner7"}}}}
		}
	}
}

func (w *fakeWorld) RemoveOrphans(context.Context) error                    { return w.step("RemoveOrphans") }
func (w *fakeWorld) RemoveEnded(context.Context, string, string) error      { return w.step("RemoveEnded") }
func (w *fakeWorld) Grow(context.Context, string) error                     { return w.step("Grow") }
func (w *fakeWorld) Mount(context.Context, string, string, ...string) error { return w.step("Mount") }
func (w *fakeWorld) Supervise(ctx context.Context, _ string)                { <-ctx.Done() }
func (w *fakeWorld) Disconnect(context.Context, string) error               { return w.step("Disconnect") }

func (w *fakeWorld) DiskAt(string) (disk.Disk, error) {
	if err := w.step("DiskAt"); err != nil || w.occupied {
		return disk.Disk{Volume: "/other"}, err
	}
	return disk.Disk{}, disk.ErrNotAttached
}

// errHangs makes Attach wait until its context ends.
var errHangs = errors.New("hangs")

func (w *fakeWorld) Attach(ctx context.Context, wish disk.Wish) (disk.Disk, error) {
	err := w.step("Attach")
	if err == errHangs {
		<-ctx.Done()
		err = context.Cause(ctx)
	}
	w.wish, w.attached = wish, err == nil
	return disk.Disk{Formatted: w.empty}, err
}

func (w *fakeWorld) Save(context.Context, string) (client.Snapshot, error) {
	return client.Snapshot{Name: "new"}, w.remove("Save")
}

func (w *fakeWorld) Detach(context.Context, string, bool) error { return w.remove("Detach") }

// remove is a step that ends the disk and its claim.
func (w *fakeWorld) remove(step string) error {
	if err := w.step(step); err != nil {
		return err
	}
	if !w.attached {
		return disk.ErrNotAttached
	}

	w.mu.Lock()
	defer w.mu.Unlock()
	w.attached, w.claimed = false, false
	return nil
}
