package fsmount

import (
	"fmt"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/localsnap/localsnap/integration/testkit/polltest"
	"github.com/localsnap/localsnap/integration/testkit/testneed"
)

// A file on a server that has stopped responding, as with a dead NFS mount, does not block the
// search for users.
func TestUsersOnAnUnresponsiveFileSystem(t *testing.T) {
	testneed.Root(t)
	fd, err := unix.Open("/dev/fuse", unix.O_RDWR|unix.O_CLOEXEC, 0)
	must(t, err)
	defer unix.Close(fd) // fails all pending requests
	dir := t.TempDir()
	must(t, unix.Mount("dead", dir, "fuse", 0, fmt.Sprintf("fd=%d,rootmode=40000,user_id=0,group_id=0", fd)))
	defer Unmount(dir, unix.MNT_DETACH)
	held, err := unix.Open(dir, unix.O_PATH|unix.O_CLOEXEC, 0)
	must(t, err)
	defer unix.Close(held)
	found := make(chan bool, 1)
	go func() { found <- hasOpen("/proc/self", nil, nil) }()
	polltest.Await(t, "the search for users returns", func() bool { return len(found) > 0 })
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
