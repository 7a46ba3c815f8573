package coordinator

import (
	"context"
	"fmt"
	"time"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/wire"
	"github.com/localsnap/localsnap/cluster"
	"github.com/localsnap/localsnap/cluster/keyed"
	"github.com/localsnap/localsnap/fsm"
	"github.com/localsnap/localsnap/internal/sleep"
)

// writers switches the writers of volumes to their next sequence numbers, so that volumes can be
// snapshotted while in use.
type writers struct {
	*term
	gateways *gateways
	cutting  keyed.Locks[chunk.VolumeID]
	shared   sharedCuts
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
			return nil, fmt.Errorf("%w: %w", cluster.ErrBusy, context.Cause(ctx)) // a Stale refusal would be final
		}
	}
}

// blockingWriter returns the volume's writer if it is the only obstacle to a command.
func (w *writers) blockingWriter(of volumeOf, command func(chunk.Token) fsm.Command) (writer fsm.Grant, ok bool, err error) {
	var hasWriter bool
	err = w.node.Peek(func(state *fsm.State) error {
		if volume, err := of(state); err == nil { // otherwise the command returns the error
			_, hasWriter = state.Writer(volume.ID)
		}
		return nil
	})
	if err != nil || !hasWriter {
		return writer, false, err
	}

	err = w.node.ReadLocal(func(state *fsm.State) error { // InTheWay tries the command, so it needs a read-only state
		if volume, err := of(state); err == nil {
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
	waiting, leave := w.waits.enter(ctx, writer.Attachment.Session, cluster.ErrBusy)
	defer leave()
	if waiting.Err() != nil {
		return nil, context.Cause(waiting)
	}

	for {
		shared, hosts := w.shared.join(writer.Attachment.ID)
		if hosts {
			return w.hostCut(ctx, waiting, shared, writer.Volume.ID, of, command)
		}

		token, err := shared.awaitToken(waiting)
		if token != (chunk.Token{}) {
			value, err := w.node.Apply(ctx, command(token))
			shared.leave()
			return value, err
		}
		shared.leave()
		if err != nil {
			return nil, err
		}
	}
}

// hostCut executes a shared cut, and then the host's command. The context waiting bounds the steps before that command.
func (w *writers) hostCut(ctx, waiting context.Context, shared *sharedCut, volume chunk.VolumeID, of volumeOf, command func(chunk.Token) fsm.Command) (any, error) {
	unlock, err := w.cutting.Lock(waiting, volume)
	w.shared.seal(shared)
	if err != nil {
		shared.decide(chunk.Token{})
		return nil, context.Cause(waiting)
	}
	defer unlock()

	token, err := w.retryCut(waiting, shared, of, command)
	shared.decide(token)
	if err != nil {
		return nil, err
	}

	value, err := w.node.Apply(ctx, command(token))
	if shared.guests > 0 {
		shared.awaitGuests(ctx)
		w.catchUp(ctx, token)
	}
	return value, err
}

// retryCut tries a cut until it succeeds, and returns the writer's new token.
func (w *writers) retryCut(ctx context.Context, shared *sharedCut, of volumeOf, command func(chunk.Token) fsm.Command) (chunk.Token, error) {
	for {
		// A concurrent request for the same snapshot may have cut the writer already.
		writer, ok, err := w.blockingWriter(of, command)
		if err != nil {
			return chunk.Token{}, err
		}
		if !ok || writer.Attachment.ID != shared.attachment {
			return chunk.Token{}, errMoved
		}

		before, next, err := w.cut(ctx, writer, chunk.Seq(1+shared.guests))
		if err == nil && before <= writer.Token.Seq {
			return next, nil
		}
		if err == nil { // it switched earlier, for a snapshot that was never committed
			if _, err = w.node.Apply(ctx, fsm.Resume{Attachment: shared.attachment, Seq: max(before, next.Seq)}); err == nil {
				continue
			}
		}
		if sleep.For(ctx, 10*time.Millisecond) != nil {
			return chunk.Token{}, fmt.Errorf("%w: %v", context.Cause(ctx), err) // err must not decide the reply's code
		}
	}
}

// catchUp advances a volume to its writer, if some requests of a shared cut have created no snapshot.
func (w *writers) catchUp(ctx context.Context, writer chunk.Token) {
	var recorded fsm.Grant
	err := w.node.ReadLocal(func(state *fsm.State) (err error) {
		recorded, err = state.Grant(writer.Attachment)
		return err
	})
	if err == nil && recorded.Token.Seq < writer.Seq {
		_, _ = w.node.Apply(ctx, fsm.Resume{Attachment: writer.Attachment, Seq: writer.Seq}) // otherwise the next cut does it
	}
}

var errMoved = &fsm.Error{Kind: fsm.Stale, Detail: "the volume's writer has changed or no longer blocks the snapshot"}

// cut advances a writer by one sequence number for each snapshot, unless it is already that far. It returns
// the writer's previous number and its new token. It counts from a number that the metadata has recorded, and
// never exceeds the lead that the metadata allows (see fsm.Attachment).
func (w *writers) cut(ctx context.Context, writer fsm.Grant, snapshots chunk.Seq) (before chunk.Seq, next chunk.Token, err error) {
	if snapshots > max(1, writer.Attachment.Lead) {
		if _, err := w.node.Apply(ctx, fsm.Resume{Attachment: writer.Attachment.ID, Lead: maxSharing}); err != nil {
			return 0, next, err
		}
	}

	conn := w.gateways.holder(writer.Attachment)
	if conn == nil {
		w.gateways.hurry(writer.Attachment)
		return 0, next, fmt.Errorf("the gateway that serves %s is not connected", writer.Volume.Path)
	}
	writer.Token.Seq += snapshots
	err = wire.Ask(ctx, conn, wire.KindCut, wire.Cut{Attachment: writer.Attachment.ID, Stamp: stamp(writer)}, &before)
	return before, writer.Token, err
}
