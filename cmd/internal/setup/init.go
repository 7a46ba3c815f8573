package setup

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"

	"github.com/localsnap/localsnap/chunkserver/wire/identity"
	"github.com/localsnap/localsnap/cmd/internal/node/enroll"
	"github.com/localsnap/localsnap/fsm"
	"github.com/localsnap/localsnap/internal/durable"
)

// CA is the certificate authority of a new cluster.
type CA struct {
	NewDir string                           // absolute directory in which to create one
	Issuer func() (*identity.Issuer, error) // of an existing one, if NewDir is empty
}

// Init creates a cluster with this machine as its first node.
func (s *Node) Init(ctx context.Context, profile fsm.Profile, ca CA, log *slog.Logger) error {
	serve, err := s.parse(profile, nil)
	if err != nil {
		return err
	}
	switch elsewhere, err := s.check(io.Discard, profile, nil); {
	case err != nil:
		return err
	case elsewhere: // creating the metadata needs the address, also with --no-start
		return fmt.Errorf("this machine cannot listen on %s: check --address", serve.Address.Host)
	}
	var issuer *identity.Issuer
	if ca.NewDir != "" {
		err = s.checkNewCA(ca.NewDir)
	} else {
		issuer, err = ca.Issuer()
	}
	if err != nil {
		return err
	}
	first, err := s.planDrives(ctx, profile.Roles, true)
	if err != nil {
		return err
	}
	e, err := identity.BeginEnrollment(s.tlsDir(), false)
	if errors.Is(err, identity.ErrEnrolled) {
		return fmt.Errorf("%w, so it belongs to a cluster: start it with systemctl enable --now %s", err, Unit)
	}
	if err == nil && ca.NewDir != "" {
		issuer, err = s.createCA(ca.NewDir)
	}
	if err != nil {
		return err
	}
	reply, err := enroll.First(issuer, e, profile)
	if err != nil {
		return err
	}
	if err := durable.MkdirAll(s.DataDir, 0o755); err != nil { // shared with services of other users
		return err
	}
	serve.Log = log
	if err := serve.Init(ctx); err != nil {
		return errors.Join(err, e.Abort())
	}
	return s.finish(ctx, e, reply, first)
}
