package setup

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"

	"github.com/localsnap/localsnap/cluster/identity"
	"github.com/localsnap/localsnap/cmd/internal/node/enroll"
	"github.com/localsnap/localsnap/cmd/role"
	"github.com/localsnap/localsnap/fsm"
)

// ErrUnreachable means that no server replied to a join, which may have taken effect.
var ErrUnreachable = errors.New("no server could be reached")

// Join adds this machine to a cluster. With newCertificate, the machine may already have one.
func (s *Node) Join(ctx context.Context, token enroll.Token, newCertificate bool) error {
	applicant, err := s.inspect(ctx, token)
	if err != nil {
		return err
	}
	roles := fsm.MachineRoles() // a token of an older version does not list them
	if token.Profile != nil {
		roles = token.Profile.Roles
	}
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
	return s.finish(ctx, e, reply, first)
}

// inspect checks this machine before the token is used, and describes it for the leader's checks.
func (s *Node) inspect(ctx context.Context, token enroll.Token) (a enroll.Applicant, err error) {
	if token.Profile == nil { // of an older version; check the flags with a stand-in for the machine
		_, err = s.parse(fsm.Profile{Name: "node", Roles: fsm.MachineRoles(), Addresses: []string{"localhost"}}, token.Servers)
	} else {
		a.Elsewhere, err = s.check(s.Err, *token.Profile, token.Servers)
	}
	if err != nil {
		return a, err
	}
	a.Name = s.currentName()
	// A server of an older version does not reply. If its directory is unusable, finish reports that.
	if owner, err := role.ServerOwner(ctx, filepath.Join(s.DataDir, "server")); err == nil {
		a.Server = &owner
	}
	return a, nil
}
