package job

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"path"
	"strings"
	"sync"
	"time"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/api/inprocess"
	"github.com/localsnap/localsnap/cmd/internal/disk"
)

var errInjected = errors.New("injected fault")

func refusal(code client.Code) error { return &client.Error{Code: code} }

// faults has the errors of some steps. A step is an action of the API, or a method of Disks.
type faults map[string]error

// A fakeWorld plays the cluster and the disks for one holder. It needs no root, and works in virtual time.
type fakeWorld struct {
	empty        bool // Attach formats the disk
	occupied     bool // another disk has the directory
	otherDraft   bool // another job has the draft
	encrypted    bool
	diskFailure  error // why the disk has failed during the job
	beforeAttach func()
	duringMount  func()
	beforeSave   func(context.Context)
	images       int                        // the number of saved images
	owner        string                     // of the images, unless that is the job's user
	tree         map[string]client.FileInfo // if set, BeginDraft needs the volume's directory in it

	mu           sync.Mutex
	faults       faults
	steps        []string
	requests     map[string]url.Values // the latest of each action
	notes        []string              // without the announcement
	announcement string
	wish         disk.Wish
	saveOptions  disk.SaveOptions

	claimed, attached bool
}

func (w *fakeWorld) holder(spec Spec) *Holder {
	api := client.New("localhost")
	api.HTTP.Transport = inprocess.Transport{Handler: w}
	return &Holder{
		Machine: &disk.Machine{API: api, User: "ci", Timeout: 30 * time.Second}, Disks: w, spec: spec,
		Attached: func() error { return w.step("Attached") },
		Connect:  func(ctx context.Context) error { return w.slowStep(ctx, "Connect") },
		UsesFuse: func(context.Context) bool { return false },
		Note:     w.note,
		Warn:     func(text string) { w.note("warning: " + text) },
		Explain:  error.Error,
		Saved:    func(image client.Snapshot) { w.note("saved " + image.Name) },
	}
}

func (w *fakeWorld) note(text string) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if strings.HasPrefix(text, "this job gets a") {
		w.announcement += text
		return
	}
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

// errHangs makes a step wait until its context ends.
var errHangs = errors.New("hangs")

func (w *fakeWorld) slowStep(ctx context.Context, name string) error {
	err := w.step(name)
	if err == errHangs {
		<-ctx.Done()
		return context.Cause(ctx)
	}
	return err
}

// fakeReply has the fields of all actions.
type fakeReply struct {
	client.ReservationReply
	Format       uint64
	FileInfos    []client.FileInfo
	Snapshots    []client.Snapshot
	TaskInfos    []client.TaskInfo
	Reservations []client.Reservation
}

func (w *fakeWorld) ServeHTTP(out http.ResponseWriter, r *http.Request) {
	action := r.FormValue("Action")
	reply := &fakeReply{Format: 14}
	reply.Message = "fake"
	defer json.NewEncoder(out).Encode(reply)

	if isStep := !strings.HasPrefix(action, "Get"); isStep {
		if err := w.slowStep(r.Context(), action); err != nil {
			reply.Code, reply.Detail = client.InvalidStatus, err.Error()
			if refused, ok := errors.AsType[*client.Error](err); ok {
				reply.Code = refused.Code
			}
			if r.Context().Err() != nil {
				reply.Code = client.Stopped
			}
			return
		}
	}
	w.perform(action, r.Form, reply)
}

func (w *fakeWorld) perform(action string, form url.Values, reply *fakeReply) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.requests == nil {
		w.requests = map[string]url.Values{}
	}
	w.requests[action] = form

	file := form.Get("File")
	_, hasParent := w.tree[path.Dir(file)]
	if creates := action == "BeginDraft" || action == "CreateDir"; creates && w.tree != nil && !hasParent {
		reply.Code = client.NotExist
		return
	}

	reply.Reservation = client.Reservation{UUID: "claim", Draft: action == "BeginDraft", Encrypted: w.encrypted}
	switch action {
	case "BeginDraft", "Clone":
		w.claimed = true
		if w.images > 0 && form.Get("Fresh") != "true" {
			reply.Base = "v0"
		}
	case "DeleteReservation", "DeleteFile":
		w.claimed = false
	case "CreateDir":
		w.tree[file] = client.FileInfo{File: file, User: form.Get("User"), Type: client.Directory}
	case "GetReservations":
		if draft := w.requests["BeginDraft"]; w.claimed && file == draft.Get("File") {
			reply.Reservations = []client.Reservation{{Device: draft.Get("Device")}}
		}
	case "GetCloneTasks":
		reply.TaskInfos = []client.TaskInfo{{Src: "image"}}
	case "GetFileSnapshotInfo":
		if file != "" {
			reply.Snapshots = []client.Snapshot{{UUID: "deleted", Name: "v0", Status: client.SnapshotDeleting, Saved: true}}
		}
		for i := range w.images {
			reply.Snapshots = append(reply.Snapshots, client.Snapshot{
				UUID: fmt.Sprint("image", i), Name: fmt.Sprint("v", i), User: cmp.Or(w.owner, "ci"), Time: uint64(time.Now().Add(-3 * time.Hour).UnixMicro()),
				Status: client.SnapshotDone, Saved: true, Encrypted: w.encrypted,
			})
		}
	case "ListFile":
		entry, exists := w.tree[file]
		switch {
		case w.otherDraft:
			reply.FileInfos = []client.FileInfo{{Image: &client.ImageVolume{Draft: &client.Reservation{Machine: "runner7"}}}}
		case exists:
			reply.FileInfos = []client.FileInfo{entry}
		default:
			reply.Code = client.NotExist
		}
	}
}

func (w *fakeWorld) RemoveOrphans(context.Context) error               { return w.step("RemoveOrphans") }
func (w *fakeWorld) RemoveEnded(context.Context, string, string) error { return w.step("RemoveEnded") }
func (w *fakeWorld) Grow(context.Context, string) error                { return w.step("Grow") }
func (w *fakeWorld) Supervise(ctx context.Context, _ string)           { <-ctx.Done() }
func (w *fakeWorld) Disconnect(context.Context, string) error          { return w.step("Disconnect") }

func (w *fakeWorld) Mount(context.Context, string, string, ...string) error {
	if w.duringMount != nil {
		w.duringMount()
	}
	return w.step("Mount")
}

func (w *fakeWorld) DiskAt(string) (disk.Disk, error) {
	if err := w.step("DiskAt"); err != nil || w.occupied {
		return disk.Disk{Volume: "/other"}, err
	}
	return disk.Disk{}, disk.ErrNotAttached
}

func (w *fakeWorld) Attach(ctx context.Context, wish disk.Wish) (disk.Disk, error) {
	if w.beforeAttach != nil {
		w.beforeAttach()
	}
	err := w.slowStep(ctx, "Attach")
	w.wish, w.attached = wish, err == nil
	return disk.Disk{Formatted: w.empty}, err
}

func (w *fakeWorld) SaveWith(ctx context.Context, _ string, options disk.SaveOptions) (client.Snapshot, error) {
	w.mu.Lock()
	w.saveOptions, w.images = options, w.images+1
	w.mu.Unlock()

	if w.beforeSave != nil {
		w.beforeSave(ctx)
	}
	if ctx.Err() != nil {
		return client.Snapshot{}, context.Cause(ctx)
	}
	return client.Snapshot{Name: "new"}, w.remove("Save")
}

// DiscardIfFailed is a step only if the disk has failed.
func (w *fakeWorld) DiscardIfFailed(context.Context, string) error {
	if w.diskFailure == nil {
		return nil
	}
	return errors.Join(w.diskFailure, w.remove("DiscardIfFailed"))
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

func (w *fakeWorld) CheckLocal(ctx context.Context, _ disk.LocalStore, _ bool) error {
	return w.slowStep(ctx, "CheckLocal")
}
