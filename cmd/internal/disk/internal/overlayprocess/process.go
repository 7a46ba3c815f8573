// Package overlayprocess starts, controls and stops the process that serves a disk with local writes.
//
// That process has the only copy of those writes, so nothing restarts it. When its disk fails, it stores the cause in a
// file and exits. The kernel then fails all I/O, and frees the space of the writes.
//
// Each connection to its control socket carries a line with one request. The reply is any number of lines with the
// progress, and a line with the result. Processes of different versions exchange these lines, so they must not change.
package overlayprocess

import (
	"bufio"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"path/filepath"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/localsnap/localsnap/internal/program"
)

// Name is the name of the process in ps.
const Name = "localsnap-disk"

// The lines of the protocol.
const (
	requestUpload = "upload"
	requestStop   = "stop"
	requestWait   = "wait" // has no reply; the process hangs up when its disk has ended

	replyProgress = "progress %d %d"
	replyDone     = "done"
	replyFailed   = "failed: "
)

// The files in the directory of a process.
const (
	controlSocket = "control.sock"
	nbdSocket     = "nbd.sock"
	logFile       = "log"
	causeFile     = "cause"
	hangFile      = "hang"
)

// stopTimeout is how long a process may take to stop before it is killed.
const stopTimeout = 3 * time.Second

var errKilled = errors.New("the process " + Name + ", which had the job's writes, has been killed or has crashed")

// A Process is named by the path of a directory for its sockets and files, which should be in memory.
type Process string

func (p Process) file(name string) string { return filepath.Join(string(p), name) }

// Socket returns the path at which the process serves its disk by NBD.
func (p Process) Socket() string { return p.file(nbdSocket) }

// Start runs a command line that must call Serve, and waits until the disk is ready.
func (p Process) Start(ctx context.Context, args []string) error {
	if err := os.MkdirAll(string(p), 0o700); err != nil {
		return err
	}
	log, err := os.OpenFile(p.file(logFile), os.O_CREATE|os.O_WRONLY|os.O_APPEND, 0o600)
	if err != nil {
		return err
	}
	defer log.Close()

	cmd, err := program.Background("localsnap disk", nil, args...)
	if err != nil {
		return err
	}
	cmd.Stderr = log
	ready, err := cmd.StdoutPipe()
	if err != nil {
		return err
	}
	if err := cmd.Start(); err != nil {
		return err
	}

	spare := context.AfterFunc(ctx, func() { _ = cmd.Process.Kill() })
	err = p.readResult(ready, func(int64, int64) {})
	go cmd.Wait() // ends with the process
	if !spare() {
		return context.Cause(ctx)
	}
	if output, _ := os.ReadFile(log.Name()); errors.Is(err, errKilled) {
		return fmt.Errorf("%s has exited during its start: %s", Name, strings.TrimSpace(string(output)))
	}
	return err
}

// Upload makes the process send all its writes to the cluster. It aborts that if ctx ends, or if the caller dies.
// progress gets numbers of bytes whenever the upload has advanced.
func (p Process) Upload(ctx context.Context, progress func(sent, total int64)) error {
	conn, err := p.dial()
	if err != nil {
		return cmp.Or(p.cause(), err)
	}
	defer conn.Close()
	defer context.AfterFunc(ctx, func() { conn.Close() })()

	fmt.Fprintln(conn, requestUpload) // the result shows whether the process has died
	err = p.readResult(conn, progress)
	return cmp.Or(context.Cause(ctx), err)
}

func (p Process) readResult(from io.Reader, progress func(sent, total int64)) error {
	for lines := bufio.NewScanner(from); lines.Scan(); {
		if lines.Text() == replyDone {
			return nil
		}

		var sent, total int64
		if _, err := fmt.Sscanf(lines.Text(), replyProgress, &sent, &total); err != nil {
			return errors.New(strings.TrimPrefix(lines.Text(), replyFailed))
		}
		progress(sent, total)
	}
	return cmp.Or(p.cause(), errKilled)
}

func (p Process) dial() (*net.UnixConn, error) {
	return net.DialUnix("unix", nil, &net.UnixAddr{Name: p.file(controlSocket)})
}

// Running reports whether the process listens. In case of doubt it does, because callers remove the disk of a dead one.
func (p Process) Running() bool {
	conn, err := p.dial()
	if err == nil {
		conn.Close()
	}
	return !errors.Is(err, unix.ECONNREFUSED) && !errors.Is(err, unix.ENOENT)
}

// AwaitEnd returns when the disk has ended, or when ctx ends. The exit of the process can take longer.
func (p Process) AwaitEnd(ctx context.Context) {
	conn, err := p.dial()
	if err != nil {
		return
	}
	defer conn.Close()
	defer context.AfterFunc(ctx, func() { conn.Close() })()

	fmt.Fprintln(conn, requestWait)
	_, _ = io.Copy(io.Discard, conn) // an error means that the process has died
}

// Failure says why the process has ended. It is nil if the process runs, or was stopped while its disk worked.
func (p Process) Failure() error {
	err := p.cause()
	if err == errKilled && p.Running() {
		return nil
	}
	return p.cause() // the process may have ended since the first call
}

// RecordHang stores why the caller is about to stop a process that no longer completes its I/O. Failure then returns
// that cause, unless the process has failed before.
func (p Process) RecordHang(cause error) {
	if p.Failure() == nil {
		_ = os.WriteFile(p.file(hangFile), []byte(oneLine(cause.Error())), 0o600) // a failure costs only the message
	}
}

func (p Process) cause() error {
	if hang, _ := os.ReadFile(p.file(hangFile)); len(hang) > 0 {
		return errors.New(string(hang))
	}

	content, _ := os.ReadFile(p.file(causeFile)) // missing unless the process has got ready
	switch text, _, _ := strings.Cut(string(content), "\n"); text {
	case "":
		return nil
	case errKilled.Error():
		return errKilled
	default:
		return errors.New(text)
	}
}

// Stop ends the process, if it runs.
func (p Process) Stop() {
	conn, err := p.dial()
	if err != nil {
		return
	}
	defer conn.Close()

	_ = conn.SetDeadline(time.Now().Add(stopTimeout))
	fmt.Fprintln(conn, requestStop)
	if _, err := io.Copy(io.Discard, conn); errors.Is(err, os.ErrDeadlineExceeded) {
		killPeer(conn)
	}
}

// killPeer kills the process at the other end of conn, unless that is in another PID namespace.
func killPeer(conn *net.UnixConn) {
	raw, err := conn.SyscallConn()
	if err != nil {
		return
	}

	_ = raw.Control(func(fd uintptr) {
		peer, err := unix.GetsockoptUcred(int(fd), unix.SOL_SOCKET, unix.SO_PEERCRED)
		if err == nil && peer.Pid > 1 {
			_ = unix.Kill(int(peer.Pid), unix.SIGKILL)
		}
	})
}

// Remove deletes the files of a process that has ended.
func (p Process) Remove() error { return os.RemoveAll(string(p)) }
