package setup

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"

	"github.com/localsnap/localsnap/chunkserver/wire/identity"
	"github.com/localsnap/localsnap/cmd/internal/node/blockdev"
	"github.com/localsnap/localsnap/cmd/internal/node/drives"
	"github.com/localsnap/localsnap/cmd/internal/node/enroll"
	"github.com/localsnap/localsnap/cmd/role"
	"github.com/localsnap/localsnap/internal/quote"
)

// ErrUnreachable means that no server replied to a join, which may have taken effect.
var ErrUnreachable = errors.New("no server could be reached")

// Join adds this machine to a cluster. With newCertificate, the machine may already have one.
func (s *Node) Join(ctx context.Context, token enroll.Token, newCertificate bool) error {
	applicant, err := s.inspect(ctx, token)
	if err != nil {
		return err
	}
	if token.Profile == nil {
		return errors.New("the join token describes no machine: create a new one with localsnap node token")
	}
	roles := token.Profile.Roles
	first, err := s.planDrives(ctx, roles, false)
	if err != nil {
		return err
	}
	e, err := identity.BeginEnrollment(s.tlsDir(), newCertificate)
	if errors.Is(err, identity.ErrEnrolled) {
		return fmt.Errorf("%w: start it with systemctl enable --now %s, or get a new one with --replace", err, Unit)
	}
	if err != nil {
		return err
	}
	s.warnOfDefaultDrive(token, roles)
	limited, cancel := context.WithTimeout(ctx, s.Timeout)
	defer cancel()
	reply, err := enroll.Join(limited, token, e, applicant)
	switch {
	case enroll.Rejected(err):
		return errors.Join(err, e.Abort())
	case err != nil:
		return fmt.Errorf("%w: %w; repeat the command with the same token", ErrUnreachable, err)
	}
	if err := reply.Check(); err != nil {
		return err
	}
	if token.Profile == nil {
		if _, err := s.check(s.Err, reply.Profile, reply.Servers); err != nil {
			return err
		}
	}
	if err := s.finish(ctx, e, reply, first); err != nil {
		return err
	}
	s.noteAllowList(reply.Roles)
	return nil
}

// noteAllowList says what a node with a backup runner still needs to run the cluster's jobs.
func (s *Node) noteAllowList(roles []string) {
	if !slices.Contains(roles, string(identity.Server)) || !slices.Contains(roles, string(identity.Gateway)) {
		return
	}
	list := filepath.Join(s.ConfigDir, "repositories.conf")
	if _, err := os.Stat(list); err != nil {
		fmt.Fprintf(s.Err, "note: if the cluster has backup jobs, copy the allow-list %s from another node, so that this one can run them\n", list)
	}
}

// inspect checks this machine before the token is used, and describes it for the leader's checks.
func (s *Node) inspect(ctx context.Context, token enroll.Token) (a enroll.Applicant, err error) {
	a.Elsewhere, err = s.check(s.Err, *token.Profile, token.Servers)
	if err != nil {
		return a, err
	}
	a.Name = s.currentName()
	// If the server's directory is unusable, finish reports that.
	if owner, err := role.ServerOwner(ctx, filepath.Join(s.DataDir, "server")); err == nil {
		a.Server = &owner
	}
	return a, nil
}

// warnOfDefaultDrive warns if a machine without --drive will store replicas on its system disk, or all
// those of its predecessor in its data directory.
func (s *Node) warnOfDefaultDrive(token enroll.Token, roles []string) {
	m, err := s.DriveSetup()
	if err != nil || len(s.Drives) > 0 || !slices.Contains(roles, string(identity.Chunkserver)) {
		return
	}
	if table, err := drives.Load(m.NodeDir()); err != nil || len(table.Drives) > 0 { // it has been a node before
		return
	}
	where := filepath.Join(m.DataDir, "chunkserver")
	at, _ := blockdev.Locate(where) // only for the warning
	if at.System {
		where += ", on the system disk"
	}
	name := "NODE"
	if token.Profile != nil {
		name = token.Profile.Name
	}
	what := "this node stores its replicas"
	switch {
	case token.Replace:
		what = "all replicas of the dead node are rebuilt"
	case !at.System:
		return
	}
	fmt.Fprintln(s.Err, quote.Text(fmt.Sprintf("warning: without --drive, %s in %s; to move them to a drive, run localsnap drive replace %s DEVICE here",
		what, where, quote.Argument(name+":1"))))
}
