package page

import (
	"context"
	"net/url"

	"github.com/localsnap/localsnap/api/client"
)

var expireAction = action{
	Title: "Set the expiry", done: "Expiry set.", pinned: true,
	Says:   "The clone is deleted after this time. Clients, snapshots, clones and a schedule postpone that.",
	Fields: []field{{Name: "In", Label: "Delete the clone in"}},
	prepare: func(ctx context.Context, v *visitor, form *actionView) error {
		form.field("In").offerPeriods(day, 15*minute, hour, 4*hour, 12*hour, 3*day, week, 30*day)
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
