package diskmount

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/localsnap/localsnap/internal/program"
)

// fuse is a running nbdfuse, which presents an NBD export as a file. It exits when the last
// descriptor of that file is closed.
type fuse struct {
	file int // descriptor of the file

	cmd    *exec.Cmd
	exited chan struct{}
	output bytes.Buffer // valid once exited is closed
	err    error        // valid once exited is closed
}

const (
	// fuseStart limits how long nbdfuse may take to present the file, and fusePoll is how often that is checked.
	fuseStart = 40 * time.Second
	fusePoll  = 10 * time.Millisecond
)

// startFuse starts nbdfuse in the directory of socket, opens its file, and detaches its mount.
func startFuse(ctx context.Context, socket string) (*fuse, error) {
	nbdfuse, err := program.Find("nbdfuse")
	if err != nil {
		return nil, err
	}
	dir := filepath.Join(filepath.Dir(socket), "fuse")
	if err := os.Mkdir(dir, 0o700); err != nil {
		return nil, err
	}
	name := filepath.Join(dir, "disk")
	f := &fuse{cmd: exec.Command(nbdfuse, name, "--unix", socket), exited: make(chan struct{})}
	f.cmd.Stdout, f.cmd.Stderr = &f.output, &f.output
	// Its own process group lets it outlive Ctrl-C until the file system is unmounted. If this process
	// is killed, it must die too: that fails the I/O in which a thread of this process may be blocked.
	f.cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true, Pdeathsig: syscall.SIGKILL}
	started := make(chan error)
	go func() {
		runtime.LockOSThread() // Pdeathsig is sent when the thread that started the child exits
		defer runtime.UnlockOSThread()
		defer close(f.exited)
		err := f.cmd.Start()
		started <- err
		if err == nil {
			f.err = f.cmd.Wait()
		}
	}()
	if err := <-started; err != nil {
		return nil, err
	}
	err = f.open(ctx, name)
	if err != nil {
		f.stop(0)
	}
	if unmountErr := unix.Unmount(dir, unix.MNT_DETACH); err == nil && unmountErr != nil {
		f.closeFile()
		f.stop(0)
		err = os.NewSyscallError("unmount "+dir, unmountErr)
	}
	return f, err
}

// open waits for the file to appear, and opens it.
func (f *fuse) open(ctx context.Context, name string) (err error) {
	ctx, cancel := context.WithTimeout(ctx, fuseStart)
	defer cancel()
	tick := time.NewTicker(fusePoll)
	defer tick.Stop()
	for {
		if f.file, err = unix.Open(name, unix.O_RDWR|unix.O_CLOEXEC, 0); !errors.Is(err, unix.ENOENT) && !errors.Is(err, unix.EINTR) {
			return os.NewSyscallError("open "+name, err)
		}
		select {
		case <-tick.C:
		case <-f.exited:
			return errors.Join(errors.New("nbdfuse exited during startup"), f.failure())
		case <-ctx.Done():
			return fmt.Errorf("start nbdfuse: %w", ctx.Err())
		}
	}
}

func (f *fuse) closeFile() { unix.Close(f.file) }

// failure returns why nbdfuse has exited, or nil if it has exited normally.
func (f *fuse) failure() error {
	if f.err == nil {
		return nil
	}
	return fmt.Errorf("nbdfuse: %w: %s", f.err, strings.TrimSpace(f.output.String()))
}

// stop waits up to timeout for nbdfuse to exit, and then kills it. It reports whether the wait sufficed.
func (f *fuse) stop(timeout time.Duration) bool {
	select {
	case <-f.exited:
		return true
	case <-time.After(timeout):
	}
	f.cmd.Process.Kill() // fails only if it has just exited
	<-f.exited
	return false
}
