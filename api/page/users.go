package page

import (
	"context"
	"net/http"
	"net/url"
	"slices"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/internal/quote"
)

var userColumns = columns[client.UserSummary]{
	text: func(u client.UserSummary) []string { return []string{u.Name} },
	orders: map[string]func(a, b client.UserSummary) int{
		"name":    byName(func(u client.UserSummary) string { return u.Name }),
		"volumes": by(func(u client.UserSummary) int { return u.Volumes }),
		"tokens":  by(func(u client.UserSummary) int { return u.Tokens }),
	},
}

// users lists the users.
func (p *page) users(w http.ResponseWriter, r *http.Request, v *visitor) {
	l := newListing(r)
	reply, err := v.api.ListUsers(r.Context(), client.ListUsersRequest{})
	if err == nil {
		reply.Users, err = userColumns.arrange(l, each(reply.Users))
	}
	p.showList(w, r, v, "Users", l, reply.Users, err)
}

// disabling describes the effects of disabling a user.
type disabling struct {
	Disks     []client.UserDisk
	MoreDisks int // further ones that are not listed
	Gaps      []string
}

var disableUserAction = action{
	Title: "Disable the user", Danger: true, done: "User disabled.", home: "/users",
	Says: "The cluster refuses the user's tokens, logins and certificates, and ends their connections. It deletes nothing, and pauses the expiry of the user's clones.",
	prepare: func(ctx context.Context, v *visitor, form *actionView) error {
		effects, err := v.api.CheckDisableUser(ctx, client.UserRequest{For: form.Name})
		form.MoreDisks, form.Disks = cut(effects.Disks)
		if err != nil {
			return err
		}

		listed, err := v.api.ListTokens(ctx, client.ListTokensRequest{})
		form.Gaps = append(effects.Gaps, issuedTokenGaps(form.Name, listed.Tokens)...)
		return err
	},
	do: func(ctx context.Context, v *visitor, form url.Values) (string, error) {
		return "/users", v.api.DisableUser(ctx, client.UserRequest{For: form.Get("Name")})
	},
}

// issuedTokenGaps tells whether the tokens that a user has issued as a manager stay valid after it is disabled.
func issuedTokenGaps(user string, tokens []client.Token) []string {
	own := make(map[string]bool)
	for _, t := range tokens {
		own[t.Hash] = t.User == user
	}

	if !slices.ContainsFunc(tokens, func(t client.Token) bool { return own[t.Issuer] }) {
		return nil
	}
	return []string{"the tokens that this user has issued remain valid: after a theft, run localsnap user disable " + quote.Argument(user) + " --with-issued instead"}
}

var enableUserAction = action{
	Title: "Enable the user", done: "User enabled.", home: "/users",
	Says: "The user's old tokens, logins and certificates work again. First revoke any that may have been stolen. If the user is deleted, this undoes the deletion, but attaches no disk again.",
	do: func(ctx context.Context, v *visitor, form url.Values) (string, error) {
		return "/users", v.api.EnableUser(ctx, client.UserRequest{For: form.Get("Name")})
	},
}
