package access

import (
	"crypto/sha256"
	"errors"
	"fmt"
	"strings"
	"testing"

	"github.com/localsnap/localsnap/api/internal/apierror"
	"github.com/localsnap/localsnap/api/internal/leadertest"
	"github.com/localsnap/localsnap/fsm"
)

const now = 1000

// newCluster returns metadata in which each token's secret says what it is.
func newCluster(t *testing.T) *leadertest.Metadata {
	m := leadertest.New(t)
	for secret, token := range map[string]fsm.Token{
		"admin":    {User: "boss", Admin: true},
		"auditor":  {User: "boss", Admin: true, ReadOnly: true},
		"user":     {User: "ann"},
		"expired":  {User: "boss", Admin: true, Expires: now},
		"disabled": {User: "eve", Admin: true},
	} {
		token.Hash = sha256.Sum256([]byte(secret))
		m.Must(t, fsm.CreateToken{Token: token})
	}
	m.Must(t, fsm.DisableUser{User: "eve", Disable: true})
	return m
}

func TestAuthorize(t *testing.T) {
	t.Parallel()
	m := newCluster(t)
	for name, c := range map[string]struct {
		caller          Caller
		rights          Rights
		user            string
		refusal         string // "" if the caller is admitted
		unauthenticated bool
	}{
		"an administrator as another user": {caller: Caller{Token: "admin"}, rights: Admins, user: "ann"},
		"an auditor reads":                 {caller: Caller{Token: "auditor"}, rights: Readers},
		"an auditor changes":               {caller: Caller{Token: "auditor"}, rights: Owners, user: "boss", refusal: "read-only"},

		"an owner":                        {caller: Caller{Token: "user"}, rights: Owners, user: "ann"},
		"a user as another user":          {caller: Caller{Token: "user"}, rights: AnyUser, user: "bob", refusal: "cannot act as"},
		"a user asks for all users":       {caller: Caller{Token: "user"}, rights: Owners, refusal: "may omit User"},
		"a user asks for no owned object": {caller: Caller{Token: "user"}, rights: AnyUser},
		"a user administers":              {caller: Caller{Token: "user"}, rights: Readers | Nodes, user: "ann", refusal: "requires an administrator"},

		"a node":           {caller: Caller{Node: "ann"}, rights: Nodes},
		"a node as a user": {caller: Caller{Node: "ann"}, rights: Owners, user: "ann", refusal: "certificate of node"},

		"a stranger logs in": {caller: Caller{Token: "link"}, rights: Anonymous},
		"a stranger":         {rights: AnyUser, refusal: "authentication required", unauthenticated: true},
		"an unknown token":   {caller: Caller{Token: "wrong"}, rights: AnyUser, refusal: "unknown or revoked", unauthenticated: true},
		"an expired token":   {caller: Caller{Token: "expired"}, rights: AnyUser, refusal: "expired", unauthenticated: true},

		"a disabled user's token":              {caller: Caller{Token: "disabled"}, rights: Anonymous, refusal: "is disabled", unauthenticated: true},
		"a disabled user's certificate":        {caller: Caller{User: "eve", Admin: true, Serial: "1"}, refusal: "is disabled", unauthenticated: true},
		"a server with a disabled user's name": {caller: Caller{User: "eve", Admin: true}},
	} {
		who, err := c.caller.Resolve(m, false, now)
		if err != nil {
			t.Fatal(err)
		}

		err = who.Authorize("Action", c.rights, c.user)
		if (err == nil) != (c.refusal == "") || !strings.Contains(fmt.Sprint(err), c.refusal) {
			t.Errorf("%s: got %v, want the refusal %q", name, err, c.refusal)
		}
		if got := apierror.IsUnauthenticated(err); got != c.unauthenticated {
			t.Errorf("%s: unauthenticated is %v", name, got)
		}
	}
}

type unreadableState struct{}

func (s unreadableState) Peek(fn func(*fsm.State) error) error { return s.ReadLocal(fn) }

func (unreadableState) ReadLocal(func(*fsm.State) error) error { return errors.New("unreadable") }

func TestClusterIsOpenOnlyWithoutTLSAndTokens(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		state   StateReader
		usesTLS bool
		open    bool
	}{
		"neither":             {state: leadertest.New(t), open: true},
		"TLS":                 {state: leadertest.New(t), usesTLS: true},
		"tokens":              {state: newCluster(t)},
		"an unreadable state": {state: unreadableState{}},
	} {
		who, _ := Caller{}.Resolve(c.state, c.usesTLS, now)
		if who.MayAdminister() != c.open {
			t.Errorf("with %s, an anonymous caller may administer: %v", name, who.MayAdminister())
		}
	}
}

// In an open cluster, every caller may administer, but a listing still shows only the named user's objects.
func TestOnlyAdministratorsSeeAllUsers(t *testing.T) {
	t.Parallel()
	for who, want := range map[Caller]string{{Admin: true}: fsm.Root, {Open: true}: "ann", {User: "ann"}: "ann"} {
		if got := CallerOf(WithCaller(t.Context(), who)).Sight("ann"); got != want {
			t.Errorf("%+v sees the objects of %s, want %s", who, got, want)
		}
	}
}
