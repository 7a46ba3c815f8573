package job

import (
	"os"
	"path/filepath"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/moby/sys/mountinfo"
)

func withoutCluster() *fakeWorld { return &fakeWorld{faults: faults{"Connect": errInjected}} }

// checkHeld starts a second job in a directory, which it reaches through a symbolic link.
func checkHeld(t *testing.T, dir, wantError string) {
	t.Helper()
	spec := newSpec(t, TrySave)
	spec.Mount += "/link"
	must(t, os.Symlink(dir, spec.Mount))

	_, err := new(fakeWorld).play(t, spec, 0, saveDisk)
	checkText(t, "the error of the second job", textOf(err), wantError)
}

func TestJobWithoutADiskHoldsItsDirectory(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		spec := newSpec(t, TrySave)
		must(t, withoutCluster().holder(spec).mount(t.Context(), func(Kind) verdict {
			checkHeld(t, t.TempDir(), "")
			checkHeld(t, spec.Mount, "another job is using")
			checkHeld(t, filepath.Dir(spec.Mount), "would cover")
			return discardDisk
		}))

		if _, err := os.Stat(holdOf(spec.Mount)); err == nil {
			t.Error("the hold has stayed")
		}
		checkHeld(t, spec.Mount, "")
	})
}

func TestBackgroundJobHoldsItsDirectoryUntilItEnds(t *testing.T) {
	for expiresIn, wantError := range map[time.Duration]string{time.Hour: "a background job without a disk", time.Nanosecond: ""} {
		spec := newSpec(t, TrySave)
		spec.ExpiresIn = expiresIn
		_, err := withoutCluster().play(t, spec, 0, keepDisk)
		must(t, err)

		for range 2 { // a refused job must not end the hold
			checkHeld(t, spec.Mount, wantError)
		}
		if dirs := WithoutDisk(spec.Volume); slices.Contains(dirs, spec.Mount) != (wantError != "") || len(WithoutDisk("/other")) > 0 {
			t.Errorf("the jobs without a disk are at %q", dirs)
		}

		Unmark(spec.Mount)
		if _, err := os.Stat(holdOf(spec.Mount)); err == nil {
			t.Error("the hold has stayed")
		}
		checkHeld(t, spec.Mount, "")
	}
}

func TestJobEndsByEitherNameOfItsDirectory(t *testing.T) {
	spec, parent := newSpec(t, TrySave), t.TempDir()
	spec.Mount, spec.ExpiresIn = spec.Mount+"/link", time.Hour
	must(t, os.Mkdir(parent+"/real", 0o700))
	must(t, os.Symlink(parent+"/real", spec.Mount))

	for _, name := range []string{spec.Mount, parent + "/real"} {
		_, err := withoutCluster().play(t, spec, 0, keepDisk)
		must(t, err)
		checkHeld(t, parent, "would cover")

		Unmark(name)
		checkHeld(t, parent, "")
	}
}

// bindTwice pretends that two new directories are mounts of one, with the given propagation tags.
func bindTwice(t *testing.T, firstTags, secondTags string) (first, second string) {
	first, second = physicalPath(t.TempDir()), physicalPath(t.TempDir())
	before := mountTable
	t.Cleanup(func() { mountTable = before })

	mountTable = func() ([]*mountinfo.Info, error) {
		return []*mountinfo.Info{
			{Mountpoint: first, Root: "/", Optional: "shared:8"}, // the next mount covers it
			{Mountpoint: first, Root: "/builds", Optional: firstTags},
			{Mountpoint: second, Root: "/builds", Optional: secondTags},
			{Mountpoint: "/", Root: "/", Optional: "shared:9"},
		}, nil
	}
	return first, second
}

func TestMountPropagatesOntoNoOtherJob(t *testing.T) {
	const refused = "through a bind mount or another mount namespace"
	for name, c := range map[string]struct{ heldTags, held, mountedTags, mounted, err string }{
		"slave":             {"shared:2 master:1", "/db", "shared:1", "/db", refused},
		"peer":              {"shared:1", "/db", "shared:1", "/db", refused},
		"below":             {"master:1", "/db/sub", "shared:1", "/db", refused},
		"another directory": {"master:1", "/db2", "shared:1", "/db", ""},
		"master":            {"shared:1", "/db", "shared:2 master:1", "/db", ""},
		"two slaves":        {"master:1", "/db", "master:1", "/db", ""},
		"private":           {"", "/db", "", "/db", ""},
	} {
		virtual(t, name, func(t *testing.T) {
			holding, mounting := newSpec(t, TrySave), newSpec(t, Save)
			first, second := bindTwice(t, c.heldTags, c.mountedTags)
			holding.Mount, mounting.Mount = first+c.held, second+c.mounted

			w := new(fakeWorld)
			must(t, withoutCluster().holder(holding).mount(t.Context(), func(Kind) verdict {
				_, err := w.play(t, mounting, 0, saveDisk)
				checkText(t, "the error", textOf(err), c.err)
				return discardDisk
			}))
			if hasClaimed := w.requests["BeginDraft"] != nil; hasClaimed != (c.err == "") {
				t.Errorf("the steps were %s", w.story())
			}
		})
	}
}

func TestJobThatBeginsDuringAMountIsNotCovered(t *testing.T) {
	holding, mounting := newSpec(t, TrySave), newSpec(t, Save)
	first, second := bindTwice(t, "master:1", "shared:1")
	holding.Mount, holding.ExpiresIn, mounting.Mount = first+"/db", time.Hour, second+"/db"

	w := &fakeWorld{duringMount: func() {
		_, err := withoutCluster().play(t, holding, 0, keepDisk)
		must(t, err)
	}}
	_, err := w.play(t, mounting, 0, saveDisk)
	checkText(t, "the error", textOf(err), "another job is using")
	w.checkNothingStays(t)

	Unmark(holding.Mount)
	_, err = new(fakeWorld).play(t, mounting, 0, saveDisk)
	must(t, err)
}

func TestNextJobRemovesTheHoldOfAKilledOne(t *testing.T) {
	killed, err := holdDirectory(t.Context(), t.TempDir())
	must(t, err)
	must(t, killed.lock.Close())

	checkHeld(t, t.TempDir(), "")
	if _, err := os.Stat(killed.lock.Name()); err == nil {
		t.Error("the hold has stayed")
	}
}
