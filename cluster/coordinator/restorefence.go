package coordinator

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/wire"
	"github.com/localsnap/localsnap/fsm"
)

// After a restore of the metadata, each idle volume has a placeholder for the writers that the metadata does not know.
// A placeholder may end only when all copysets of its volume reject those writers. One fence for each volume in each
// copyset would take hours in a large cluster. So the leader covers a run of volumes with one range fence.
//
// A request that waits for a volume does not wait for this duty: see gateways.hurry.

const (
	// placeholdersPerPage bounds the memory of a pass, and the work that a failure makes it repeat.
	placeholdersPerPage = 4096
	// restoreWidth is the number of copysets that a pass fences at once, and of placeholders that it ends at once.
	restoreWidth = 64
)

// errProvisional means that a copyset has current members. Its rules for those know only the fences of single volumes.
var errProvisional = errors.New("the copyset has current members")

// fenceRestored fences each volume that has a placeholder, and ends that placeholder. Copysets that fail delay only their
// own volumes.
func (gs *gateways) fenceRestored(ctx context.Context) error {
	if gs.unfenced() == 0 {
		return nil
	}

	var failure error
	failed := make(map[chunk.CopysetRange]bool)
	for from := chunk.VolumeID(1); from != 0 && ctx.Err() == nil; {
		page, err := gs.readPlaceholders(from)
		if err != nil {
			return err
		}

		for _, run := range page.runs {
			if failed[run.Copysets] {
				continue
			}
			err := gs.endRun(ctx, run)
			failed[run.Copysets] = err != nil
			failure = cmp.Or(failure, err)
		}
		from = page.next
	}
	return cmp.Or(failure, ctx.Err())
}

// A placeholderPage is the part of a pass that one view of the state describes.
type placeholderPage struct {
	runs []fsm.UnfencedRun
	next chunk.VolumeID
}

func (gs *gateways) readPlaceholders(from chunk.VolumeID) (page placeholderPage, err error) {
	err = gs.node.ReadLocal(func(state *fsm.State) error {
		page.runs, page.next = state.UnfencedRuns(from, placeholdersPerPage)
		return nil
	})
	return page, err
}

// endRun fences a run of volumes in all their copysets, and then ends their placeholders.
func (gs *gateways) endRun(ctx context.Context, run fsm.UnfencedRun) error {
	if err := gs.chunkservers.reachable(run.Copysets); err != nil {
		return err
	}

	err := parallel(ctx, run.Copysets.Count, restoreWidth, func(ctx context.Context, i int) error {
		return gs.fenceTogether(ctx, run.Copysets.First+chunk.CopysetID(i), run.Placeholders)
	})
	if err != nil {
		return fmt.Errorf("fence the writers from before the restore: %w", err)
	}

	defer gs.wakeClaims()
	return parallel(ctx, len(run.Placeholders), restoreWidth, func(ctx context.Context, i int) error {
		ctx, cancel := context.WithTimeout(ctx, callTimeout)
		defer cancel()
		_, err := gs.node.Apply(ctx, fsm.Detach{Attachment: run.Placeholders[i].ID, Clock: gs.chunkservers.clock()})
		return err
	})
}

// fenceTogether fences the volumes of a run in one copyset, with a range fence if the copyset accepts one.
func (gs *gateways) fenceTogether(ctx context.Context, copyset chunk.CopysetID, run []fsm.Attachment) error {
	for ; len(run) > 1; run = run[1:] {
		err := gs.fenceRange(ctx, copyset, run)
		if errors.Is(err, errProvisional) {
			break
		}
		if !errors.Is(err, chunk.ErrFenced) {
			return err
		}

		// Another range fence begins at the same volume, and this one may not replace it.
		if err := gs.fenceEach(ctx, copyset, run[:1]); err != nil {
			return err
		}
	}
	return gs.fenceEach(ctx, copyset, run)
}

// fenceRange submits one range fence for the volumes of a run.
func (gs *gateways) fenceRange(ctx context.Context, copyset chunk.CopysetID, run []fsm.Attachment) error {
	// The floor lies below the placeholders. The copyset would otherwise reject a later fence of one of these volumes
	// as needless, even if it has not committed the range fence.
	oldest := slices.MinFunc(run, func(a, b fsm.Attachment) int { return cmp.Compare(a.ID, b.ID) })
	volumes := chunk.VolumeRange{First: run[0].Volume, Last: run[len(run)-1].Volume}
	op := volumes.Fence(oldest.ID - 1)

	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	return gs.chunkservers.retryOnPrimary(ctx, copyset, op.Kind, func(ctx context.Context, primary *wire.Conn, epoch chunk.Epoch) error {
		if gs.chunkservers.mayBeProvisional(copyset, epoch) {
			return errProvisional
		}
		return submitTo(ctx, primary, wire.Submit{Copyset: copyset, Epoch: epoch, Op: op})
	})
}

// fenceEach fences the volumes of some placeholders in one copyset, one by one.
func (gs *gateways) fenceEach(ctx context.Context, copyset chunk.CopysetID, placeholders []fsm.Attachment) error {
	return parallel(ctx, len(placeholders), jobWidth, func(ctx context.Context, i int) error {
		ctx, cancel := context.WithTimeout(ctx, callTimeout)
		defer cancel()
		a := placeholders[i]
		op := chunk.Op{Kind: chunk.OpFence, Ref: chunk.Ref{Volume: a.Volume}, Token: chunk.Token{Attachment: a.ID, Seq: chunk.MaxSeq}}
		return gs.chunkservers.fence(ctx, copyset, op)
	})
}
