package page

import (
	"context"
	"errors"
	"net/url"

	"github.com/localsnap/localsnap/api/client"
)

var endDraftAction = action{
	Title: "End the draft", Danger: true, done: "Draft ended.",
	Says:   "The job loses its changes, and its further writes fail. The images stay, and the next job can begin a draft.",
	Fields: []field{{Name: "Draft", Hidden: true}},
	do:     endDraft,
}

// endDraft ends only the draft that the user has seen. Another job may have begun one since.
func endDraft(ctx context.Context, v *visitor, form url.Values) (string, error) {
	file, seen := form.Get("File"), form.Get("Draft")
	reply, err := v.api.ListFile(ctx, client.ListFileRequest{User: v.user(), File: file})
	if err != nil {
		return "", err
	}

	for _, volume := range reply.FileInfos {
		hasDraft := volume.Image != nil && volume.Image.Draft != nil
		if hasDraft && volume.Image.Draft.UUID == seen {
			return volumePage(file), v.api.DeleteReservation(ctx, client.DeleteReservationRequest{User: v.user(), UUID: seen})
		}
	}
	return "", errors.New("that draft has already ended: look at the volume's page again")
}
