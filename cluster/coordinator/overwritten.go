package coordinator

import (
	"context"
	"maps"
	"slices"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/wire"
	"github.com/localsnap/localsnap/fsm"
)

// purgeOverwritten frees the blocks that a volume's writer has replaced in some chunks, and returns the volume's views.
// A primary in a full pool requests this, because its writes cannot wait for the next sweep.
//
// The purge does not change the metadata, so the next sweep still visits those chunks. Only a volume that erodes is
// purged. Any other has no such blocks, or its purge is already due, or it is the target of a move, whose future views
// are unknown.
func (m *chunkJobs) purgeOverwritten(ctx context.Context, req wire.Overwritten) (wire.VolumeViews, error) {
	var job fsm.Purge
	var copysets chunk.CopysetRange
	err := m.node.ReadLocal(func(state *fsm.State) error {
		v, err := state.VolumeByID(req.Volume)
		if err != nil || !v.Eroding || !v.Purgeable() {
			return err
		}
		copysets = state.RangeOf(v)
		job, err = state.Purge(v.ID)
		return err
	})
	if refused(err, fsm.NotExist) {
		return wire.VolumeViews{}, nil
	}
	if err != nil || len(job.Views) == 0 {
		return wire.VolumeViews{}, err
	}
	chunks := make(map[chunk.CopysetID][]uint32)
	for _, index := range req.Chunks {
		copyset := copysets.Locate(job.Volume.Root, index)
		chunks[copyset] = append(chunks[copyset], index)
	}
	ids := slices.Collect(maps.Keys(chunks))
	p, err := m.beginPurging(ctx, job, copysets)
	if err != nil {
		return wire.VolumeViews{}, err
	}
	err = parallel(ctx, len(ids), jobWidth, func(ctx context.Context, i int) error {
		return p.purgeCopyset(ctx, ids[i], chunks[ids[i]])
	})
	return wire.VolumeViews{Views: p.views, UpTo: job.UpTo}, err
}
