package page

import (
	"context"
	"net/url"

	"github.com/localsnap/localsnap/api/client"
)

// expiryChoices holds the lifetimes of a clone that the forms offer, in seconds.
var expiryChoices = []uint64{15 * minute, hour, 4 * hour, 12 * hour, day, 3 * day, week, 30 * day}

// cloneExpiryField returns the field in which a form for a new clone sets its expiry.
func cloneExpiryField() field {
	f := field{Name: "ExpiresIn", Label: "Expires after", Hint: "An expired clone is deleted. Clients, snapshots, clones and a schedule postpone that."}
	f.offerPeriods(0, expiryChoices...)
	return f
}

var expireAction = action{
	Title: "Set the expiry", done: "Expiry set.", pinned: true,
	Says:   "The clone is deleted after this time. Clients, snapshots, clones and a schedule postpone that.",
	Fields: []field{{Name: "In", Label: "Delete the clone in"}},
	prepare: func(ctx context.Context, v *visitor, form *actionView) error {
		form.field("In").offerPeriods(day, expiryChoices...)
		info, err := v.volume(ctx, form.File)
		if info.Disposable {
			form.Says = "The clone is disposable: it is deleted after this time, even if it has clients or snapshots."
		}
		return err
	},
	do: func(ctx context.Context, v *visitor, form url.Values) (string, error) {
		seconds, err := chosenPeriod(form, "In")
		if err != nil {
			return "", err
		}
		file := form.Get("File")
		return volumePage(file), v.api.SetExpiry(ctx, client.SetExpiryRequest{User: v.user(), File: file, ExpiresIn: seconds})
	},
}

var removeExpiryAction = action{
	Title: "Remove the expiry", Says: "The clone stays until you delete it.", done: "Expiry removed.", pinned: true,
	do: func(ctx context.Context, v *visitor, form url.Values) (string, error) {
		file := form.Get("File")
		return volumePage(file), v.api.RemoveExpiry(ctx, client.RemoveExpiryRequest{User: v.user(), File: file})
	},
}
