package page

import (
	"context"
	"errors"
	"net/http"
	"net/url"
	"strings"

	"github.com/localsnap/localsnap/api/client"
)

var shareColumns = columns[client.Snapshot]{
	text: func(s client.Snapshot) []string {
		return append([]string{s.File + "@" + s.Name, s.User}, s.SharedWith...)
	},
	orders: map[string]func(a, b client.Snapshot) int{
		"":        byName(func(s client.Snapshot) string { return s.File }),
		"name":    byName(func(s client.Snapshot) string { return s.File + "@" + s.Name }),
		"owner":   byName(func(s client.Snapshot) string { return s.User }),
		"created": by(func(s client.Snapshot) uint64 { return s.Time }),
	},
}

// sharesView is the data of the list of shared snapshots.
type sharesView struct {
	List *listing
	Rows []client.Snapshot
	user string
}

// Owns reports whether the visitor may change the share of a snapshot, and see its volume.
func (view sharesView) Owns(s client.Snapshot) bool {
	return view.user == "root" || view.user == s.User
}

// shares lists the snapshots that are shared by or with the visitor.
func (p *page) shares(w http.ResponseWriter, r *http.Request, v *visitor) {
	list := newListing(r)
	rows, err := shareColumns.arrange(list, client.All(func(page client.Page) ([]client.Snapshot, error) {
		reply, err := v.api.ListShares(r.Context(), client.ListSharesRequest{User: v.user(), Page: page})
		return reply.Snapshots, unlessOlder(err)
	}))
	if err != nil {
		p.fail(w, r, v, err)
		return
	}
	p.show(w, r, http.StatusOK, "shares", view{Title: "Shared snapshots", At: "/volumes", Visitor: v, Body: sharesView{list, rows, v.user()}})
}

var shareAction = action{
	Title: "Share", done: "Snapshot shared.", pinned: true,
	Says: "The users can list and clone this snapshot, and nothing else of its volume. Their clones keep its space in use, and block a move or deletion of the volume.",
	Fields: []field{
		{Name: "With", Label: "Users to add", Hint: "Separated by commas, for example ci, web", Optional: true},
		{Name: "All", Label: "Share with all users instead", Check: true},
	},
	do: func(ctx context.Context, v *visitor, form url.Values) (string, error) {
		request := client.ShareSnapshotRequest{User: v.user(), UUID: form.Get("ID"), With: typedUsers(form), All: checked(form, "All")}
		if named := len(request.With) > 0; named == request.All {
			return "", errors.New("either name some users, or select all users")
		}
		return volumePage(form.Get("File")), v.api.ShareSnapshot(ctx, request)
	},
}

var unshareAction = action{
	Title: "Unshare", done: "Share ended.", pinned: true,
	Says:   "The users can no longer clone this snapshot. Their existing clones keep its data.",
	Fields: []field{{Name: "With", Label: "End the share for"}},
	prepare: func(ctx context.Context, v *visitor, form *actionView) error {
		found, err := v.api.GetFileSnapshotInfo(ctx, client.SnapshotInfoRequest{User: v.user(), File: form.File, Name: form.Name})
		choices := []option{{"", "all users"}}
		for _, s := range found.Snapshots {
			for _, user := range sortedNames(s.SharedWith) {
				choices = append(choices, option{user, "only " + user})
			}
		}
		form.field("With").Options = choices
		return err
	},
	do: func(ctx context.Context, v *visitor, form url.Values) (string, error) {
		request := client.UnshareSnapshotRequest{User: v.user(), UUID: form.Get("ID")}
		if user := form.Get("With"); user != "" {
			request.With = []string{user}
		}
		return volumePage(form.Get("File")), v.api.UnshareSnapshot(ctx, request)
	},
}

// cloneSharedAction is the form of a guest, which cannot see the snapshot's volume.
var cloneSharedAction = action{
	Title: "Clone", done: "Clone created.", pinned: true,
	Says:   "The clone belongs to you, and counts toward your quota. It stays if the share ends.",
	Fields: []field{{Name: "Destination", Label: "Path of the new volume", Hint: "For example /copy"}},
	prepare: func(_ context.Context, _ *visitor, form *actionView) error {
		form.Back = "/shares"
		return nil
	},
	do: func(ctx context.Context, v *visitor, form url.Values) (string, error) {
		request := client.CloneRequest{User: v.user(), Source: form.Get("ID"), Lazy: true, Destination: form.Get("Destination")}
		_, err := v.api.Clone(ctx, request)
		return volumePage(request.Destination), err
	},
}

// typedUsers returns the names in the field With.
func typedUsers(form url.Values) (users []string) {
	for user := range strings.SplitSeq(form.Get("With"), ",") {
		if user = strings.TrimSpace(user); user != "" {
			users = append(users, user)
		}
	}
	return users
}
