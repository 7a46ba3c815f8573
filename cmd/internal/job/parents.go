package job

import (
	"context"
	"fmt"
	"path"
	"slices"

	"github.com/localsnap/localsnap/api/client"
)

// beginDraft requests a draft. If that should create the volume, it also creates the missing directories, because the
// path of a cache often has the name of a branch.
func (h *Holder) beginDraft(ctx context.Context, request client.BeginDraftRequest) (client.Reservation, error) {
	draft, refusal := call(ctx, h, h.Machine.API.BeginDraft, request)
	createsVolume := request.Bytes != 0 && request.Name == ""
	lacksParent := client.Refused(refusal, client.NotExist)
	mayBeBlocked := client.Refused(refusal, client.InvalidArgument)
	if !createsVolume || !lacksParent && !mayBeBlocked {
		return draft, refusal
	}

	ancestor, missing := h.findAncestor(ctx)
	switch {
	case ancestor.User != h.Machine.User:
		return draft, refusal
	case ancestor.Type != client.Directory:
		return draft, fmt.Errorf("%s cannot be created, because %s is a volume: delete that one, or choose another path", h.spec.Volume, ancestor.File)
	case !lacksParent:
		return draft, refusal
	}

	// If none is missing, another job may just have created them.
	for _, dir := range slices.Backward(missing) {
		if err := tell(ctx, h, h.Machine.API.CreateDir, client.CreateDirRequest{User: h.Machine.User, File: dir}); err != nil {
			return draft, err
		}
	}
	return call(ctx, h, h.Machine.API.BeginDraft, request)
}

// findAncestor returns the nearest existing entry above the job's volume, and the missing directories from the deepest
// on. The entry is zero if the user cannot see it, or if it is the top directory.
func (h *Holder) findAncestor(ctx context.Context) (ancestor client.FileInfo, missing []string) {
	for dir := path.Dir(h.spec.Volume); len(dir) > 1 && ctx.Err() == nil; dir = path.Dir(dir) {
		reply, err := call(ctx, h, h.Machine.API.ListFile, client.ListFileRequest{User: h.Machine.User, File: dir})
		if len(reply.FileInfos) == 1 {
			return reply.FileInfos[0], missing
		}
		if !client.Refused(err, client.NotExist) {
			break
		}
		missing = append(missing, dir)
	}
	return client.FileInfo{}, nil
}
