package actions

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"unicode"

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

	if heirs := p.optionalList("Heirs"); p.flag("LimitsHeirs") || len(heirs) > 0 {
		c.Heirs = &fsm.Share{Users: heirs}
	}

	return sharing("share snapshots", namingUsers(fsm.CheckNewUser, c.With, just(c)))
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
	if len(c.With) == 0 {
		return just(c)
	}

	return guarded(func(s *fsm.State) error {
		n, err := s.ListedSnapshot(c.User, c.UUID, c.Path, c.Name)
		if isOwner := c.User == n.User || c.User == fsm.Root; err != nil || !isOwner {
			return nil // the command reports the error
		}
		return checkMisnamedGuests(c.With, n.Share.Users)
	}, just(c))
}

// checkMisnamedGuests refuses an unshare that evidently means a guest, but would leave that guest's access in place: it
// names the guest in the wrong case, in a list within one element, or by a pattern. Any other stranger may be a repeated request.
func checkMisnamedGuests(named, guests []string) error {
	remaining := make(map[string]string) // the guests that stay, by their names in lower case
	for _, guest := range guests {
		if !slices.Contains(named, guest) {
			remaining[strings.ToLower(guest)] = guest
		}
	}

	isSeparator := func(r rune) bool { return r == ',' || unicode.IsSpace(r) }
	for _, name := range named {
		if slices.Contains(guests, name) {
			continue
		}
		for _, part := range append(strings.FieldsFunc(name, isSeparator), name) {
			if guest, meant := findMeant(remaining, strings.ToLower(part)); meant {
				return apierror.New(client.InvalidArgument, "%.64q is no guest, but %q is, so nothing was changed: give each user's exact name as an element of With", name, guest)
			}
		}
	}
	return nil
}

// findMeant returns a guest that has a name, or that matches it as a pattern. name and the keys of guests are in lower case.
func findMeant(guests map[string]string, name string) (guest string, found bool) {
	prefix, isPattern := strings.CutSuffix(name, "*")
	if !isPattern {
		guest, found = guests[name]
		return guest, found
	}

	for _, key := range slices.Sorted(maps.Keys(guests)) {
		if strings.HasPrefix(key, prefix) {
			return guests[key], true
		}
	}
	return "", false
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

// heirsOf returns client.Snapshot.Heirs.
func heirsOf(n fsm.Snapshot) []string {
	if !n.LimitsHeirs() {
		return nil
	}
	return n.InheritedShare().Users
}
