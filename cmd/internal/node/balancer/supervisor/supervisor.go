// Package supervisor is the root unit's part in the cluster's address. It checks the node's request, renders the
// configurations of HAProxy and keepalived from fixed templates, and runs both as its children. They share no file,
// socket or unit with those that the machine may already run.
//
// keepalived elects the holder and runs no script. The supervisor steers it through a file with the machine's priority
// (priority.go). HAProxy runs as a user of its own, on sockets that it inherits (haproxy.go, sockets.go).
package supervisor

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"os/user"
	"path/filepath"
	"strconv"
	"syscall"
	"time"

	"github.com/localsnap/localsnap/cmd/internal/node/balancer"
	"github.com/localsnap/localsnap/internal/sleep"
)

// account is the user and group of HAProxy.
const account = "localsnap-balancer"

// Supervisor serves the request of this machine's node.
type Supervisor struct {
	log     *slog.Logger
	dir     directory
	program os.FileInfo // this executable, as it was at the start

	request   balancer.Request // the latest valid one
	refusal   error            // of the latest one, if it was not valid
	withdrawn bool             // the node has deleted its request
	written   time.Time        // the modification time of the file
	confirmed time.Time        // when that last changed, by the monotonic clock; zero until it has

	published balancer.Status
}

// Run serves until ctx ends, the node withdraws its request, or a new version is installed and the machine does not
// hold the address. In the last case, systemd starts that version.
func Run(ctx context.Context, log *slog.Logger) error {
	credential, err := lookUpAccount()
	if err != nil {
		return err
	}
	s := &Supervisor{log: log, dir: directory{filepath.Dir(balancer.StatusFile), credential}, program: installedProgram()}

	for s.read(); !s.withdrawn && !s.upgraded(); s.read() {
		err := s.refusal
		if err == nil {
			err = s.serve(ctx)
		}
		if err != nil {
			s.publish(balancer.Status{Fault: err.Error()})
		}
		if s.withdrawn || sleep.For(ctx, balancer.Heartbeat) != nil {
			break
		}
	}
	return nil
}

// Release deletes the address that a killed supervisor or keepalived has left on the machine.
func Release() error { return release(directory{path: filepath.Dir(balancer.StatusFile)}) }

func lookUpAccount() (*syscall.Credential, error) {
	u, err := user.Lookup(account)
	if err != nil {
		return nil, fmt.Errorf("%w: create it with adduser --system --group %s", err, account)
	}

	uid, uidErr := strconv.ParseUint(u.Uid, 10, 32)
	gid, gidErr := strconv.ParseUint(u.Gid, 10, 32)
	return &syscall.Credential{Uid: uint32(uid), Gid: uint32(gid)}, errors.Join(uidErr, gidErr)
}

// read takes the node's request, if that has changed.
func (s *Supervisor) read() {
	info, err := os.Lstat(balancer.RequestFile)
	if unchanged := err == nil && info.ModTime().Equal(s.written); unchanged {
		s.withdrawn = false
		return
	}

	request, written, err := balancer.Read[balancer.Request](balancer.RequestFile)
	if s.withdrawn = errors.Is(err, fs.ErrNotExist); s.withdrawn {
		return
	}
	if err == nil {
		err = request.Check()
	}
	if err != nil {
		s.refusal = fmt.Errorf("the node's request is invalid: %w", err)
		return
	}

	if !s.written.IsZero() { // the first one may be that of a node that has stopped long ago
		s.confirmed = time.Now()
	}
	s.request, s.refusal, s.written = request, nil, written
}

// publish writes the status if it has changed, or if a heartbeat is due.
func (s *Supervisor) publish(status balancer.Status) {
	changed := status.Fault != s.published.Fault
	progressed := status.Version != s.published.Version || status.Moving != s.published.Moving
	if !changed && !progressed && time.Since(s.published.Time) < balancer.Heartbeat {
		return
	}

	switch {
	case changed && status.Fault == "":
		s.log.Info("ready to hold the cluster's address")
	case changed:
		s.log.Warn("not ready to hold the cluster's address", "reason", status.Fault)
	}

	status.Time = time.Now()
	s.published = status
	if err := balancer.Write(balancer.StatusFile, status, 0o644); err != nil {
		s.log.Error("cannot write the status, so the node reports this unit as stopped", "err", err)
	}
}

// upgraded reports whether the program has been replaced since this process started.
func (s *Supervisor) upgraded() bool {
	now := installedProgram()
	return s.program != nil && now != nil && !os.SameFile(s.program, now)
}

// installedProgram returns nil if the file is missing.
func installedProgram() os.FileInfo {
	path, err := os.Executable()
	if err != nil {
		return nil
	}
	info, _ := os.Stat(path)
	return info
}
