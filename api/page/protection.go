package page

import (
	"context"
	"net/url"

	"github.com/localsnap/localsnap/api/client"
)

var protectAction = action{
	Title: "Protect", done: "Volume protected.", pinned: true,
	Says: "The volume loses any expiry, and can be neither deleted nor rolled back. Only administrators can rename it, change its schedule or delete its scheduled snapshots.",
	prepare: func(ctx context.Context, v *visitor, form *actionView) error {
		info, err := v.volume(ctx, form.File)
		if info.Schedule == nil {
			form.Says += " It has no schedule, so its owner can still overwrite all its data."
			form.Link = option{link("/do/schedule", "File", form.File), "Set a schedule"}
		}
		return err
	},
	do: func(ctx context.Context, v *visitor, form url.Values) (string, error) {
		file := form.Get("File")
		return volumePage(file), v.api.ProtectFile(ctx, client.ProtectFileRequest{File: file})
	},
}

var unprotectAction = action{
	Title: "End the protection", Says: "The owner can delete the volume and all its snapshots again.", Danger: true, done: "Protection ended.", pinned: true,
	do: func(ctx context.Context, v *visitor, form url.Values) (string, error) {
		file := form.Get("File")
		return volumePage(file), v.api.UnprotectFile(ctx, client.ProtectFileRequest{File: file})
	},
}
