package actions

import (
	"cmp"
	"context"
	"fmt"
	"strings"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/api/internal/access"
	"github.com/localsnap/localsnap/api/internal/apierror"
	"github.com/localsnap/localsnap/fsm"
)

func shareSnapshot(p *params) operation {
	c := fsm.ShareSnapshot{User: p.required("User"), With: p.optionalList("With"), All: p.flag("All")}
	c.UUID, c.Path, c.Name = namedSnapshot(p)
	if named := len(c.With) > 0; named == c.All {
		p.fail("exactly one of the parameters With and All is required")
	}

	var badName error
	for _, user := range c.With {
		badName = cmp.Or(badName, fsm.CheckNewUser(user))
	}

	return func(ctx context.Context, m Metadata) (reply, error) {
		if err := cmp.Or(checkDataRight(ctx, "share snapshots"), badName); err != nil {
			return nil, err
		}
		return just(c)(ctx, m)
	}
}

// checkDataRight refuses a token that cannot read data, because its holder could share a snapshot, and read a clone as
// another user. action completes "cannot".
// Administrators are exempt: they can give any volume to any user.
func checkDataRight(ctx context.Context, action string) error {
	who := access.CallerOf(ctx)
	if who.Token == "" || who.Data || who.MayAdminister() {
		return nil
	}
	return apierror.New(client.InvalidUser, "your token cannot %s, because it has no right to their data: ask an administrator for one from localsnap token create --data", action)
}

func unshareSnapshot(p *params) operation {
	c := fsm.UnshareSnapshot{User: p.required("User"), With: p.optionalList("With")}
	c.UUID, c.Path, c.Name = namedSnapshot(p)
	return just(c)
}

func listShares(p *params) operation {
	user, page := p.required("User"), p.page()
	return query(func(s *fsm.State) (reply, error) {
		snapshots, total, err := s.Shares(user, page)
		return renderSnapshots(s, snapshots, total), err
	})
}

// notesShare returns the auditor of a change of a share. The note has unnamed in place of an empty list of users.
func notesShare(verb, unnamed string) auditor {
	return func(p *params) describer {
		id, file, name := usedUUID(p), usedParameter(p, "File"), usedParameter(p, "Name")
		guests := cmp.Or(strings.Join(p.optionalList("With"), ", "), unnamed)
		return func(s *fsm.State) string {
			n, _ := s.ListedSnapshot(fsm.Root, id, file, name) // if there is none, the request fails
			return fmt.Sprintf("snapshot %.400s@%s %s with %.400s", cmp.Or(file, n.Path), cmp.Or(name, n.Name), verb, guests)
		}
	}
}
