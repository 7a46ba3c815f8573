package actions

import (
	"context"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/api/internal/access"
	"github.com/localsnap/localsnap/api/internal/apierror"
	"github.com/localsnap/localsnap/fsm"
)

// subject returns the user for which the request acts or, for an action that admits managers, the tenant that it concerns.
// Every action accepts User, so that parameter must not decide if the action names its tenant in another one.
func (r Request) subject() string {
	if parameter := table[r.Action.Name].tenant; parameter != "" {
		return r.params.optional(parameter)
	}
	return r.user
}

// checkTenantEnabled refuses a manager's change to a tenant that an administrator has disabled, or that is being deleted.
// Only a repeated DeleteUser may succeed.
func checkTenantEnabled(m Metadata, who access.Caller, action, user string) error {
	if !who.Tenants.Matches(user) {
		return nil
	}

	return m.Peek(func(s *fsm.State) error {
		switch deleted := s.BeingDeleted(user); {
		case deleted && action == "DeleteUser":
		case deleted:
			return apierror.New(client.InvalidUser, "user %s is being deleted, so your token cannot change it: the name is free once ListUsers no longer has it", user)
		case s.Disabled(user):
			return apierror.New(client.InvalidUser, "user %s is disabled, so your token cannot change it: ask an administrator", user)
		}
		return nil
	})
}

// checkMayGive returns an error unless the caller may create a directory that belongs to owner.
func checkMayGive(ctx context.Context, m Metadata, owner string) error {
	who := access.CallerOf(ctx)
	if !who.Oversees(owner) {
		return apierror.New(client.InvalidUser, "only an administrator or a manager of %.64q can create a directory for that user", owner)
	}
	return checkTenantEnabled(m, who, "CreateDir", owner)
}

// seesToken reports whether a caller may list and revoke a token. To a manager, all but the issued tokens of its
// tenants seem absent.
func seesToken(who access.Caller, t fsm.Token) bool {
	return who.MayAdminister() || t.IsIssued() && who.Tenants.Matches(t.User)
}
