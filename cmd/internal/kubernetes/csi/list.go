package csi

import (
	"context"
	"fmt"
	"path"
	"slices"
	"strings"

	"github.com/container-storage-interface/spec/lib/go/csi"
	"google.golang.org/grpc/codes"

	"github.com/localsnap/localsnap/api/client"
)

// Both lists are sorted by ID, and the token of a page is the last ID before it. So an entry that is deleted between
// two pages hides no other.

// maxEntries bounds a page, because gRPC limits the size of a message.
const maxEntries = 1000

// pageLength checks max_entries and starting_token, and returns the number of entries for the page.
func pageLength(requested int32, token string) (int, error) {
	switch {
	case requested < 0:
		return 0, refuse(codes.InvalidArgument, "max_entries must not be negative")
	case token != "" && !path.IsAbs(token):
		return 0, invalidToken(token)
	case requested == 0:
		return maxEntries, nil
	}
	return min(int(requested), maxEntries), nil
}

func invalidToken(token string) error {
	return refuse(codes.Aborted, fmt.Sprintf("invalid starting_token %q: restart the listing", token))
}

func (c controller) ListVolumes(ctx context.Context, r *csi.ListVolumesRequest) (*csi.ListVolumesResponse, error) {
	d := c.driver
	length, err := pageLength(r.MaxEntries, r.StartingToken)
	if err != nil {
		return nil, err
	}
	if r.StartingToken != "" && path.Dir(r.StartingToken) != d.Dir {
		return nil, invalidToken(r.StartingToken)
	}

	found, err := d.API.ListFile(ctx, client.ListFileRequest{User: d.User, Dir: d.Dir, After: r.StartingToken, Page: client.Page{Limit: uint64(length)}})
	if client.Refused(err, client.NotExist) { // the driver creates the directory on first use
		return &csi.ListVolumesResponse{}, nil
	}
	if err != nil {
		return nil, err
	}

	reply := new(csi.ListVolumesResponse)
	for _, f := range found.FileInfos {
		if f.Type != client.Directory && !f.Deleting {
			reply.Entries = append(reply.Entries, &csi.ListVolumesResponse_Entry{Volume: &csi.Volume{VolumeId: f.File, CapacityBytes: int64(f.Usable())}})
		}
	}
	if len(found.FileInfos) == length {
		reply.NextToken = found.FileInfos[length-1].File
	}
	return reply, nil
}

func (c controller) ListSnapshots(ctx context.Context, r *csi.ListSnapshotsRequest) (*csi.ListSnapshotsResponse, error) {
	length, err := pageLength(r.MaxEntries, r.StartingToken)
	if err != nil {
		return nil, err
	}

	if r.SnapshotId != "" {
		found, err := c.snapshot(ctx, r.SnapshotId)
		if codeOf(err) == codes.NotFound {
			return &csi.ListSnapshotsResponse{}, nil
		}
		if err != nil {
			return nil, err
		}
		return &csi.ListSnapshotsResponse{Entries: []*csi.ListSnapshotsResponse_Entry{{Snapshot: render(found)}}}, nil
	}
	if r.SourceVolumeId != "" && !strings.HasPrefix(r.SourceVolumeId, "/") {
		return &csi.ListSnapshotsResponse{}, nil
	}

	rest, err := c.snapshotsAfter(ctx, r.SourceVolumeId, r.StartingToken)
	if err != nil {
		return nil, err
	}

	reply := new(csi.ListSnapshotsResponse)
	if len(rest) > length {
		rest, reply.NextToken = rest[:length], rest[length-1].SnapshotId
	}
	for _, s := range rest {
		reply.Entries = append(reply.Entries, &csi.ListSnapshotsResponse_Entry{Snapshot: s})
	}
	return reply, nil
}

// snapshotsAfter returns the snapshots of a volume, or of all, whose IDs follow last. The cluster cannot continue its
// own order at a snapshot that is gone, so each call reads the whole list.
func (c controller) snapshotsAfter(ctx context.Context, volume, last string) (rest []*csi.Snapshot, err error) {
	for s, err := range client.All(func(p client.Page) ([]client.Snapshot, error) {
		found, err := c.driver.API.GetFileSnapshotInfo(ctx, client.SnapshotInfoRequest{User: c.driver.User, File: volume, Page: p})
		return found.Snapshots, err
	}) {
		if client.Refused(err, client.NotExist) {
			return nil, nil
		}
		if err != nil {
			return nil, err
		}
		if rendered := render(s); rendered.SnapshotId > last {
			rest = append(rest, rendered)
		}
	}

	slices.SortFunc(rest, func(a, b *csi.Snapshot) int { return strings.Compare(a.SnapshotId, b.SnapshotId) })
	return rest, nil
}
