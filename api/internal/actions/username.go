package actions

import (
	"context"

	"github.com/localsnap/localsnap/api/internal/access"
	"github.com/localsnap/localsnap/fsm"
)

// namingUsers is naming for users and guests. check returns the refusal of a name for a new user. A user that exists
// keeps its name. So does the caller, because the state has no record of certificates.
func namingUsers(check func(string) error, users []string, do operation) operation {
	for _, user := range users {
		refusal, next := check(user), do
		if refusal == nil {
			continue
		}

		do = func(ctx context.Context, m Metadata) (reply, error) {
			return guarded(func(s *fsm.State) error {
				if user == access.CallerOf(ctx).User || s.HasUser(user) {
					return nil
				}
				return refusal
			}, next)(ctx, m)
		}
	}
	return do
}

// namingUser is namingUsers for a request that introduces a user, such as CreateToken.
func namingUser(user string, do operation) operation {
	return namingUsers(fsm.CheckNewUser, []string{user}, do)
}

// namingOwner is namingUsers for a request that names an owner, such as CreateFile or DisableUser. It refuses only a
// pattern, because Curve's clients and certificates can have any other name.
func namingOwner(user string, do operation) operation {
	return namingUsers(fsm.CheckNoPattern, []string{user}, do)
}
