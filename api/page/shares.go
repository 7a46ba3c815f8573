package page

import (
	"context"
	"errors"
	"net/url"
	"strings"

	"github.com/localsnap/localsnap/api/client"
)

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
		if err != nil {
			return err
		}

		form.Caution, err = v.ifNewestImage(ctx, form.File, form.Name, newestImageUnshared)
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
	Fields: []field{{Name: "Destination", Label: "Path of the new volume", Hint: "For example /copy"}, cloneExpiryField()},
	prepare: func(_ context.Context, _ *visitor, form *actionView) error {
		form.Back = "/shares"
		return nil
	},
	do: func(ctx context.Context, v *visitor, form url.Values) (string, error) {
		seconds, err := chosenPeriod(form, "ExpiresIn")
		if err != nil {
			return "", err
		}
		request := client.CloneRequest{User: v.user(), Source: form.Get("ID"), Lazy: true, Destination: form.Get("Destination"), ExpiresIn: seconds}
		_, err = v.api.Clone(ctx, request)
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
