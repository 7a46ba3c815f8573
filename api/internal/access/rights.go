package access

import (
	"time"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/api/internal/apierror"
	"github.com/localsnap/localsnap/fsm"
)

// Rights is the set of callers that may use an action. It always includes the administrators.
type Rights uint8

// Admins admits only the administrators.
const Admins Rights = 0

const (
	// Owners are users who name themselves in the parameter User, and managers who name a tenant there. The handler
	// limits them to that user's objects.
	Owners Rights = 1 << iota
	// AnyUser also admits a user who omits the parameter User, because the action concerns no owned object.
	AnyUser
	// Nodes are the machines with drives, so that root on a machine can replace its drives.
	Nodes
	// Anonymous needs no authentication, because the handler checks a secret itself.
	Anonymous
	// Readers admits the other callers even with a read-only token. The action must return no secret, and change
	// nothing but the caller's own session.
	Readers
	// Managers may use an administrators' action on one of their tenants.
	Managers
	// AnyManager admits a manager who names no tenant. The handler must hide all that belongs to other users.
	AnyManager
)

// Include reports whether r has any of the given callers.
func (r Rights) Include(callers Rights) bool { return r&callers != 0 }

// Authorize returns an error unless a resolved caller may use the named action, which admits the callers in rights.
// user is the request's parameter User, or "" if it has none. For an action of Managers, it is the user that the action changes.
func (c Caller) Authorize(action string, rights Rights, user string) error {
	if err := c.CheckEnabled(); err != nil {
		return err
	}

	switch {
	case c.ReadOnly && !rights.Include(Readers):
		return apierror.New(client.InvalidUser, "your token is read-only, so it may neither change anything nor read secrets")
	case c.MayAdminister(), rights.Include(Anonymous):
		return nil
	case c.Node != "" && rights.Include(Nodes):
		return nil
	case c.Node != "":
		return apierror.New(client.InvalidUser, "%s requires the certificate or token of a user, but this is the certificate of node %s", action, c.Node)
	case c.User == "" && c.Expires != 0:
		return apierror.Unauthenticated("the token expired at %s: ask an administrator for a new one", time.UnixMicro(int64(c.Expires)).UTC().Format(time.RFC3339))
	case c.User == "" && c.Token != "":
		return apierror.Unauthenticated("the token is unknown or revoked")
	case c.User == "":
		return apierror.Unauthenticated("authentication required: use a token (Authorization: Bearer ...), a client certificate (not through a load balancer) or the admin socket of a server (admin.sock in its data directory)")
	case c.IsManager() && rights.Include(AnyManager):
		return nil
	case c.Tenants.Matches(user) && rights.Include(Owners|AnyUser|Managers):
		return nil
	case c.IsManager() && rights.Include(Managers):
		return apierror.New(client.InvalidUser, "your token allows %s only for the users %s, and not for %.64q", action, c.Tenants.Pattern(), user)
	case !rights.Include(Owners | AnyUser):
		return apierror.New(client.InvalidUser, "%s requires an administrator, but you are authenticated as user %s", action, c.User)
	case user == "" && rights.Include(AnyUser):
		return nil
	case user == "":
		return apierror.New(client.InvalidUser, "only administrators may omit User; you are authenticated as %s", c.User)
	case user != c.User && c.IsManager():
		return apierror.New(client.InvalidUser, "your token acts for %s and the users %s, and not for %.64q", c.User, c.Tenants.Pattern(), user)
	case user != c.User:
		return apierror.New(client.InvalidUser, "you are authenticated as %s and cannot act as %.64q", c.User, user)
	}
	return nil
}

// CheckEnabled returns an error if a resolved caller is a disabled user, or has a suspended token. The caller
// may retry after the second.
func (c Caller) CheckEnabled() error {
	switch {
	case c.deleted:
		return apierror.CallerDeleted(c.disabled)
	case c.disabled != "":
		return apierror.Unauthenticated("user %s is disabled: ask an administrator", c.disabled)
	case c.former != "":
		return apierror.Unauthenticated("user %s was deleted after this certificate was issued: ask an administrator for a new one", c.former)
	case c.suspended:
		return ErrSuspended
	}
	return nil
}

// ErrSuspended is the refusal of a suspended token.
var ErrSuspended = apierror.MarkNoEffect(&client.Error{
	Code: client.Stopped, Suspended: true,
	Detail: "the token is suspended since a restore of the metadata: an administrator must run " + fsm.AcceptCommand + ", with a certificate or at a server's admin socket",
})
