package page

import (
	"context"
	"net/url"

	"github.com/localsnap/localsnap/api/client"
)

var resetAction = action{
	Title: "Reset", Danger: true, done: "Clone reset.", pinned: true, deletes: true,
	Fields: []field{
		{Name: "Newest", Label: "Use the newest image of the source's volume", Check: true},
		{Name: "To", Label: "Or use this snapshot", Hint: "For example /golden@tuesday", Optional: true},
	},
	prepare: func(_ context.Context, v *visitor, form *actionView) error {
		form.Says = "The clone is deleted, and a new clone of the same snapshot takes its path and its settings. " + v.recycling()
		return nil
	},
	do: func(ctx context.Context, v *visitor, form url.Values) (string, error) {
		t := postedTarget(form)
		_, err := v.api.ResetClone(ctx, client.ResetCloneRequest{User: v.user(), File: t.File, ID: t.ID, To: form.Get("To"), Newest: checked(form, "Newest")})
		return volumePage(t.File), err
	},
}
