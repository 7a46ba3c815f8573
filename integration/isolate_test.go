package integration

import (
	"os"
	"os/exec"
	"syscall"
	"testing"
)

// isolatedBinary is the environment variable that passes the path of localsnap to an isolated test.
const isolatedBinary = "LOCALSNAP_TEST_ISOLATED_BINARY"

// isolate runs a top-level test again in a process with a private mount namespace. It returns
// true in that process, and false in the original one after the test has finished there.
//
// Tests that mount disks need it: a namespace that another test creates would copy their mounts
// and keep their disks busy.
func isolate(t *testing.T) bool {
	t.Helper()
	if os.Getenv(isolatedBinary) != "" {
		return true
	}
	cmd := exec.CommandContext(t.Context(), os.Args[0], "-test.run=^"+t.Name()+"$", "-previous="+*previous)
	cmd.Env = append(os.Environ(), isolatedBinary+"="+binary)
	cmd.SysProcAttr = &syscall.SysProcAttr{Unshareflags: syscall.CLONE_NEWNS, Pdeathsig: syscall.SIGKILL}
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Errorf("%v\n%s", err, out)
	}
	return false
}
