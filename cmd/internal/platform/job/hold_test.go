package job

import (
	"os"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"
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
