package coordinator

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/wire"
	"github.com/localsnap/localsnap/fsm"
	"github.com/localsnap/localsnap/internal/sleep"
)

// copysetTimeout is how long a purge or flatten waits for a copyset. The job then fails and is retried
// in its turn, so that it does not keep a worker from the jobs of other pools.
const copysetTimeout = 30 * time.Second

// submit commits an operation in a copyset, and retries like retryOnPrimary.
func (cs *chunkservers) submit(ctx context.Context, copyset chunk.CopysetID, op chunk.Op) error {
	return cs.retryOnPrimary(ctx, copyset, op.Kind, func(ctx context.Context, primary *wire.Conn, epoch chunk.Epoch) error {
		if op.Kind == chunk.OpFence {
			if err := cs.recordFence(ctx, copyset, epoch, chunk.Fence{Volume: op.Ref.Volume, Token: op.Token}); err != nil {
				return errors.Join(wire.ErrUnavailable, err)
			}
		}
		return submitTo(ctx, primary, wire.Submit{Copyset: copyset, Epoch: epoch, Op: op})
	})
}

func submitTo(ctx context.Context, primary *wire.Conn, request wire.Submit) error {
	_, err := primary.Call(ctx, wire.KindSubmit, request.AppendHead(nil), request.Op.Data)
	return err
}

// fence commits the fence of one volume in a copyset.
func (cs *chunkservers) fence(ctx context.Context, copyset chunk.CopysetID, op chunk.Op) error {
	err := cs.submit(ctx, copyset, op)
	if errors.Is(err, chunk.ErrFenced) { // by a later attachment from another leader
		return nil
	}
	return err
}

// mayBeProvisional reports whether a copyset has current members, or has left an epoch in which it may have had some.
func (cs *chunkservers) mayBeProvisional(copyset chunk.CopysetID, epoch chunk.Epoch) bool {
	cs.mu.Lock()
	defer cs.mu.Unlock()
	config := cs.fleet.Copysets()[copyset]
	return config.Epoch != epoch || config.HasCurrent()
}

// recordFence records a fence in the metadata, if the copyset has current members that would miss it.
// It fails if epoch has ended.
func (cs *chunkservers) recordFence(ctx context.Context, copyset chunk.CopysetID, epoch chunk.Epoch, fence chunk.Fence) error {
	if !cs.mayBeProvisional(copyset, epoch) {
		return nil
	}
	command, recorded := fsm.RecordFence{Copyset: copyset, Epoch: epoch, Fence: fence}, false
	err := cs.node.ReadLocal(func(state *fsm.State) error {
		recorded = state.FenceRecorded(command)
		return nil
	})
	if err != nil || recorded {
		return err
	}
	_, err = cs.node.Apply(ctx, command)
	return err
}

// retryOnPrimary runs call on a copyset's primary, and retries temporary errors until ctx is
// canceled. Except for a fence, it gives up after copysetTimeout.
func (cs *chunkservers) retryOnPrimary(ctx context.Context, copyset chunk.CopysetID, kind chunk.OpKind, call func(context.Context, *wire.Conn, chunk.Epoch) error) error {
	for began := time.Now(); ; {
		err := cs.callPrimary(ctx, copyset, call)
		if !retryable(err) || kind != chunk.OpFence && time.Since(began) > copysetTimeout {
			return err
		}
		if sleep.For(ctx, 50*time.Millisecond) != nil {
			return fmt.Errorf("%v in copyset %d: %w", kind, copyset, errors.Join(ctx.Err(), err))
		}
	}
}

// retryable reports whether an error from a copyset is temporary.
func retryable(err error) bool {
	return errors.Is(err, chunk.ErrStaleEpoch) || errors.Is(err, chunk.ErrNotReady) ||
		errors.Is(err, chunk.ErrStopped) || errors.Is(err, wire.ErrUnavailable)
}

func (cs *chunkservers) callPrimary(ctx context.Context, copyset chunk.CopysetID, call func(context.Context, *wire.Conn, chunk.Epoch) error) error {
	cs.mu.Lock()
	copysets := cs.fleet.Copysets()
	if int(copyset) >= len(copysets) {
		cs.mu.Unlock()
		return fmt.Errorf("%w: copyset %d is not known yet", wire.ErrUnavailable, copyset)
	}
	config := copysets[copyset]
	primary := cs.chunkserver(config.Primary)
	cs.mu.Unlock()
	if primary == nil {
		return fmt.Errorf("%w: chunkserver %d, primary of copyset %d, is disconnected", wire.ErrUnavailable, config.Primary, copyset)
	}

	ctx, end := cs.untilFailover(ctx, config)
	defer end()
	return call(ctx, primary.conn, config.Epoch)
}

// reachable returns an error unless every copyset of a range has a connected in-sync member. Jobs
// check it before they start, so that a broken pool does not occupy the workers of the others.
func (cs *chunkservers) reachable(r chunk.CopysetRange) error {
	cs.mu.Lock()
	defer cs.mu.Unlock()
	return cs.reachableLocked(r)
}

func (cs *chunkservers) reachableLocked(r chunk.CopysetRange) error {
	copysets := r.Of(cs.fleet.Copysets())
	if len(copysets) < r.Count {
		return fmt.Errorf("%w: copysets %v are not known yet", wire.ErrUnavailable, r)
	}
	for _, c := range copysets {
		if !slices.ContainsFunc(c.Members, func(m chunk.Member) bool { return m.State == chunk.InSync && cs.chunkserver(m.Chunkserver) != nil }) {
			return fmt.Errorf("%w: no in-sync member of copyset %d is connected", wire.ErrUnavailable, c.ID)
		}
	}
	return nil
}

// chunks lists the chunks that have layers in any of the volumes, which are stored in range r. It
// fails unless it can query an in-sync member of every copyset there.
func (cs *chunkservers) chunks(ctx context.Context, r chunk.CopysetRange, volumes []chunk.VolumeID) ([]uint32, error) {
	cs.mu.Lock()
	copysets := r.Of(cs.fleet.Copysets())
	var asked []*chunkserver
	for id, s := range cs.connected() {
		if slices.ContainsFunc(copysets, func(c chunk.Copyset) bool {
			m := c.Member(id)
			return m != nil && m.State == chunk.InSync
		}) {
			asked = append(asked, s)
		}
	}
	err := cs.reachableLocked(r)
	cs.mu.Unlock()
	if err != nil {
		return nil, err
	}
	var mu sync.Mutex
	var all []uint32
	err = parallel(ctx, len(asked), len(asked), func(ctx context.Context, i int) error {
		ctx, cancel := context.WithTimeout(ctx, callTimeout)
		defer cancel()
		var found []uint32
		if err := wire.Ask(ctx, asked[i].conn, wire.KindChunks, wire.Chunks{Volumes: volumes}, &found); err != nil {
			return err
		}
		mu.Lock()
		defer mu.Unlock()
		all = append(all, found...)
		return nil
	})
	slices.Sort(all)
	return slices.Compact(all), err
}

// copysetsOf returns state.AllCopysets, without decoding them again if the fleet has the same.
func (cs *chunkservers) copysetsOf(state *fsm.State) []chunk.Copyset {
	cs.mu.Lock()
	version, copysets := cs.fleet.Version(), cs.fleet.Copysets()
	cs.mu.Unlock()
	if version == 0 || version != state.PlacementVersion() {
		return state.AllCopysets()
	}
	return copysets
}

// firstRange returns the number of copysets in the first range.
func (cs *chunkservers) firstRange() int {
	cs.mu.Lock()
	defer cs.mu.Unlock()
	return cs.fleet.FirstRange().Count
}

// parallel calls work for 0 to n-1, at most width at a time. After the first error it starts no
// more calls and returns that error.
func parallel(ctx context.Context, n, width int, work func(ctx context.Context, i int) error) error {
	g, working := errgroup.WithContext(ctx)
	g.SetLimit(width)
	for i := 0; i < n && working.Err() == nil; i++ {
		g.Go(func() error { return work(working, i) })
	}
	return cmp.Or(g.Wait(), context.Cause(ctx))
}
