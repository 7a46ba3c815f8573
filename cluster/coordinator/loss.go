package coordinator

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/wire"
	"github.com/localsnap/localsnap/fsm"
)

// acceptLoss chooses the successors for an operator's command, and applies it. It first seals the
// surviving replicas, which shows whether they are complete and keeps a resync from starting on
// them. Sealing is harmless if the command is not confirmed: the replicas are not in sync, and they
// accept the next epoch.
func (r *reconciler) acceptLoss(ctx context.Context, c fsm.AcceptLoss) (any, error) {
	var stranded []chunk.Copyset
	present := make(map[chunk.Member]*wire.Conn)
	err := r.node.Read(ctx, func(state *fsm.State) (err error) {
		r.mu.Lock()
		defer r.mu.Unlock()
		stranded, err = r.fleet.Stranded(time.Now(), state, c.Lost)
		for id, s := range r.connected() {
			if slices.ContainsFunc(stranded, func(config chunk.Copyset) bool { return len(config.Members) == 0 || config.Member(id) != nil }) {
				present[chunk.Member{Chunkserver: id, Incarnation: s.Chunkserver.Incarnation}] = s.conn
			}
		}
		return err
	})
	if err != nil {
		return nil, err
	}
	found, err := seal(ctx, present, stranded)
	if err != nil {
		return nil, &fsm.Error{Kind: fsm.BadStatus, Detail: fmt.Sprintf("cannot inspect the remaining replicas (%v): repeat the command", err)}
	}
	err = r.node.ReadLocal(func(state *fsm.State) (err error) {
		r.mu.Lock()
		defer r.mu.Unlock()
		c.RolledBack = r.fleet.RolledBack(stranded)
		c.Successors, err = r.fleet.Successors(time.Now(), state, c, stranded, found)
		return err
	})
	if err != nil {
		return nil, err
	}
	value, err := r.node.Apply(ctx, c)
	if err == nil && c.Confirm {
		report := value.(fsm.LossReport)
		r.log.Warn("an operator accepted the loss of data", "chunkservers", c.Lost, "copysets", fsm.Ranges(report.Copysets), "recreated", c.Recreate, "volumes", len(report.Volumes))
		r.wake()
	}
	return value, err
}
