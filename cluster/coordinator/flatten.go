package coordinator

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/wire"
	"github.com/localsnap/localsnap/fsm"
)

// flatten gives a clone the blocks that its views read from its ancestors.
func (m *chunkJobs) flatten(ctx context.Context, id chunk.VolumeID) error {
	var volume fsm.Volume
	var views []*chunk.View
	var record chunk.Liveness
	err := m.node.ReadLocal(func(state *fsm.State) (err error) {
		if volume, err = state.VolumeByID(id); err == nil {
			volume.Range, record = state.RangeOf(volume), state.FlattenedLiveness(volume)
			views, err = state.FlattenViews(id)
		}
		return err
	})
	if err != nil {
		return err
	}
	indices, err := m.chunkservers.chunks(ctx, volume.Range, ancestors(views))
	if err != nil {
		return err
	}
	work := m.flattened.begin(len(indices), func(percent int) error {
		_, err := m.node.Apply(ctx, fsm.FlattenProgress{Volume: id, Percent: percent})
		return err
	})
	defer work.end()
	requests := m.flattenings(volume, views, indices)
	err = parallel(ctx, len(requests), jobWidth, func(ctx context.Context, i int) error {
		return m.flattenSome(ctx, requests[i], views, work)
	})
	if errors.Is(err, chunk.ErrInvalid) && needsCheck(views) {
		// Each retry would be refused too, and a volume can be neither saved nor deleted during its flatten.
		_, cancelErr := m.node.Apply(ctx, fsm.CancelFlatten{Volume: id, Time: uint64(time.Now().UnixMicro())})
		return errors.Join(err, cancelErr)
	}
	if err != nil {
		return err
	}
	if err := m.chunkservers.storeLivenessInAny(ctx, volume.Range, record); err != nil {
		return err
	}
	_, err = m.node.Apply(ctx, fsm.FlattenDone{Volume: id})
	if err == nil {
		m.log.Info("flattened", "volume", volume.Path, "chunks", len(indices))
	}
	return err
}

// maxFlattened bounds the chunks of one request.
const maxFlattened = 64

// flattenings returns the requests to flatten chunks of a volume, whose Range must not be zero.
func (m *chunkJobs) flattenings(volume fsm.Volume, views []*chunk.View, indices []uint32) (requests []wire.Flatten) {
	keys := viewKeys(views)
	chunks := make(map[chunk.CopysetID][]uint32)
	for _, index := range indices {
		copyset := volume.Range.Locate(volume.Root, index)
		chunks[copyset] = append(chunks[copyset], index)
	}
	for copyset, indices := range chunks {
		for some := range slices.Chunk(indices, maxFlattened) {
			requests = append(requests, wire.Flatten{Copyset: copyset, Volume: volume.ID, Chunks: some, Views: keys})
		}
	}
	return requests
}

// viewKeys encodes views for a request.
func viewKeys(views []*chunk.View) [][]byte {
	keys := make([][]byte, len(views))
	for i, v := range views {
		keys[i] = []byte(v.Key())
	}
	return keys
}

// needsCheck reports whether a flatten could change the content of one of the views. Only a primary can tell, because
// that depends on the layers of each chunk.
func needsCheck(views []*chunk.View) bool {
	return slices.ContainsFunc(views, (*chunk.View).MissesFlatten)
}

// flattenSome flattens chunks of one copyset.
func (m *chunkJobs) flattenSome(ctx context.Context, req wire.Flatten, views []*chunk.View, work *progress) error {
	kind := wire.KindFlatten
	if needsCheck(views) {
		kind = wire.KindCheckedFlatten
	}

	for len(req.Chunks) > 0 {
		var done wire.Flattened
		err := m.chunkservers.retryOnPrimary(ctx, req.Copyset, chunk.OpFlatten, func(ctx context.Context, primary *wire.Conn, epoch chunk.Epoch) error {
			req.Epoch = epoch
			return wire.Ask(ctx, primary, kind, req, &done)
		})
		if err != nil {
			return err
		}
		req.Chunks = req.Chunks[done.Chunks:]
		if err := work.step(done.Chunks); err != nil {
			return err
		}
	}
	return nil
}

// ancestors lists the volumes that views read through to.
func ancestors(views []*chunk.View) []chunk.VolumeID {
	var ids []chunk.VolumeID
	for _, view := range views {
		for v := view.Parent(); v != nil; v = v.Parent() {
			ids = append(ids, v.Volume())
		}
	}
	slices.Sort(ids)
	return slices.Compact(ids)
}
