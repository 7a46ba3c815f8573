package actions

import (
	"context"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/api/internal/access"
	"github.com/localsnap/localsnap/api/internal/apierror"
	"github.com/localsnap/localsnap/api/internal/measure"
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
			refusal := apierror.New(client.InvalidUser, "user %s is being deleted, so your token cannot change it: the name is free once ListUsers no longer has it", user)
			refusal.DeletedUser = user
			return refusal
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

// listTenantVolumes needs no check of its own. A manager may name a pattern only if that begins with the manager's prefix,
// and then each user that matches the pattern is a tenant.
func listTenantVolumes(p *params) operation {
	tenants, label, page := p.tenants(p.required("ForUsers")), p.filled("Label"), p.page()
	return survey(func(m Metadata, s *fsm.State) (reply, error) {
		volumes, total, err := s.TenantVolumes(tenants, label, page)
		answer := &client.TenantVolumesReply{TotalCount: total, Volumes: make([]client.Relative, len(volumes))}
		health := measure.VolumeHealth(m, s)
		for i, r := range volumes {
			answer.Volumes[i] = renderRelative(m, s, p.now, r)
			addListedFields(&answer.Volumes[i].FileInfo, s, p.now, r.Volume, health(r.Volume))
		}
		return answer, err
	})
}

// tenants parses pattern, the value of the parameter ForUsers.
func (p *params) tenants(pattern string) fsm.TenantPrefix {
	prefix, err := fsm.ParseTenants(pattern)
	if err != nil {
		p.fail("parameter ForUsers: %v", err)
	}
	return prefix
}

// seesToken reports whether a caller may list and revoke a token. To a manager, all but the issued tokens of its
// tenants seem absent.
func seesToken(who access.Caller, t fsm.Token) bool {
	return who.MayAdminister() || t.IsIssued() && who.Tenants.Matches(t.User)
}
