package job

import (
	"fmt"
	"os"
	"runtime"
	"testing"

	"golang.org/x/sys/unix"
)

func TestWorkingDirectoryBehindASymbolicLink(t *testing.T) {
	top := physicalPath(t.TempDir())
	work := top + "/data/work"
	must(t, os.MkdirAll(work, 0o700))
	must(t, os.Symlink(work, top+"/link"))
	t.Chdir(top + "/link")

	for mount, want := range map[string]string{top + "/link": work, work: work, top + "/data": work, work + "/below": "", top + "/dat": "", "": ""} {
		j := Job{Spec: Spec{Mount: mount}}
		if got := j.coveredDirectory(); got != want {
			t.Errorf("a mount at %q covers %q, want %q", mount, got, want)
		}
	}

	for path, want := range map[string]string{"..": top + "/data", "../new": top + "/data/new", top + "/link/../new": top + "/data/new", "a..b": "a..b", "": ""} {
		if got := ResolveDots(path); got != want {
			t.Errorf("%q leads to %q, want %q", path, got, want)
		}
	}
}

func TestImageOfAnotherUserIsNamed(t *testing.T) {
	if os.Getuid() == 0 { // root can write to each file, so this thread takes another real UID
		runtime.LockOSThread()
		unix.RawSyscallNoError(unix.SYS_SETRESUID, 1234, 0, 0)
		defer unix.RawSyscallNoError(unix.SYS_SETRESUID, 0, 0, 0)
	}

	for mount, want := range map[string]string{"/usr": fmt.Sprintf("UID 0 has saved /usr, and this job's UID %d cannot", os.Getuid()), "/tmp": ""} {
		var warnings string
		j := Job{Spec: Spec{Mount: mount, UID: os.Getuid()}, Warn: func(text string) { warnings += text }}
		j.warnOfOwner()
		checkText(t, mount, warnings, want)
	}
}
