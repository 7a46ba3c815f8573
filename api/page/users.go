package page

import (
	"context"
	"net/http"
	"net/url"

	"github.com/localsnap/localsnap/api/client"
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
		form.Gaps = effects.Gaps
		return err
	},
	do: func(ctx context.Context, v *visitor, form url.Values) (string, error) {
		return "/users", v.api.DisableUser(ctx, client.UserRequest{For: form.Get("Name")})
	},
}

var enableUserAction = action{
	Title: "Enable the user", done: "User enabled.", home: "/users",
	Says: "The user's old tokens, logins and certificates work again. First revoke any that may have been stolen. If the user is deleted, this undoes the deletion, but attaches no disk again.",
	do: func(ctx context.Context, v *visitor, form url.Values) (string, error) {
		return "/users", v.api.EnableUser(ctx, client.UserRequest{For: form.Get("Name")})
	},
}
