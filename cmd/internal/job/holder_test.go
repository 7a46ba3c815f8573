package job

import (
	"context"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/cmd/internal/disk"
)

func newSpec(t *testing.T, saving Saving) Spec {
	t.Cleanup(func() { os.RemoveAll(string(intents)) })
	return Spec{
		Volume: "/cache", Mount: t.TempDir(), Patience: disk.DefaultPatience, Saving: saving, UID: os.Getuid(), GID: os.Getgid(),
		Draft: DraftSpec{Bytes: 1 << 30, FileSystem: "ext4", Wait: 15 * time.Minute},
	}
}

// play runs a holder for a job that takes some time, and returns the kind of disk that the job has got.
func (w *fakeWorld) play(t *testing.T, spec Spec, takes time.Duration, v verdict) (got Kind, err error) {
	err = w.holder(spec).mount(t.Context(), func(kind Kind) verdict {
		got = kind
		<-time.After(takes)
		return v
	})
	return got, err
}

func (w *fakeWorld) checkNothingStays(t *testing.T) {
	t.Helper()
	if left, _ := os.ReadDir(string(intents)); w.claimed || w.attached || len(left) > 0 {
		t.Errorf("left are a claim: %v, a disk: %v, and %d intents, after %s", w.claimed, w.attached, len(left), w.story())
	}
}

// checkText checks that a text has a part. If that is empty, the text must be empty too.
func checkText(t *testing.T, what, text, part string) {
	t.Helper()
	if !strings.Contains(text, part) || (part == "") != (text == "") {
		t.Errorf("%s: %q, want %q", what, text, part)
	}
}

func textOf(err error) string {
	if err == nil {
		return ""
	}
	return err.Error()
}

// virtual runs a subtest in virtual time.
func virtual(t *testing.T, name string, test func(*testing.T)) {
	t.Run(name, func(t *testing.T) { synctest.Test(t, test) })
}

func TestEachStepOfTheHolderFails(t *testing.T) {
	for saving, steps := range map[Saving]string{
		Save:    "RemoveEnded DiskAt BeginDraft Attach Attached Grow Mount Grow Save",
		Discard: "RemoveEnded DiskAt Clone CreateReservation Attach Attached Mount",
	} {
		virtual(t, fmt.Sprintf("%q without a fault", saving), func(t *testing.T) {
			w := new(fakeWorld)
			_, err := w.play(t, newSpec(t, saving), 0, saveDisk)
			must(t, err)
			checkText(t, "the steps", w.story(), steps)
			w.checkNothingStays(t)
			if mayFormat := w.wish.FileSystem != ""; mayFormat != (saving == Save) || !w.wish.Transient {
				t.Errorf("the disk was attached with %+v", w.wish)
			}
		})

		for step := range strings.FieldsSeq(steps) {
			virtual(t, fmt.Sprintf("%q at %s", saving, step), func(t *testing.T) {
				w := &fakeWorld{faults: faults{step: errInjected}}
				kind, err := w.play(t, newSpec(t, saving), 0, saveDisk)
				checkText(t, "the error", textOf(err), errInjected.Error())
				checkText(t, "the notes", strings.Join(w.notes, "\n"), "")
				w.checkNothingStays(t)
				if started := kind != ""; started != (step == "Save") {
					t.Errorf("the job has got the disk %q", kind)
				}
			})
		}
	}
}

func TestOutcomesOfTheHolder(t *testing.T) {
	occupied, missing := refusal(client.Occupied), refusal(client.NotExist)
	for name, c := range map[string]struct {
		saving    Saving
		world     *fakeWorld
		verdict   verdict
		kind      Kind
		err, note string
		takes     time.Duration
	}{
		"save":             {saving: Save, world: &fakeWorld{}, verdict: saveDisk, kind: Draft, note: "saved new"},
		"try":              {saving: TrySave, world: &fakeWorld{}, verdict: saveDisk, kind: Draft, note: "saved new"},
		"failed command":   {saving: Save, world: &fakeWorld{}, verdict: discardDisk, kind: Draft},
		"unknown verdict":  {saving: Save, world: &fakeWorld{}, verdict: "sav", kind: Draft},
		"orphan stays":     {world: &fakeWorld{faults: faults{"RemoveOrphans": errInjected}}, kind: PrivateCopy, note: "an earlier job"},
		"directory in use": {saving: TrySave, world: &fakeWorld{occupied: true}, err: "the disk of /other is mounted"},
		"busy disk":        {saving: Save, world: &fakeWorld{faults: faults{"Save": disk.ErrInUse}}, verdict: saveDisk, kind: Draft, err: "cannot save /cache"},
		"failed try":       {saving: TrySave, world: &fakeWorld{faults: faults{"Save": errInjected}}, verdict: saveDisk, kind: Draft, note: "injected"},
		"hanging attach":   {world: &fakeWorld{faults: faults{"Attach": errHangs}}, err: "not ready in time", takes: 20 * time.Minute},
		"save beside a draft": {
			saving: Save, world: &fakeWorld{otherDraft: true, faults: faults{"BeginDraft": occupied}},
			err: "got no draft", note: "waiting up to 15m0s for the job on runner7", takes: 15 * time.Minute,
		},
		"try beside a draft": {
			saving: TrySave, world: &fakeWorld{otherDraft: true, faults: faults{"BeginDraft": occupied}},
			verdict: saveDisk, kind: PrivateCopy,
		},
		"try during a fence": {
			saving: TrySave, world: &fakeWorld{faults: faults{"BeginDraft": occupied}},
			verdict: saveDisk, kind: PrivateCopy, takes: 12 * time.Second,
		},
		"try with a refused flag": {
			saving: TrySave, world: &fakeWorld{faults: faults{"BeginDraft": refusal(client.InvalidArgument)}},
			verdict: saveDisk, kind: PrivateCopy, note: "warning: the cluster refuses",
		},
		"try without an image": {
			saving: TrySave, world: &fakeWorld{faults: faults{"BeginDraft": missing, "Clone": missing}},
			verdict: saveDisk, kind: NoDisk, note: "gets no disk",
		},
	} {
		virtual(t, name, func(t *testing.T) {
			w, spec, began := c.world, newSpec(t, c.saving), time.Now()
			kind, err := w.play(t, spec, 0, c.verdict)

			checkText(t, "the error", textOf(err), c.err)
			checkText(t, "the notes", strings.Join(w.notes, "\n"), c.note)
			w.checkNothingStays(t)
			if kind != c.kind || time.Since(began) != c.takes || len(w.notes) > 1 {
				t.Errorf("the job has got the disk %q after %v, with %d notes", kind, time.Since(began), len(w.notes))
			}
			if _, marked := Marked(spec.Mount); marked {
				t.Error("the directory is marked")
			}
		})
	}
}

func TestNewFileSystemIsEmptyAndDoesNotGrow(t *testing.T) {
	w, spec := &fakeWorld{empty: true}, newSpec(t, Save)
	must(t, os.Mkdir(filepath.Join(spec.Mount, "lost+found"), 0o700))
	_, err := w.play(t, spec, 0, saveDisk)
	must(t, err)

	if left, _ := os.ReadDir(spec.Mount); len(left) > 0 || strings.Contains(w.story(), "Grow") {
		t.Errorf("the directory has %v after %s", left, w.story())
	}
}

func TestBackgroundJobKeepsItsDisk(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w, spec := new(fakeWorld), newSpec(t, TrySave)
		spec.ExpiresIn = 2 * time.Hour
		_, err := w.play(t, spec, time.Hour, keepDisk)
		must(t, err)

		renewed := strings.Contains(w.story(), "Renew")
		if !w.attached || w.wish.Transient || renewed || time.Until(w.wish.Expires) != time.Hour {
			t.Errorf("the steps were %s, with %+v", w.story(), w.wish)
		}
		checkText(t, "the lifetime", w.requests["BeginDraft"].Get("ExpiresIn"), "7200")

		link := filepath.Join(t.TempDir(), "link")
		must(t, os.Symlink(filepath.Dir(spec.Mount), link))
		t.Chdir(link)
		if saving, marked := Marked(filepath.Base(spec.Mount)); saving != TrySave || !marked {
			t.Errorf("the mark is %q", saving)
		}
		Unmark(spec.Mount)
		if _, marked := Marked(spec.Mount); marked {
			t.Error("the mark has stayed")
		}
	})
}

// A claim must outlast an outage of the whole patience that begins just before a renewal.
func TestClaimOutlastsThePatience(t *testing.T) {
	for patience, want := range map[time.Duration]string{time.Second: "7", 10 * time.Minute: "720", time.Hour: "3720"} {
		for saving, action := range map[Saving]string{Save: "BeginDraft", Discard: "Clone"} {
			virtual(t, fmt.Sprint(action, patience), func(t *testing.T) {
				w, spec := new(fakeWorld), newSpec(t, saving)
				spec.Patience = patience
				_, err := w.play(t, spec, 61*time.Second, discardDisk)
				must(t, err)

				for _, request := range []string{action, "RenewReservation"} {
					if got := w.requests[request].Get("ExpiresIn"); got != want {
						t.Errorf("%s asks for %q seconds, want %s", request, got, want)
					}
				}
			})
		}
	}
}

// The job takes ten minutes and a half. A fault lasts until 9.5 seconds after the first renewal.
func TestRenewals(t *testing.T) {
	for name, c := range map[string]struct {
		fault    error
		renewals int
		note     string
	}{
		"healthy": {nil, 10, ""},
		"outage":  {errInjected, 20, ""},
		"kept":    {refusal(client.NotSupported), 1, ""},
		"expired": {refusal(client.NotExist), 1, "has expired or was discarded"},
	} {
		virtual(t, name, func(t *testing.T) {
			w := &fakeWorld{faults: faults{"RenewReservation": c.fault}}
			time.AfterFunc(69500*time.Millisecond, func() { w.setFaults(nil) })
			_, err := w.play(t, newSpec(t, Discard), 630*time.Second, discardDisk)
			must(t, err)

			<-time.After(time.Hour) // no renewal follows the job's end
			checkText(t, "the notes", strings.Join(w.notes, "\n"), c.note)
			if got := strings.Count(w.story(), "RenewReservation"); got != c.renewals {
				t.Errorf("%d renewals, want %d", got, c.renewals)
			}
		})
	}
}

func TestJobSaysWhichImageItGot(t *testing.T) {
	const image = "/cache@v0, from 3 hours ago"
	for want, c := range map[string]struct {
		saving Saving
		world  *fakeWorld
	}{
		"an empty draft of /cache, and can save it":          {Save, &fakeWorld{}},
		"a draft of " + image + ", and can save it":          {Save, &fakeWorld{images: 2}},
		"a private copy of /cache, and saves nothing":        {Discard, &fakeWorld{}},
		"a private copy of " + image + ", and saves nothing": {TrySave, &fakeWorld{images: 1, owner: "db", faults: faults{"BeginDraft": refusal(client.InvalidUser)}}},
		"a private copy of " + image + ", and saves nothing: a job on runner7 has the draft of /cache": {
			TrySave, &fakeWorld{images: 1, otherDraft: true, faults: faults{"BeginDraft": refusal(client.Occupied)}},
		},
	} {
		_, err := c.world.play(t, newSpec(t, c.saving), 0, discardDisk)
		must(t, err)
		if got := c.world.announcement; got != "this job gets "+want || len(c.world.notes) > 0 {
			t.Errorf("the job says %q and %q, want %q", got, c.world.notes, want)
		}
	}
}

func TestSaveHasTheLimitsOfItsJob(t *testing.T) {
	for saving, want := range map[Saving]disk.SaveOptions{
		Save:    {CopyWait: 15 * time.Minute},
		TrySave: {CopyWait: 30 * time.Second, StallLimit: 30 * time.Second},
	} {
		for _, v := range []verdict{saveDisk, keepDisk} {
			w, spec := new(fakeWorld), newSpec(t, saving)
			_, err := w.play(t, spec, 0, v)
			must(t, err)
			if v == keepDisk {
				plan := PlanOf(disk.Disk{Volume: spec.Volume, Mount: spec.Mount}, saving)
				_, err = plan.Save(t.Context(), w.holder(spec).Machine, w, "", w.note)
				must(t, err)
				Unmark(spec.Mount)
			}

			if w.saveOptions != want {
				t.Errorf("%s, %s: the limits are %+v, want %+v", saving, v, w.saveOptions, want)
			}
		}
	}
}

func TestDirectoriesOfABranchAreCreated(t *testing.T) {
	for name, c := range map[string]struct {
		top     client.FileInfo // the entry /ci
		bytes   uint64
		created int
		err     string
	}{
		"own directory":     {client.FileInfo{User: "ci", Type: client.Directory}, 1 << 30, 2, ""},
		"foreign directory": {client.FileInfo{User: "db", Type: client.Directory}, 1 << 30, 0, "BeginDraft"},
		"volume":            {client.FileInfo{User: "ci", File: "/ci"}, 1 << 30, 0, "/ci is a volume"},
		"without --size":    {client.FileInfo{User: "ci", Type: client.Directory}, 0, 0, "BeginDraft"},
	} {
		w, spec := &fakeWorld{tree: map[string]client.FileInfo{"/ci": c.top}}, newSpec(t, Save)
		spec.Volume, spec.Draft.Bytes = "/ci/cache/feature/login", c.bytes
		_, err := w.play(t, spec, 0, saveDisk)

		checkText(t, name, textOf(err), c.err)
		if len(w.tree) != 1+c.created {
			t.Errorf("%s: the entries are %v", name, slices.Sorted(maps.Keys(w.tree)))
		}
	}
}

// The holder may be blocked on the I/O of a job that was aborted, so that I/O must fail.
func TestAbortDisconnectsTheDisk(t *testing.T) {
	w := new(fakeWorld)
	ctx, abort := context.WithCancel(t.Context())
	must(t, w.holder(newSpec(t, Save)).mount(ctx, func(Kind) verdict {
		abort()
		return discardDisk
	}))
	checkText(t, "the steps", w.story(), "Disconnect")
}

func TestClaimDeclaresLocalWrites(t *testing.T) {
	unusable := fmt.Errorf("%w: no FUSE", disk.ErrNoLocalWrites)
	for saving, action := range map[Saving]string{Save: "BeginDraft", Discard: "Clone"} {
		for _, refusal := range []error{nil, unusable} {
			virtual(t, fmt.Sprint(action, " after ", refusal), func(t *testing.T) {
				w, spec := &fakeWorld{faults: faults{"CheckLocal": refusal}}, newSpec(t, saving)
				spec.Local.Dir = "/local"
				_, err := w.play(t, spec, 0, discardDisk)
				must(t, err)

				checkText(t, "the notes", strings.Join(w.notes, "\n"), textOf(refusal))
				declared, attached := w.requests[action].Get("LocalWrites") == "true", w.wish.Local == spec.Local
				if want := refusal == nil; declared != want || attached != want {
					t.Errorf("local writes in the claim: %v, and in the disk: %v", declared, attached)
				}
			})
		}
	}
}
