// Package freezeguard freezes a file system, and thaws it even if the caller is killed.
//
// The kernel does not thaw a file system when the process that froze it dies. So a second
// process, the guard, does both: it freezes the file system and thaws it when its standard input
// is closed, which also happens when the parent is killed. Because only the guard knows whether
// its own freeze succeeded, it never undoes another program's.
//
// The guard is this executable, started with guardFlag, and needs no other program. It ignores
// termination signals and has its own session. Under systemd it also has its own scope, so
// killing the parent's unit does not kill it.
//
// After each of its four steps (start, sync, freeze, thaw) it writes one byte to standard
// output: the errno, or zero. It exits after the first failure.
package freezeguard

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/signal"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/localsnap/localsnap/cmd/internal/disk/internal/disktool"
	"github.com/localsnap/localsnap/internal/program"
)

const (
	guardFlag = "--fsfreeze-guard"
	guardDir  = 3 // descriptor of a directory on the file system

	// scopeTimeout limits the wait for systemd, after which the guard is started directly.
	scopeTimeout = 5 * time.Second
	// thawTimeout limits the wait for the guard's last report.
	thawTimeout = 30 * time.Second

	// The ioctls of linux/fs.h, _IOWR('X', 119 and 120, int).
	fiFreeze = 0xc0045877
	fiThaw   = 0xc0045878
)

var (
	// ErrThawedEarly means that the guard has thawed the file system by itself.
	ErrThawedEarly = errors.New("the freeze exceeded its time limit")
	errGuardExited = errors.New("the guard process exited")
)

func init() {
	if len(os.Args) == 3 && os.Args[1] == guardFlag {
		runGuard(os.Args[2])
		os.Exit(0)
	}
}

// runGuard is the main function of the guard. It keeps the file system frozen for at most limit.
func runGuard(limit string) {
	signal.Ignore(unix.SIGHUP, unix.SIGINT, unix.SIGQUIT, unix.SIGTERM, unix.SIGPIPE)
	_ = os.WriteFile("/proc/self/oom_score_adj", []byte("-1000"), 0) // needs CAP_SYS_RESOURCE
	report := func(err error) bool {
		var errno unix.Errno
		errors.As(err, &errno)
		_, _ = os.Stdout.Write([]byte{byte(errno)}) // fails if the parent is gone
		return err == nil
	}
	duration, err := time.ParseDuration(limit)
	var stat unix.Stat_t
	if err != nil || unix.Fstat(guardDir, &stat) != nil || stat.Mode&unix.S_IFMT != unix.S_IFDIR {
		return
	}
	released := make(chan struct{})
	go func() {
		_, _ = io.Copy(io.Discard, os.Stdin)
		close(released)
	}()
	// Syncing first writes most dirty data while applications can still run.
	if !report(nil) || !report(unix.Syncfs(guardDir)) || !report(unix.IoctlSetInt(guardDir, fiFreeze, 0)) {
		return
	}
	var expired error
	select {
	case <-released:
	case <-time.After(duration):
		expired = unix.ETIMEDOUT
	}
	report(errors.Join(thawDirectory(guardDir), expired))
}

// thawDirectory thaws the file system of an open directory, unless it is thawed already.
func thawDirectory(fd int) error {
	if err := unix.IoctlSetInt(fd, fiThaw, 0); !errors.Is(err, unix.EINVAL) {
		return err
	}
	return nil
}

// A Guard is the parent's handle on a guard process.
type Guard struct {
	dir     *os.File
	process *os.Process
	stdin   io.Closer
	reports chan byte // closed when the process has exited
	frozen  bool      // by this guard
}

// Freeze flushes and freezes the file system of dir for at most limit. The guard inherits lock, if
// it is not nil, and holds it until it has thawed the file system.
func Freeze(ctx context.Context, dir, lock *os.File, limit time.Duration) (*Guard, error) {
	args := []string{fmt.Sprintf("/proc/%d/exe", os.Getpid()), guardFlag, limit.String()}
	var g *Guard
	if _, err := os.Stat("/run/systemd/system"); err == nil {
		ctx, cancel := context.WithTimeout(ctx, scopeTimeout)
		scope := []string{"systemd-run", "--scope", "--quiet", "--collect", "--description=localsnap freeze guard"}
		g, _ = startGuard(ctx, dir, lock, append(scope, args...))
		cancel()
	}
	if g == nil {
		args[0] = "/proc/self/exe"
		var err error
		if g, err = startGuard(ctx, dir, lock, args); err != nil {
			return nil, err
		}
	}
	err := g.await(ctx) // sync
	if err == nil {
		err = g.await(ctx) // freeze
		g.frozen = err == nil
		switch {
		case errors.Is(err, unix.EBUSY), errors.Is(err, unix.EOPNOTSUPP):
			err = nil // frozen by another program, or flushed but unable to freeze
		case errors.Is(err, errGuardExited): // SIGKILL takes effect after the ioctl
			err = errors.Join(err, thawDirectory(int(dir.Fd())))
		}
	}
	if err != nil {
		g.stdin.Close() // a guard that is still blocked in I/O thaws when it returns
		return nil, err
	}
	return g, nil
}

// startGuard runs a command line that becomes a guard, and waits until it ignores signals.
func startGuard(ctx context.Context, dir, lock *os.File, args []string) (*Guard, error) {
	cmd, err := disktool.Command(context.WithoutCancel(ctx), args[0], args[1:]...)
	if err != nil {
		return nil, err
	}
	program.TrimEnvironment(cmd)
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	cmd.ExtraFiles = program.OnlyFiles(dir, lock)
	stdin, err := cmd.StdinPipe()
	if err != nil {
		return nil, err
	}
	stdout, err := cmd.StdoutPipe()
	if err != nil {
		return nil, err
	}
	if err := cmd.Start(); err != nil {
		return nil, err
	}
	const steps = 4
	g := &Guard{dir: dir, process: cmd.Process, stdin: stdin, reports: make(chan byte, steps)}
	go func() { // ends with the guard
		defer close(g.reports)
		var report [1]byte
		for range steps {
			if _, err := io.ReadFull(stdout, report[:]); err != nil {
				break
			}
			g.reports <- report[0]
		}
		_ = cmd.Wait() // the reports carry all errors
	}()
	if err := g.await(ctx); err != nil {
		stdin.Close()
		_ = g.process.Signal(unix.SIGTERM) // ends systemd-run, but not a guard that may have frozen
		return nil, err
	}
	return g, nil
}

// await returns the result of the guard's next step.
func (g *Guard) await(ctx context.Context) error {
	select {
	case errno, ok := <-g.reports:
		if !ok {
			return errGuardExited
		}
		if errno != 0 {
			return unix.Errno(errno)
		}
		return nil
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

// Thaw ends the freeze and waits for the guard to exit. The error is ErrThawedEarly if the time
// limit had already ended the freeze.
func (g *Guard) Thaw() (err error) {
	g.stdin.Close()
	ctx, cancel := context.WithTimeout(context.Background(), thawTimeout)
	defer cancel()
	if g.frozen {
		switch err = g.await(ctx); {
		case errors.Is(err, errGuardExited):
			err = thawDirectory(int(g.dir.Fd()))
		case errors.Is(err, unix.ETIMEDOUT):
			err = ErrThawedEarly
		}
	}
	_ = g.await(ctx) // until it exits, its descriptor keeps the mount busy
	return err
}
