package coordinator

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/wire"
	"github.com/localsnap/localsnap/fsm"
)

// purge frees the blocks of a volume that no view references, with one request per copyset that may have some.
func (m *chunkJobs) purge(ctx context.Context, id chunk.VolumeID) error {
	var job fsm.Purge
	var copysets chunk.CopysetRange
	err := m.node.ReadLocal(func(state *fsm.State) (err error) {
		job, err = state.Purge(id)
		copysets = state.RangeOf(job.Volume)
		return err
	})
	if err != nil {
		return err
	}
	if keepsAllBlocks := !job.Volume.Purgeable() && !job.Volume.Unverified; keepsAllBlocks {
		_, err = m.node.Apply(ctx, job.Done())
		return err
	}
	if err := m.chunkservers.reachable(copysets); err != nil {
		return err
	}
	p, err := m.beginPurging(ctx, job, copysets)
	if err != nil {
		return err
	}

	remaining := p.copysetsToVisit(ctx)
	work := m.purged.begin(len(remaining), func(percent int) error {
		if len(job.Snapshots) == 0 {
			return nil
		}
		_, err := m.node.Apply(ctx, fsm.PurgeProgress{Snapshots: job.Snapshots, Percent: percent})
		return err
	})
	defer work.end()
	err = parallel(ctx, len(remaining), jobWidth, func(ctx context.Context, i int) error {
		if err := p.purgeCopyset(ctx, remaining[i], nil); err != nil {
			return err
		}
		return work.advance(1)
	})
	if err != nil {
		return err
	}
	_, err = m.node.Apply(ctx, job.Done())
	m.rangeFences.notePurge(job)
	if err == nil {
		m.log.Info("purged", "volume", id, "chunks", p.chunks.Load(), "snapshots", len(job.Snapshots))
	}
	return err
}

// purging is a purge job in progress.
type purging struct {
	*chunkJobs
	job      fsm.Purge
	copysets chunk.CopysetRange
	views    [][]byte
	chunks   atomic.Int64 // purged so far
}

// beginPurging returns a job that another server has confirmed. Only a purging frees blocks, and only this function creates one.
func (m *chunkJobs) beginPurging(ctx context.Context, job fsm.Purge, copysets chunk.CopysetRange) (*purging, error) {
	if err := m.checkAccepted(); err != nil {
		return nil, refusal(err)
	}
	if !job.Volume.Purgeable() {
		return nil, fmt.Errorf("%w: the views of volume %d are not confirmed since a restore of the metadata", wire.ErrUnavailable, job.Volume.ID)
	}

	order := job.Order(copysets)
	if err := m.node.ConfirmPurge(ctx, order); err != nil {
		return nil, err
	}

	return &purging{chunkJobs: m, job: job, copysets: copysets, views: order.Views}, nil
}

// purgeCopyset purges some chunks of a copyset. If chunks is empty, the primary selects them.
func (p *purging) purgeCopyset(ctx context.Context, copyset chunk.CopysetID, chunks []uint32) error {
	if err := p.storeTombstones(ctx, copyset); err != nil {
		return err
	}
	req := wire.Purge{Copyset: copyset, Volume: p.job.Volume.ID, Views: p.views, UpTo: p.job.UpTo, Ranges: p.job.Ranges, Chunks: chunks}
	for {
		var done wire.Purged
		err := p.chunkservers.retryOnPrimary(ctx, copyset, chunk.OpPurge, func(ctx context.Context, primary *wire.Conn, epoch chunk.Epoch) error {
			if err := p.purgeRequests.Acquire(ctx, 1); err != nil {
				return errors.Join(wire.ErrUnavailable, err)
			}
			defer p.purgeRequests.Release(1)

			// In the same epoch, because a copyset that continues from a current member can lose a record.
			if err := storeLiveness(ctx, primary, copyset, epoch, p.job.Liveness); err != nil {
				return err
			}
			req.Epoch, done = epoch, wire.Purged{}
			return wire.Ask(ctx, primary, wire.KindPurge, req, &done)
		})
		p.count(done.Chunks)
		req.From = done.Next
		if err != nil || done.Next == 0 {
			return err
		}
	}
}

func (p *purging) count(chunks int) {
	p.chunks.Add(int64(chunks))
	p.purged.done.Add(int64(chunks))
}
