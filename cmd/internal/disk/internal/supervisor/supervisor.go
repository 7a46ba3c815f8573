// Package supervisor starts, restarts and stops the processes of a disk's relay.
//
// A relay must outlive the command that starts it, on a machine that may have no service manager. So it has its own
// session, with two processes. The supervisor opens the socket, and restarts the worker if that dies. Both hold a flock
// on the relay's directory, so a disk has only one relay. If both are killed, the caller must start a new one.
package supervisor

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/localsnap/localsnap/cmd/internal/disk/internal/fsmount"
	"github.com/localsnap/localsnap/internal/flock"
	"github.com/localsnap/localsnap/internal/program"
	"github.com/localsnap/localsnap/internal/sleep"
)

const (
	relaySocket = "nbd.sock"
	relayLog    = "log"

	// workerVariable holds the disk's ID in the environment of a worker.
	workerVariable = "LOCALSNAP_RELAY_WORKER"
	// workerListener is the descriptor of the socket that a worker inherits.
	workerListener = 3

	startPause   = 20 * time.Millisecond
	restartPause = 500 * time.Millisecond
	// relayTimeout limits the wait for a relay to start or to exit.
	relayTimeout = 20 * time.Second
)

// A Relay names the relay of one disk, with its directory and its processes.
type Relay string

func (id Relay) dir() string { return "/run/localsnap/relays/" + string(id) }

// Socket returns the path at which the relay listens.
func (id Relay) Socket() string { return id.file(relaySocket) }

// Running reports whether the relay listens.
func (id Relay) Running() bool {
	_, running := id.find()
	return running
}

// IsWorker reports whether this process is a worker of the relay.
func (id Relay) IsWorker() bool { return os.Getenv(workerVariable) == string(id) }

func (id Relay) file(name string) string { return filepath.Join(id.dir(), name) }

// find reports whether the relay runs. group is its process group, or 0 if that is in another PID namespace.
func (id Relay) find() (group int, running bool) {
	fd, err := unix.Socket(unix.AF_UNIX, unix.SOCK_STREAM|unix.SOCK_CLOEXEC|unix.SOCK_NONBLOCK, 0)
	if err != nil {
		return 0, false
	}
	defer unix.Close(fd)

	if err := unix.Connect(fd, &unix.SockaddrUnix{Name: id.Socket()}); err != nil {
		return 0, false
	}
	supervisor, err := unix.GetsockoptUcred(fd, unix.SOL_SOCKET, unix.SO_PEERCRED)
	if err != nil {
		return 0, true
	}
	return int(supervisor.Pid), true
}

// Start runs a command line that must call Supervise, and waits until the relay listens. An error has the relay's log.
func (id Relay) Start(ctx context.Context, args []string) error {
	if err := id.launch(ctx, args); err != nil {
		output, _ := os.ReadFile(id.file(relayLog))
		return fmt.Errorf("%w: %s", err, strings.TrimSpace(string(output)))
	}
	return nil
}

func (id Relay) launch(ctx context.Context, args []string) error {
	if err := os.MkdirAll(id.dir(), 0o700); err != nil {
		return err
	}
	log, err := os.OpenFile(id.file(relayLog), os.O_CREATE|os.O_WRONLY|os.O_APPEND, 0o600)
	if err != nil {
		return err
	}
	defer log.Close()

	cmd, err := program.Background("localsnap relay", nil, args...)
	if err != nil {
		return err
	}
	cmd.Stderr = log
	if err := cmd.Start(); err != nil {
		return err
	}

	ctx, cancel := context.WithTimeout(ctx, relayTimeout)
	defer cancel()
	ctx, fail := context.WithCancelCause(ctx)
	go func() { fail(cmd.Wait()) }() // ends with the supervisor
	for !id.Running() {
		if ctx.Err() != nil {
			return context.Cause(ctx)
		}
		sleep.For(ctx, startPause)
	}
	return nil
}

// Stop kills the relay, and removes its files.
func (id Relay) Stop(ctx context.Context) error {
	group, running := id.find()
	if running && group <= 1 { // it is out of reach, and exits when its disk is gone
		return nil
	}
	if running {
		_ = unix.Kill(-group, unix.SIGKILL) // the lock shows whether it has exited
	}

	ctx, cancel := context.WithTimeout(ctx, relayTimeout)
	defer cancel()
	locked, err := flock.OpenDir(ctx, id.dir())
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}
	defer locked.Close()
	return os.RemoveAll(id.dir())
}

// Supervise opens the relay's socket, and runs workers until one exits without an error.
func (id Relay) Supervise(ctx context.Context, log *slog.Logger) error {
	brief, cancel := context.WithTimeout(ctx, time.Second) // a killed relay may still be exiting
	defer cancel()
	locked, err := flock.OpenDir(brief, id.dir())
	if err != nil {
		return err
	}
	defer locked.Close()

	socket, err := listenAt(id.Socket())
	if err != nil {
		return err
	}
	defer socket.Close()

	// The relay's death would keep the kernel from writing back the disk's dirty pages.
	if err := os.WriteFile("/proc/self/oom_score_adj", []byte("-1000"), 0); err != nil {
		log.Warn("the relay lacks CAP_SYS_RESOURCE, so it may stall or be killed when memory is scarce", "err", err)
	}

	namespace, err := fsmount.HoldNamespace()
	if err != nil {
		return err
	}
	defer namespace.Close()

	for ctx.Err() == nil {
		worker := exec.CommandContext(ctx, "/proc/self/exe") // the program's file may have been deleted
		worker.Args, worker.Env = os.Args, append(os.Environ(), workerVariable+"="+string(id))
		worker.Stderr, worker.ExtraFiles = os.Stderr, []*os.File{socket, locked, namespace}
		err := worker.Run()
		if err == nil {
			return os.RemoveAll(id.dir())
		}
		log.Warn("the relay's worker has exited", "err", err)
		sleep.For(ctx, restartPause)
	}
	return nil
}

// listenAt returns a listening Unix socket, which replaces any earlier one.
func listenAt(path string) (*os.File, error) {
	os.Remove(path)
	listener, err := net.ListenUnix("unix", &net.UnixAddr{Name: path})
	if err != nil {
		return nil, err
	}

	listener.SetUnlinkOnClose(false)
	defer listener.Close()
	return listener.File()
}

// BecomeWorker returns the socket that the supervisor has passed to this process.
func BecomeWorker() (net.Listener, error) {
	_ = os.WriteFile("/proc/self/comm", []byte(filepath.Base(os.Args[0])), 0) // ps would show "exe"

	socket := os.NewFile(workerListener, relaySocket)
	defer socket.Close()
	return net.FileListener(socket)
}

// ShowConnected makes Connected true, until undo is called or this process dies.
func (id Relay) ShowConnected() (undo func()) {
	dir, err := os.Open(id.dir())
	if err != nil { // the disk is being detached
		return func() {}
	}

	_ = unix.FcntlFlock(dir.Fd(), unix.F_OFD_SETLK, &unix.Flock_t{Type: unix.F_RDLCK}) // no process takes a write lock
	return func() { dir.Close() }
}

// Connected reports whether the relay has an open connection.
func (id Relay) Connected() bool {
	dir, err := os.Open(id.dir())
	if err != nil {
		return false
	}
	defer dir.Close()

	lock := unix.Flock_t{Type: unix.F_WRLCK}
	err = unix.FcntlFlock(dir.Fd(), unix.F_OFD_GETLK, &lock)
	return err == nil && lock.Type != unix.F_UNLCK
}
