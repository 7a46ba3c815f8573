// Package handover orders the starts and stops of the processes that serve the disks of one Kubernetes
// node. Neither Kubernetes nor systemd does that.
//
//   - In an upgrade, the new pod starts beside the old one, which proves that its image is on the
//     node. Its processes wait until their predecessors have exited.
//   - In a reboot without a drain, all containers get SIGTERM at once. The driver, the gateway and the
//     storage pod then continue until the other pods have released their disks, and flushed them.
//
// The processes share a directory, and signal each other only by locks on its files. So a process that
// is killed leaves nothing behind.
package handover

import (
	"context"
	"errors"
	"io/fs"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"time"

	"golang.org/x/sys/unix"

	"github.com/localsnap/localsnap/internal/sleep"
)

const (
	pause = 50 * time.Millisecond
	// signalSkew is how much later than another container the driver may get its SIGTERM.
	signalSkew = time.Second
	// limit bounds the delay of a stop. By default, systemd sends SIGKILL after 90 s.
	limit = 45 * time.Second

	// busyFile is locked while the driver is stopping and a disk is in use.
	busyFile = "busy"
)

// Process is one of the node's processes.
type Process struct {
	Dir  string // shared by all of them
	Name string // the same for a process and its successor
	// Socket is where the process listens, if anywhere. A predecessor of version 0.2 takes no lock.
	Socket string
	// Idle reports whether no disk is in use. Only the driver has it, and informs the others.
	Idle func() (bool, error)
	Log  *slog.Logger
}

// Run waits until no predecessor runs, and then calls serve. The context of serve ends once ctx has
// ended, and either a successor waits or no disk is in use.
func (p Process) Run(ctx context.Context, serve func(context.Context) error) error {
	if err := os.MkdirAll(p.Dir, 0o700); err != nil {
		return err
	}
	running, err := p.awaitTurn(ctx)
	if running == nil {
		return err
	}
	defer running.Close()
	serving, stop := context.WithCancel(context.WithoutCancel(ctx))
	defer stop()
	cancel := context.AfterFunc(ctx, func() {
		defer stop()
		p.linger(serving)
	})
	defer cancel()
	return serve(serving)
}

// Waits reports whether such a process waits for its predecessor.
func (p Process) Waits() bool { return p.announced(p.waitingFile()) }

func (p Process) waitingFile() string { return p.Name + ".waiting" }

// awaitTurn returns the lock of the running process, or nil if ctx ends first.
func (p Process) awaitTurn(ctx context.Context) (*os.File, error) {
	waiting, err := p.announce(p.waitingFile())
	if err != nil {
		return nil, err
	}
	defer waiting.Close()
	running, err := p.open(p.Name + ".running")
	if err != nil {
		return nil, err
	}
	for first := true; ; first = false {
		err := unix.Flock(int(running.Fd()), unix.LOCK_EX|unix.LOCK_NB)
		if err == nil && !p.socketInUse() {
			return running, nil
		}
		if err != nil && !errors.Is(err, unix.EWOULDBLOCK) {
			return nil, errors.Join(&fs.PathError{Op: "lock", Path: running.Name(), Err: err}, running.Close())
		}
		if first {
			p.Log.Info("waiting for the previous pod to stop")
		}
		if sleep.For(ctx, pause) != nil {
			return nil, running.Close()
		}
	}
}

func (p Process) socketInUse() bool {
	conn, err := net.DialTimeout("unix", p.Socket, time.Second)
	if err == nil {
		conn.Close()
	}
	return err == nil
}

// linger returns when the process may stop.
func (p Process) linger(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	began := time.Now()
	needed := func() bool { return time.Since(began) < signalSkew || p.announced(busyFile) }
	if p.Idle != nil {
		busy, err := p.announce(busyFile)
		if err != nil {
			p.Log.Warn("the gateway may stop before the disks are flushed", "err", err)
		}
		defer busy.Close()
		needed = func() bool { return !p.idle(ctx) }
	}
	for !p.Waits() && needed() {
		if sleep.For(ctx, 4*pause) != nil {
			p.Log.Warn("stopping although disks are in use: their I/O waits for the next pod")
			return
		}
	}
}

// idle calls Idle, whose flush blocks while the cluster is unreachable. It is then left to end with the process.
func (p Process) idle(ctx context.Context) bool {
	result := make(chan bool, 1)
	go func() {
		idle, err := p.Idle()
		if err != nil {
			p.Log.Warn("cannot check or flush the disks", "err", err)
		}
		result <- idle || err != nil
	}()
	select {
	case idle := <-result:
		return idle
	case <-ctx.Done():
		return false
	}
}

func (p Process) open(name string) (*os.File, error) {
	return os.OpenFile(filepath.Join(p.Dir, name), os.O_CREATE|os.O_RDWR, 0o600)
}

// announce takes a shared lock, which lasts until the file is closed.
func (p Process) announce(name string) (*os.File, error) {
	f, err := p.open(name)
	if err != nil {
		return nil, err
	}
	if err := unix.FcntlFlock(f.Fd(), unix.F_OFD_SETLK, &unix.Flock_t{Type: unix.F_RDLCK}); err != nil {
		return nil, errors.Join(&fs.PathError{Op: "lock", Path: f.Name(), Err: err}, f.Close())
	}
	return f, nil
}

// announced reports whether a process has the lock of announce.
func (p Process) announced(name string) bool {
	f, err := p.open(name)
	if err != nil {
		return false
	}
	defer f.Close()
	lock := unix.Flock_t{Type: unix.F_WRLCK}
	return unix.FcntlFlock(f.Fd(), unix.F_OFD_GETLK, &lock) == nil && lock.Type != unix.F_UNLCK
}
