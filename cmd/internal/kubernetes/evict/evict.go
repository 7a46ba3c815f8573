// Package evict deletes the pods of a dead Kubernetes node, so that their controllers recreate
// them elsewhere with the same volumes. Kubernetes does not do that by itself, because it cannot
// know whether the old pod still writes. localsnap can fence the old pod.
//
// # When a node is dead
//
// Two independent observers must agree, in several consecutive rounds:
//
//   - Kubernetes reports that the node is not Ready, and that at least half of all nodes are.
//   - The metadata leader has ended the attachments of the node's gateway, because its lease
//     expired. Attachments are stored in the metadata, so a new leader that has not yet heard
//     from any gateway makes no node look dead.
//
// A failed request restarts the count, so the end of an outage gives nodes time to report.
//
// # Steps
//
//  1. Record each pod that is about to lose its disks (intent.go).
//  2. Delete the node's reservations of their volumes, which fences the node permanently.
//  3. Force-delete the pods, and remove their records.
//  4. Delete the VolumeAttachments, and remove the volumes from the node's volumesInUse.
//
// # Invariants
//
//   - A pod is force-deleted only after its node can no longer use any of the pod's volumes.
//   - A pod that stays keeps its reservations.
//   - A pod that has lost a reservation is eventually deleted, even if its node returns.
//   - Every step is idempotent and names its object by UUID or resource version. An evictor can
//     therefore be killed at any point, and several can run without electing a leader.
package evict

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/cmd/internal/kubernetes/kube"
	"github.com/localsnap/localsnap/internal/sleep"
)

const (
	// interval is the pause between rounds.
	interval = 5 * time.Second
	// confirmations is the number of consecutive rounds in which a volume must have no lease. They
	// span at least 10 s, in which a gateway that has only restarted attaches its volumes again.
	confirmations = 3
	// timeout bounds the work on one node in one round, and so the age of the facts that it acts on.
	timeout = 30 * time.Second
	// parallel bounds the nodes that are handled at a time, and the requests in flight for each.
	parallel = 8
)

// Evictor moves pods off dead nodes.
type Evictor struct {
	Kube *kube.Client
	API  *client.Client
	User string // owner of the volumes
	Dir  string // the CSI driver's directory in the cluster
	Log  *slog.Logger

	suspects map[string]*suspect // by node name
	intents  map[intent]int      // number of consecutive rounds that have found each
}

// Run evicts pods until ctx is done. It logs errors and tries again.
func (e *Evictor) Run(ctx context.Context) {
	for {
		if err := e.round(ctx); err != nil && ctx.Err() == nil {
			e.Log.Warn("cannot evict pods from dead nodes; retrying", "err", err)
		}
		if sleep.For(ctx, interval) != nil {
			return
		}
	}
}

func (e *Evictor) round(ctx context.Context) error {
	return errors.Join(e.visitNodes(ctx), e.finishAbandoned(ctx))
}

// visitNodes handles the nodes that are not Ready.
func (e *Evictor) visitNodes(ctx context.Context) error {
	listing, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	names, total, err := e.Kube.NotReadyNodes(listing)
	before := e.suspects
	e.suspects = make(map[string]*suspect)
	if err != nil {
		return err
	}
	for _, name := range names {
		e.suspects[name] = before[name]
		if before[name] == nil {
			e.suspects[name] = &suspect{Evictor: e, name: name}
		}
	}
	return each(names, func(_ int, name string) error {
		ctx, cancel := context.WithTimeout(ctx, timeout)
		defer cancel()
		s := e.suspects[name]
		if 2*len(names) > total { // exactly half is one of two nodes with a witness
			s.unleased = nil
			s.report(ctx, s.reference(), declined, "Pods stay, because most nodes are not Ready: the network or the control plane may be at fault")
			return nil
		}
		if err := s.visit(ctx); err != nil {
			return fmt.Errorf("node %s: %w", name, err)
		}
		return nil
	})
}

// each calls do concurrently for all elements, even if some calls fail. It returns the first error.
func each[E any](all []E, do func(int, E) error) error {
	var group errgroup.Group
	group.SetLimit(parallel)
	for i, element := range all {
		group.Go(func() error { return do(i, element) })
	}
	return group.Wait()
}
