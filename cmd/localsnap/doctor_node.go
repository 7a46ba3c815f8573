package main

import (
	"cmp"
	"context"
	"errors"
	"io/fs"
	"log/slog"
	"path/filepath"
	"slices"
	"strings"
	"syscall"

	"github.com/localsnap/localsnap/api"
	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/api/doctor"
	"github.com/localsnap/localsnap/chunkserver/wire/identity"
	"github.com/localsnap/localsnap/cluster/address"
	"github.com/localsnap/localsnap/cmd/internal/setup"
	"github.com/localsnap/localsnap/cmd/role"
	"github.com/localsnap/localsnap/internal/program"
)

// useMachineCertificate directs a to the cluster that this machine has joined, if the user has no credentials
// for it. Only doctor does so, because it changes nothing. The certificate of a machine with a metadata server
// has an administrator's rights, and that of any other machine suffices to learn whether there is a leader.
func (a *access) useMachineCertificate() {
	if a.noServer == nil || a.joined == nil {
		return
	}
	id, err := identity.Open(a.joined.node.TLS, newLog(a.err, slog.LevelWarn))
	if err != nil {
		return // only root can read it, and noServer says what other users can do
	}
	a.Servers, a.noServer = a.joined.servers, nil
	a.api = client.New(address.Texts(a.Servers)...)
	a.api.HTTP.Transport = api.Speak(a.joined.node.ID, id)
}

// examineNode adds to e why the node in dir, or one of its roles, has stopped.
func examineNode(ctx context.Context, e *doctor.Evidence, dir string) {
	serverDir := filepath.Join(dir, "server")
	e.Roles = slices.DeleteFunc(e.Roles, func(r doctor.Role) bool {
		stoppedServer := r.Dir == serverDir && notListening(r.Err)
		return stoppedServer && role.ServerLeft(ctx, dir)
	})

	dir = filepath.Join(dir, "node")
	faults, err := role.Faults(ctx, dir) // with a relative path, because that of a socket must be short
	dir, _ = filepath.Abs(dir)
	running := false
	for i, r := range e.Roles {
		absolute, _ := filepath.Abs(r.Dir) // an error only hides the fault
		e.Roles[i].Fault = faults[absolute]
		if r.Role == "chunkserver" {
			e.Roles[i].Fault = cmp.Or(faults[dir], faults[absolute])
		}
		running = running || r.Err == nil
	}
	if notListening(err) && !running {
		e.NodeStopped, e.NodeFault = true, lastExit(ctx)
	}
}

// lastExit returns the error with which the node's last run has ended, or "" if systemd's journal has none.
func lastExit(ctx context.Context) string {
	cmd, err := program.Command(ctx, "journalctl", "--unit="+setup.Unit, "--identifier=localsnap", "--lines=1", "--output=cat", "--no-pager", "--quiet")
	if err != nil {
		return ""
	}
	last, _ := program.Output(cmd) // empty after an error
	if fault, failed := strings.CutPrefix(last, "localsnap: "); failed {
		return fault
	}
	return ""
}

// notListening reports whether err means that no process listens at a Unix socket.
func notListening(err error) bool {
	return errors.Is(err, syscall.ECONNREFUSED) || errors.Is(err, fs.ErrNotExist)
}
