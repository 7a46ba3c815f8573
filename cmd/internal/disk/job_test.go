package disk

import (
	"context"
	"errors"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/integration/testkit/tier"
)

const jobName = "job"

// begin attaches and mounts the job's disk.
func (h *fakeHost) begin(ctx context.Context) error {
	wish := Wish{Volume: "/cache", Name: jobName, Reservation: "claim", FileSystem: "xfs", Local: h.local, Expires: h.expires, InheritsGuests: !h.namesGuests}
	if _, err := h.machine.Attach(ctx, wish); err != nil {
		return err
	}
	return h.machine.Mount(ctx, jobName, h.dir)
}

// play runs a whole job, and stops at the first error.
func (h *fakeHost) play(ctx context.Context, saves bool) error {
	if err := h.begin(ctx); err != nil {
		return err
	}
	if !saves {
		return h.machine.Detach(ctx, jobName, true)
	}
	_, err := h.machine.Save(ctx, jobName)
	return err
}

func (h *fakeHost) checkRemains(t *testing.T, want remains) {
	t.Helper()
	if got := h.state(); got != want {
		t.Errorf("the disk has left %+v, want %+v; its steps were %q", got, want, h.steps)
	}
	if records, err := os.ReadDir(h.machine.Dir); (len(records) > 0) != want.device {
		t.Errorf("%d records are left, %v", len(records), err)
	}
}

// Each step of a job fails in turn. The steps in parentheses do not decide about the job.
func TestEachStepOfAJobFails(t *testing.T) {
	t.Parallel()
	const (
		adopt  = "check, GetReservations, (ListFile), "
		format = "MarkFile, connect, start keeper, link, mkfs.xfs, MarkFile 2, "
		attach = "connect, start keeper, link, "
		mount  = "probe, mount, keeper open, "
		save   = "find users, GetReservations 2, find users 2, open, (watch), keeper sync, unmount, claim, flush, " +
			"find users 3, claim 2, find users 4, flush 2, flush 3, "
		commit  = "disconnect, SaveDraft, (unlink)"
		upload  = "upload, disconnect, SaveDraft, (remove overlay), (unlink)"
		discard = "(unmount), disconnect, unlink, (DeleteReservation)"
	)
	for name, job := range map[string]struct {
		draft, empty, saves bool
		steps               string
	}{
		"first save":      {true, true, true, adopt + format + mount + save + commit},
		"later save":      {true, false, true, adopt + attach + mount + save + commit},
		"local save":      {true, false, true, adopt + "start overlay, " + attach + mount + save + upload},
		"discarded draft": {true, false, false, adopt + attach + mount + "(keeper close), " + discard},
		"private copy":    {false, false, false, adopt + attach + "probe, mount, (keeper close), " + discard},
	} {
		newHost := func(t *testing.T) *fakeHost {
			h := newFakeHost(t, job.draft, job.empty)
			if strings.Contains(job.steps, "overlay") {
				h.local.Dir = "/local"
			}
			return h
		}

		t.Run(name, func(t *testing.T) {
			h := newHost(t)
			must(t, h.play(t.Context(), job.saves))
			h.checkRemains(t, remains{})
			steps := strings.Split(strings.NewReplacer("(", "", ")", "").Replace(job.steps), ", ")
			if diff := cmp.Diff(steps, h.steps); diff != "" {
				t.Fatalf("the steps without a fault (-want +got):\n%s", diff)
			}

			for _, step := range steps {
				t.Run(step, func(t *testing.T) {
					h := newHost(t)
					h.failAt(step, errInjected)
					err := h.play(t.Context(), job.saves)

					tolerated := strings.Contains(job.steps, "("+step+")")
					if (err == nil) != tolerated || h.saved != (tolerated && job.saves) {
						t.Errorf("the job has ended with %v; saved: %v", err, h.saved)
					}

					// The holder ends each job in this way.
					if err := h.machine.Detach(t.Context(), jobName, true); err != nil && !errors.Is(err, ErrNotAttached) {
						t.Error(err)
					}
					// The holder releases a reservation that was never adopted. One that cannot be released expires.
					h.checkRemains(t, remains{reservation: slices.Contains([]string{"check", "DeleteReservation"}, step)})
				})
			}
		})
	}
}

func TestSaveRefuses(t *testing.T) {
	t.Parallel()
	mounted := remains{reservation: true, device: true, link: true, keeper: true, mount: true}
	for name, c := range map[string]struct {
		change  func(*fakeHost)
		want    string
		remains remains
	}{
		"without root":   {func(h *fakeHost) { h.unprivileged = true }, "only root", mounted},
		"in use":         {func(h *fakeHost) { h.busyWith = []string{"postgres"} }, "in use by postgres", mounted},
		"expired":        {func(h *fakeHost) { h.has.reservation = false }, "cannot save /cache: the draft has expired", remains{}},
		"rebooted":       {func(h *fakeHost) { h.has = remains{reservation: true} }, "its device is gone", remains{}},
		"killed helpers": {func(h *fakeHost) { h.unserved = true }, "qemu-nbd has exited", remains{}},
		"untrimmed":      {func(h *fakeHost) { h.hasGuests = true }, "its trim has failed", remains{}}, // no trim reaches the fake mount
		"killed keeper":  {func(h *fakeHost) { h.has.keeper = false }, "no keeper", remains{}},
		"disconnected":   {func(h *fakeHost) { h.ended, h.unserved = true, true }, "was disconnected", remains{}},
	} {
		t.Run(name, func(t *testing.T) {
			h := newFakeHost(t, true, false)
			must(t, h.begin(t.Context()))
			c.change(h)

			_, err := h.machine.Save(t.Context(), jobName)
			if err == nil || !strings.Contains(err.Error(), c.want) || h.saved {
				t.Errorf("the save has ended with %v, want %q; saved: %v", err, c.want, h.saved)
			}
			h.checkRemains(t, c.remains)
		})
	}
}

// No trim reaches the fake mount, so each save is untrimmed.
func TestUntrimmedSaveDuringAnUpgrade(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct{ hasGuests, namesGuests, saved bool }{
		"no guests":        {saved: true},
		"inherited guests": {hasGuests: true},
		"named guests":     {namesGuests: true},
	} {
		h := newFakeHost(t, true, false)
		h.isUpgrading, h.hasGuests, h.namesGuests = true, c.hasGuests, c.namesGuests

		err := h.play(t.Context(), true)
		if succeeded := err == nil; succeeded != c.saved || h.saved != c.saved {
			t.Errorf("%s: the save has ended with %v; saved: %v", name, err, h.saved)
		}
		h.checkRemains(t, remains{})
	}
}

func TestSandboxOnlyDelaysTheSave(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	h := newFakeHost(t, true, false)
	must(t, h.begin(t.Context()))
	h.sandboxLasts = busyTries + 1 // longer than the search for other users

	_, err := h.machine.SaveWith(t.Context(), jobName, SaveOptions{CopyWait: time.Minute, StallLimit: 3 * time.Second})
	if err != nil || !h.saved || h.sandboxLasts > 0 {
		t.Errorf("the save has ended with %v, %d searches before the sandbox; saved: %v", err, h.sandboxLasts, h.saved)
	}
}

func TestOnlyASandboxDelaysTheSave(t *testing.T) {
	t.Parallel()
	for name, change := range map[string]func(*fakeHost, context.CancelFunc){
		"cancellation": func(_ *fakeHost, cancel context.CancelFunc) { cancel() },
		"another user": func(h *fakeHost, _ context.CancelFunc) { h.busyWith = []string{"postgres"} },
	} {
		h := newFakeHost(t, true, false)
		must(t, h.begin(t.Context()))
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		h.sandboxLasts = 10
		h.fault = func(step string) error {
			if step == "find users 2" { // the first search for copies
				change(h, cancel)
			}
			return nil
		}

		_, err := h.machine.SaveWith(ctx, jobName, SaveOptions{CopyWait: time.Minute})
		if !errors.Is(err, ErrInUse) || h.sandboxLasts == 0 || !h.state().mount {
			t.Errorf("%s: the save has ended with %v, %d searches before the sandbox", name, err, h.sandboxLasts)
		}
	}
}

func TestOnlyADraftIsSaved(t *testing.T) {
	t.Parallel()
	h := newFakeHost(t, false, false)
	if _, err := h.machine.Save(t.Context(), jobName); !errors.Is(err, ErrNotAttached) {
		t.Errorf("without a disk: %v", err)
	}
	if err := h.play(t.Context(), true); err == nil || !strings.Contains(err.Error(), "not a draft") {
		t.Errorf("a private copy: %v", err)
	}
}

func TestSaveWithAnUnknownOutcome(t *testing.T) {
	t.Parallel()
	h := newFakeHost(t, true, false)
	h.failAt("SaveDraft", errLostReply)

	err := h.play(t.Context(), true)
	if !errors.Is(err, client.ErrUnknownOutcome) || !strings.HasPrefix(err.Error(), "/cache may have been saved") {
		t.Errorf("the error is %v", err)
	}
	h.checkRemains(t, remains{})
}

func TestDiskAt(t *testing.T) {
	t.Parallel()
	h := newFakeHost(t, false, false)
	must(t, h.begin(t.Context()))
	if d, err := h.machine.DiskAt(h.dir + "/"); d.Name != jobName {
		t.Errorf("found %q, %v", d.Name, err)
	}
	if _, err := h.machine.DiskAt(t.TempDir()); !errors.Is(err, ErrNotAttached) {
		t.Errorf("at another directory: %v", err)
	}

	h.has.mount = false
	if _, err := h.machine.DiskAt(h.dir); !errors.Is(err, ErrNotAttached) {
		t.Errorf("after an unmount: %v", err)
	}
}

func TestLocalWritesNeedTheirMarkInTheCluster(t *testing.T) {
	t.Parallel()
	h := newFakeHost(t, true, false)
	h.local.Dir, h.unmarked = "/local", true

	if err := h.begin(t.Context()); err == nil || !strings.Contains(err.Error(), "lacks LocalWrites") {
		t.Errorf("the error is %v", err)
	}
	h.checkRemains(t, remains{})
}

func TestSignalAtTheEndOfTheUploadSavesNothing(t *testing.T) {
	t.Parallel()
	h := newFakeHost(t, true, false)
	h.local.Dir = "/local"
	ctx, cancel := context.WithCancel(t.Context())
	h.fault = func(step string) error {
		if step == "upload" {
			cancel()
		}
		return nil
	}

	if err := h.play(ctx, true); err == nil || errors.Is(err, client.ErrUnknownOutcome) || h.saved {
		t.Errorf("the job has ended with %v; saved: %v", err, h.saved)
	}
	h.checkRemains(t, remains{})
}
