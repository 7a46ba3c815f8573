package coordinator

import (
	"context"
	"fmt"
	"time"

	"github.com/localsnap/localsnap/cluster/copyspace"
	"github.com/localsnap/localsnap/cluster/fleet"
	"github.com/localsnap/localsnap/fsm"
)

const (
	// replicasPerDisk is the number of replicas per disk below which a pool gets a larger range.
	// Package fleet explains the choice.
	replicasPerDisk = 30

	// growPeriod is the interval at which pools are checked for growth.
	growPeriod = 5 * time.Second
)

// addPool places the copysets of a new pool and commits it.
func (r *reconciler) addPool(ctx context.Context, c fsm.AddPool) error {
	r.placing.Lock()
	defer r.placing.Unlock()
	if err := r.reload(); err != nil {
		return err
	}
	var draft *fleet.Draft
	err := r.node.Read(ctx, func(state *fsm.State) error {
		p, exists, err := c.Check(state)
		if err != nil || exists {
			return err
		}
		r.mu.Lock()
		defer r.mu.Unlock()
		if draft, err = r.fleet.NextRange(time.Now(), state, p); err != nil {
			return &fsm.Error{Kind: fsm.BadStatus, Detail: err.Error()}
		}
		return nil
	})
	if err != nil || draft == nil {
		return err
	}
	c.Copysets = draft.Place()
	if _, err := r.node.Apply(ctx, c); err != nil {
		return err
	}
	r.log.InfoContext(ctx, "created a pool", "pool", c.Name, "copysets", len(c.Copysets))
	return r.reload()
}

// setPool changes a pool.
func (r *reconciler) setPool(ctx context.Context, c fsm.SetPool) error {
	r.placing.Lock()
	defer r.placing.Unlock()
	if _, err := r.node.Apply(ctx, c); err != nil {
		return err
	}
	return r.reload()
}

// grow adds a range to a pool whose disks outnumber its copysets.
func (r *reconciler) grow(ctx context.Context) error {
	if time.Since(r.grown) < growPeriod {
		return errNotDue
	}
	r.grown = time.Now()
	r.placing.Lock()
	defer r.placing.Unlock()
	var draft *fleet.Draft
	err := r.node.ReadLocal(func(state *fsm.State) error {
		r.mu.Lock()
		defer r.mu.Unlock()
		if r.fleet.Version() == state.PlacementVersion() {
			draft = r.fleet.Grow(time.Now(), state)
		}
		return nil
	})
	if err != nil || draft == nil {
		return err
	}
	copysets := draft.Place()
	if _, err := r.node.Apply(ctx, fsm.AddRange{Pool: draft.Pool, Copysets: copysets}); err != nil {
		return fmt.Errorf("add copysets to pool %s: %w", draft.Pool, err)
	}
	r.log.Info("added copysets for new volumes", "pool", draft.Pool, "first", copysets[0].ID, "copysets", len(copysets))
	r.wake()
	return nil
}

// confirmPools confirms the settings of restored pools where that removes no replica. It waits for the
// acceptance of the restore, because a confirmed pool rebalances its replicas.
func (r *reconciler) confirmPools(ctx context.Context) error {
	if r.checkAccepted() != nil {
		return nil
	}

	r.mu.Lock()
	confirmed := r.fleet.Confirm()
	r.mu.Unlock()
	for _, c := range confirmed {
		if _, err := r.node.Apply(ctx, c); err != nil {
			return fmt.Errorf("confirm the settings of pool %s: %w", c.Name, err)
		}
	}
	return nil
}

// CopyLedger returns the record of the space that this server has granted to copies.
func (c *Coordinator) CopyLedger() *copyspace.Ledger { return c.copyLedger }
