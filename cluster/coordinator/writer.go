package coordinator

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/sleep"
	"github.com/localsnap/localsnap/chunkserver/wire"
	"github.com/localsnap/localsnap/cluster"
	"github.com/localsnap/localsnap/cluster/keyed"
	"github.com/localsnap/localsnap/fsm"
)

// writers switches the writers of volumes to their next sequence numbers, so that volumes can be
// snapshotted while in use.
type writers struct {
	*term
	gateways *gateways
	cutting  keyed.Locks[chunk.VolumeID]
	queues   queues
}

// volumeOf finds the volume that a command snapshots.
type volumeOf func(*fsm.State) (fsm.Volume, error)

// at finds a volume by its path.
func at(path string) volumeOf {
	return func(s *fsm.State) (fsm.Volume, error) { return s.Volume(fsm.Root, path) }
}

// withCut executes a command that snapshots a volume, giving it the writer's new token. It cuts the
// writer only if that is the sole obstacle, so a request that is rejected, or whose snapshot
// already exists, does not affect the writer.
func (w *writers) withCut(ctx context.Context, of volumeOf, command func(writer chunk.Token) fsm.Command) (any, error) {
	for {
		writer, ok, err := w.blockingWriter(of, command)
		if err != nil {
			return nil, err
		}
		var value any
		if ok {
			value, err = w.afterCut(ctx, of, writer, command)
		} else {
			value, err = w.node.Apply(ctx, command(chunk.Token{}))
		}
		if !refused(err, fsm.Stale) {
			return value, err
		}
		if sleep.For(ctx, 10*time.Millisecond) != nil {
			return nil, errors.Join(context.Cause(ctx), err)
		}
	}
}

// blockingWriter returns the volume's writer if it is the only obstacle to a command.
func (w *writers) blockingWriter(of volumeOf, command func(chunk.Token) fsm.Command) (writer fsm.Grant, ok bool, err error) {
	err = w.node.ReadLocal(func(state *fsm.State) error {
		if volume, err := of(state); err == nil { // otherwise the command returns the error
			writer, ok = state.InTheWay(volume.ID, command(chunk.Token{}))
		}
		return nil
	})
	return writer, ok, err
}

// afterCut cuts a writer, waits for its earlier writes to complete, and executes the command. Only
// the snapshot request waits, not the writer. The error is fsm.Stale if the obstacle has changed
// meanwhile.
func (w *writers) afterCut(ctx context.Context, of volumeOf, writer fsm.Grant, command func(chunk.Token) fsm.Command) (any, error) {
	waiting, leave, err := w.queues.enter(ctx, writer.Attachment.Session)
	if err != nil {
		return nil, err
	}
	defer leave()
	unlock, err := w.cutting.Lock(waiting, writer.Volume.ID)
	if err != nil {
		return nil, fmt.Errorf("%w: %w", cluster.ErrBusy, err)
	}
	defer unlock()
	for {
		// A concurrent request for the same snapshot may have cut the writer already.
		now, ok, err := w.blockingWriter(of, command)
		if err != nil {
			return nil, err
		}
		if !ok || now.Attachment.ID != writer.Attachment.ID {
			return nil, errMoved
		}
		before, next, err := w.cut(waiting, now)
		if err == nil && before < next.Seq {
			return w.node.Apply(ctx, command(next))
		}
		if err == nil { // it switched earlier, for a snapshot that was never committed
			if _, err = w.node.Apply(waiting, fsm.Resume{Attachment: now.Attachment.ID, Seq: before}); err == nil {
				continue
			}
		}
		if sleep.For(waiting, 10*time.Millisecond) != nil {
			return nil, fmt.Errorf("%w: %w: %w", cluster.ErrBusy, context.Cause(waiting), err)
		}
	}
}

var errMoved = &fsm.Error{Kind: fsm.Stale, Detail: "the volume's writer has changed or no longer blocks the snapshot"}

// cut switches a writer to the next sequence number, unless it has already switched, and returns
// its previous number and its new token. The new number follows one that the metadata has recorded,
// so the writer is never more than one ahead.
func (w *writers) cut(ctx context.Context, writer fsm.Grant) (before chunk.Seq, next chunk.Token, err error) {
	conn := w.gateways.holder(writer.Attachment)
	if conn == nil {
		return 0, next, fmt.Errorf("the gateway that serves %s is not connected", writer.Volume.Path)
	}
	writer.Token.Seq++
	err = wire.Ask(ctx, conn, wire.KindCut, wire.Cut{Attachment: writer.Attachment.ID, Stamp: stamp(writer)}, &before)
	return before, writer.Token, err
}
