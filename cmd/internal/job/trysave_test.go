package job

import (
	"context"
	"os"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"golang.org/x/sys/unix"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/cmd/internal/disk"
)

func TestCacheFailsNoJob(t *testing.T) {
	const timeout = 30 * time.Second
	for name, f := range map[string]faults{
		"no balancer":     {"Connect": errInjected},
		"silent balancer": {"Connect": errHangs},
		"no leader":       {"BeginDraft": errHangs, "Clone": errHangs},
		"quota":           {"BeginDraft": errInjected, "Clone": errInjected},
		"no secret":       {"BeginDraft": refusal(client.InvalidUser), "Clone": refusal(client.InvalidUser)},
		"broken image":    {"Mount": disk.ErrMountFailed},
		"no chunkservers": {"Attach": errHangs},
		"two faults":      {"Attach": errHangs, "DeleteReservation": errHangs},
	} {
		virtual(t, name, func(t *testing.T) {
			w, spec, began := &fakeWorld{faults: f}, newSpec(t, TrySave), time.Now()
			spec.Mount += "/missing"
			kind, err := w.play(t, spec, 0, saveDisk)
			must(t, err)

			checkText(t, "the notes", strings.Join(w.notes, "\n"), "warning: this job gets no disk")
			if namesCure := strings.Contains(strings.Join(w.notes, "\n"), "--fresh"); namesCure != (name == "broken image") {
				t.Errorf("the notes are %q", w.notes)
			}
			if kind != NoDisk || time.Since(began) > timeout || w.attached {
				t.Errorf("the job has got the disk %q after %v and %s", kind, time.Since(began), w.story())
			}
			must(t, os.Remove(spec.Mount))

			w.setFaults(nil)
			must(t, w.holder(spec).removeRemains(t.Context())) // as the next job does
			w.checkNothingStays(t)
		})
	}
}

func TestJobWithoutATokenNeedsNoClient(t *testing.T) {
	spec := newSpec(t, TrySave)
	spec.NoCluster = "no token"
	w := new(fakeWorld)
	h := w.holder(spec)
	h.Machine.API = nil

	must(t, h.mount(t.Context(), func(Kind) verdict { return saveDisk }))
	checkText(t, "the notes", strings.Join(w.notes, "\n"), "gets no disk, and saves nothing: no token")
}

func TestAbortedJobDoesNotFallBack(t *testing.T) {
	ctx, abort := context.WithCancelCause(t.Context())
	w := &fakeWorld{faults: faults{"Attach": errHangs}, beforeAttach: func() { abort(errAborted) }}
	err := w.holder(newSpec(t, TrySave)).mount(ctx, func(Kind) verdict { return discardDisk })

	checkText(t, "the error", textOf(err), errAborted.Error())
	w.checkNothingStays(t)
}

func TestLongJobKeepsItsCache(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := new(fakeWorld)
		_, err := w.play(t, newSpec(t, TrySave), time.Hour, saveDisk)
		must(t, err)

		checkText(t, "the notes", strings.Join(w.notes, "\n"), "saved new")
		if story := w.story(); strings.Contains(story, "Disconnect") || strings.Count(story, "Renew") < 59 {
			t.Errorf("the steps were %s", story)
		}
	})
}

func TestFallbackHasExceptions(t *testing.T) {
	for name, c := range map[string]struct {
		world *fakeWorld
		key   string
		err   string
	}{
		"key":                 {&fakeWorld{faults: faults{"Connect": errInjected}}, "secret", "has a key"},
		"encrypted image":     {&fakeWorld{encrypted: true, faults: faults{"Attach": errInjected}}, "", "has a key"},
		"encrypted at quota":  {&fakeWorld{encrypted: true, images: 1, faults: faults{"BeginDraft": errInjected, "Clone": errInjected}}, "", "has a key"},
		"wrong flag":          {&fakeWorld{faults: faults{"BeginDraft": refusal(client.InvalidArgument), "Clone": errInjected}}, "", "BeginDraft"},
		"occupied and outage": {&fakeWorld{occupied: true, faults: faults{"Connect": errHangs}}, "", "the disk of /other"},
	} {
		virtual(t, name, func(t *testing.T) {
			spec := newSpec(t, TrySave)
			spec.Key = []byte(c.key)
			kind, err := c.world.play(t, spec, 0, saveDisk)

			checkText(t, "the error", textOf(err), c.err)
			checkText(t, "the disk", string(kind), "")
			c.world.checkNothingStays(t)
		})
	}
}

// fill gives each file system 100 blocks and inodes, of which some are used.
func fill(blocks, inodes uint64) {
	statfs = func(_ string, fs *unix.Statfs_t) error {
		*fs = unix.Statfs_t{Blocks: 105, Bfree: 105 - blocks, Bavail: 100 - blocks, Files: 100, Ffree: 100 - inodes}
		return nil
	}
}

func TestFullDiskWarnsAtTheMountAndAtTheSave(t *testing.T) {
	defer fill(0, 0)
	for _, c := range []struct {
		blocks, inodes uint64
		text           string
		warnings       int
	}{{89, 89, "warning", 0}, {90, 1, "90% of its blocks", 2}, {91, 100, "100% of its inodes", 2}} {
		fill(c.blocks, c.inodes)
		w := new(fakeWorld)
		_, err := w.play(t, newSpec(t, Save), 0, saveDisk)
		must(t, err)

		if strings.Count(strings.Join(w.notes, "\n"), c.text) != c.warnings {
			t.Errorf("%+v: the notes are %q", c, w.notes)
		}
	}
}

func TestFreshAt(t *testing.T) {
	defer fill(0, 0)
	noDraft := faults{"BeginDraft": errInjected}
	for name, c := range map[string]struct {
		used  uint64
		world *fakeWorld
		gets  string
	}{
		"at the threshold": {80, &fakeWorld{images: 1}, "a draft"},
		"above":            {81, &fakeWorld{images: 1}, "an empty draft"},
		"without a draft":  {81, &fakeWorld{images: 1, faults: noDraft}, ""},
		"encrypted":        {81, &fakeWorld{images: 1, faults: noDraft, encrypted: true}, "a private copy"},
	} {
		fill(0, c.used)
		spec := newSpec(t, TrySave)
		spec.Draft.FreshAt = 80
		_, err := c.world.play(t, spec, 0, saveDisk)
		must(t, err)

		checkText(t, name, c.world.announcement, c.gets)
		if c.gets == "" {
			checkText(t, name, strings.Join(c.world.notes, "\n"), "gets no disk, and saves nothing: the newest image of /cache uses 81%")
		}
		c.world.checkNothingStays(t)
	}
}

func TestSaveInAnOutageLeavesAnIntent(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := &fakeWorld{faults: faults{"Save": errInjected, "ListFile": errHangs}}
		_, err := w.play(t, newSpec(t, TrySave), 0, saveDisk)
		must(t, err)

		if left, _ := os.ReadDir(string(intents)); len(left) != 1 || left[0].Name() != w.wish.Name {
			t.Errorf("the intents are %v", left)
		}
	})
}

func TestJobWithAKeyNeedsADiskEvenWithoutAnImage(t *testing.T) {
	w := &fakeWorld{faults: faults{"BeginDraft": errInjected, "Clone": refusal(client.NotExist)}}
	spec := newSpec(t, TrySave)
	spec.Key = []byte("secret")

	_, err := w.play(t, spec, 0, discardDisk)
	checkText(t, "the error", textOf(err), "its disk has a key")
}
