package coordinator

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/wire"
	"github.com/localsnap/localsnap/fsm"
)

const (
	// copies is the replica count of the default pool, until an operator changes it.
	copies = fsm.MaxReplicas
	// poolSize is the number of copysets in the first range, and the minimum for others.
	poolSize = 64
)

// keeper applies the decisions of package fleet.
type keeper struct {
	*chunkservers
	gateways *gateways      // receive the copyset map
	requests sync.WaitGroup // Configure requests in flight

	placing sync.Mutex // held from the draft of a range to its commit, and while a pool changes
	grown   time.Time  // when grow last ran; owned by its loop

	// Owned by the loop that calls reconcile.
	waiting  int    // copysets blocked for lack of replicas
	degraded int    // degraded copysets
	orphaned string // last logged reason why copysets have no members

	incomplete incompleteReplicas
}

// reconcile creates the pool once there are enough chunkservers, commits new configurations, and sends
// chunkservers those that they have not confirmed.
func (k *keeper) reconcile(ctx context.Context) error {
	if err := errors.Join(k.locateChunkservers(ctx), k.reload()); err != nil {
		return err
	}
	if err := k.reregister(ctx); err != nil {
		return err
	}
	k.mu.Lock()
	empty, orphans := len(k.fleet.Copysets()) == 0, k.fleet.Orphans()
	k.mu.Unlock()
	if empty {
		return k.createPool(ctx)
	}
	if len(orphans) > 0 {
		if err := k.adopt(ctx); err != nil {
			k.logOrphaned(err)
		}
	}
	k.configure()
	k.mu.Lock()
	lacking := k.fleet.Lacking()
	next, waiting := k.fleet.Decide(time.Now())
	reason := ""
	if len(next) == 0 {
		next, reason = k.incomplete.takeOut(time.Now(), k.fleet.Sessions(), k.fleet.Copysets()), "has lost index records to corruption"
	}
	k.mu.Unlock()
	k.logDegraded(lacking)
	if waiting != k.waiting {
		k.waiting = waiting
		k.log.Warn("copysets are blocked: too few replicas are available", "copysets", waiting)
	}
	return errors.Join(k.commit(ctx, next, reason), k.confirmPools(ctx))
}

// locateChunkservers records the hosts and zones of connected chunkservers in the metadata.
func (k *keeper) locateChunkservers(ctx context.Context) error {
	k.mu.Lock()
	moved := k.fleet.Locate()
	k.mu.Unlock()
	for _, where := range moved {
		var refusal *fsm.Error
		if _, err := k.node.Apply(ctx, where); err != nil && !errors.As(err, &refusal) {
			return fmt.Errorf("locate chunkserver %d: %w", where.Chunkserver, err)
		}
	}
	return nil
}

// reregister corrects the metadata of chunkservers whose record does not describe the connected
// process.
func (k *keeper) reregister(ctx context.Context) error {
	k.mu.Lock()
	again := k.fleet.Reregister()
	k.mu.Unlock()
	if len(again) == 0 {
		return nil
	}
	for _, registration := range again {
		switch _, err := k.node.Apply(ctx, registration); {
		case refused(err, fsm.Unsupported): // an older process, which is rejected when it next connects
		case err != nil:
			return fmt.Errorf("register the chunkserver at %s again: %w", registration.Address, err)
		default:
			k.log.Info("updated the registration of a chunkserver", "address", registration.Address)
		}
	}
	return k.reload()
}

// createPool gives the default pool of a new cluster its copysets.
func (k *keeper) createPool(ctx context.Context) error {
	k.placing.Lock()
	defer k.placing.Unlock()
	k.mu.Lock()
	pool, err := k.fleet.NewPool(time.Now())
	k.mu.Unlock()
	if err != nil {
		return err
	}
	if _, err := k.node.Apply(ctx, pool); err != nil {
		return fmt.Errorf("create the pool: %w", err)
	}
	if err := k.reload(); err != nil {
		return err
	}
	k.configure()
	return nil
}

// reload reads the copysets and chunkservers from the metadata, and notifies gateways of changes.
func (k *keeper) reload() error {
	return k.node.ReadLocal(func(state *fsm.State) error {
		k.mu.Lock()
		defer k.mu.Unlock()
		k.limits = wire.RebuildLimits(state.RebuildLimits())
		if k.fleet.Learn(time.Now(), state) {
			k.gateways.setMap(k.encodeMap())
		}
		return nil
	})
}

// encodeMap returns the encoded wire.Map, or nil if there are no copysets yet. mu must be held.
func (k *keeper) encodeMap() []byte {
	if len(k.fleet.Copysets()) == 0 {
		return nil
	}
	body, err := json.Marshal(k.newMap(k.fleet.FirstRange(), k.fleet.Copysets(), k.fleet.Addresses()))
	if err != nil {
		panic(fmt.Sprintf("coordinator: encode the map: %v", err)) // cannot fail for plain values
	}
	return body
}

// newMap returns the map of copysets for gateways.
func (t *term) newMap(first chunk.CopysetRange, copysets []chunk.Copyset, peers map[chunk.ChunkserverID]string) wire.Map {
	m := wire.Map{Cluster: t.cluster.String(), Copysets: first.Of(copysets), Peers: peers}
	for _, c := range copysets[first.Count:] {
		if len(c.Members) > 0 {
			m.Added = append(m.Added, wire.Route{ID: c.ID, Epoch: c.Epoch, Primary: c.Primary})
		}
	}
	return m
}

// logDegraded logs when the first copyset becomes degraded and when the last one recovers.
func (k *keeper) logDegraded(lacking int) {
	switch {
	case lacking > 0 && k.degraded == 0:
		k.log.Warn("copysets are degraded", "copysets", lacking)
	case lacking == 0 && k.degraded > 0:
		k.log.Info("all replicas are in sync")
	}
	k.degraded = lacking
}

// logOrphaned logs why copysets have no members, whenever the reason changes.
func (k *keeper) logOrphaned(err error) {
	if why := err.Error(); why != k.orphaned {
		k.orphaned = why
		k.log.Warn("copysets are waiting for the chunkservers that hold their replicas", "because", err)
	}
}

// commit commits new configurations and starts distributing them. reason explains their evictions,
// and is empty if package fleet has decided them.
func (k *keeper) commit(ctx context.Context, configs []chunk.Copyset, reason string) error {
	if len(configs) == 0 {
		return nil
	}
	k.mu.Lock()
	why, evictions := k.fleet.Why(configs), k.fleet.Evictions(time.Now(), configs)
	command := k.fleet.Reconfigure(configs)
	command.Time = now()
	k.mu.Unlock()
	if _, err := k.node.Apply(ctx, command); err != nil {
		return fmt.Errorf("configure %d copysets: %w", len(configs), err)
	}
	for _, e := range evictions {
		k.log.Warn("evicted replicas", "chunkserver", e.Chunkserver, "because", "it "+cmp.Or(reason, e.Reason), "copysets", fsm.Ranges(slices.Sorted(slices.Values(e.Copysets))))
	}
	k.log.Info("reconfigured copysets", "copysets", len(configs), "because", why)
	if err := k.reload(); err != nil {
		return err
	}
	k.configure()
	return nil
}

// configure starts sending chunkservers the configurations that they have not confirmed.
func (k *keeper) configure() {
	k.mu.Lock()
	defer k.mu.Unlock()
	for session, what := range k.fleet.Tell() {
		s := k.sessions[session]
		k.requests.Go(func() { s.sendConfigure(what) })
	}
}

// sendConfigure sends one Configure request and records the result.
func (s *chunkserver) sendConfigure(what wire.Configure) {
	cs := s.of
	ctx, cancel := context.WithTimeout(cs.ctx, callTimeout)
	defer cancel()
	err := wire.Ask(ctx, s.conn, wire.KindConfigure, what, nil)
	cs.mu.Lock()
	id := s.Chunkserver.ID
	cs.fleet.Told(s.Session, what, err == nil)
	cs.mu.Unlock()
	if err != nil {
		cs.log.Debug("cannot configure chunkserver, retrying", "chunkserver", id, "err", err)
		return
	}
	cs.wake() // more may be pending
}

// tick persists the clock and the set of down chunkservers for future leaders.
func (k *keeper) tick(ctx context.Context) error {
	k.mu.Lock()
	next, due := k.fleet.Tick(time.Now())
	k.mu.Unlock()
	if !due {
		return nil
	}
	if _, err := k.node.Apply(ctx, next); err != nil {
		return fmt.Errorf("advance the metadata clock: %w", err)
	}
	return k.reload()
}

// recordPositions persists how far the replicas are durable, for future leaders.
func (k *keeper) recordPositions(ctx context.Context) error {
	k.mu.Lock()
	command, due := k.fleet.Record(time.Now())
	k.mu.Unlock()
	if !due {
		return nil
	}
	if _, err := k.node.Apply(ctx, command); err != nil {
		return fmt.Errorf("record the positions of %d replicas: %w", len(command.Positions), err)
	}
	k.mu.Lock()
	defer k.mu.Unlock()
	k.fleet.Recorded(command)
	return nil
}
