package coordinator

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/dustin/go-humanize/english"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/wire"
	"github.com/localsnap/localsnap/cluster/fleet"
	"github.com/localsnap/localsnap/fsm"
)

const (
	// copies is the replica count of the default pool, until an operator changes it.
	copies = fsm.MaxReplicas
	// poolSize is the number of copysets in the first range, and the minimum for others.
	poolSize = 64
)

// reconciler applies the decisions of package fleet.
type reconciler struct {
	*chunkservers
	gateways *gateways      // receive the copyset map
	requests sync.WaitGroup // Configure requests in flight

	placing sync.Mutex // held from the draft of a range to its commit, and while a pool changes
	grown   time.Time  // when grow last ran; owned by its loop
	ticked  bool       // the term has applied a Tick; owned by the loop that calls tick

	// Owned by the loop that calls reconcile.
	waiting  int    // copysets blocked for lack of replicas
	degraded int    // degraded copysets
	orphaned string // last logged reason why copysets have no members

	vetoes []fleet.Veto // already logged
}

// reconcile creates the pool once there are enough chunkservers, commits new configurations, and sends
// chunkservers those that they have not confirmed.
func (r *reconciler) reconcile(ctx context.Context) error {
	if err := errors.Join(r.locateChunkservers(ctx), r.reload()); err != nil {
		return err
	}
	if err := r.reregister(ctx); err != nil {
		return err
	}
	r.mu.Lock()
	empty, orphans := len(r.fleet.Copysets()) == 0, r.fleet.Orphans()
	r.mu.Unlock()
	if empty {
		return r.createPool(ctx)
	}
	if len(orphans) > 0 {
		if err := r.adopt(ctx); err != nil {
			r.logOrphaned(err)
		}
	}
	r.configure()
	r.mu.Lock()
	lacking := r.fleet.Lacking()
	next, waiting := r.fleet.Decide(time.Now())
	vetoes := r.fleet.Vetoes(time.Now())
	r.mu.Unlock()
	r.logDegraded(lacking)
	r.logVetoes(vetoes)
	if waiting != r.waiting {
		r.waiting = waiting
		r.log.Warn("copysets are blocked: too few replicas are available", "copysets", waiting)
	}
	return errors.Join(r.commit(ctx, next), r.confirmPools(ctx))
}

// locateChunkservers records the hosts and zones of connected chunkservers in the metadata.
func (r *reconciler) locateChunkservers(ctx context.Context) error {
	r.mu.Lock()
	moved := r.fleet.Locate()
	r.mu.Unlock()
	for _, where := range moved {
		var refusal *fsm.Error
		if _, err := r.node.Apply(ctx, where); err != nil && !errors.As(err, &refusal) {
			return fmt.Errorf("locate chunkserver %d: %w", where.Chunkserver, err)
		}
	}
	return nil
}

// reregister corrects the metadata of chunkservers whose record does not describe the connected
// process.
func (r *reconciler) reregister(ctx context.Context) error {
	r.mu.Lock()
	again := r.fleet.Reregister()
	r.mu.Unlock()
	if len(again) == 0 {
		return nil
	}
	for _, registration := range again {
		if _, err := r.node.Apply(ctx, registration); err != nil {
			return fmt.Errorf("register the chunkserver at %s again: %w", registration.Address, err)
		}
		r.log.Info("updated the registration of a chunkserver", "address", registration.Address)
	}
	return r.reload()
}

// createPool gives the default pool of a new cluster its copysets.
func (r *reconciler) createPool(ctx context.Context) error {
	r.placing.Lock()
	defer r.placing.Unlock()
	r.mu.Lock()
	pool, err := r.fleet.NewPool(time.Now())
	r.mu.Unlock()
	if err != nil {
		return fmt.Errorf("%w: %w", wire.ErrUnavailable, err) // it waits for drives
	}
	if _, err := r.node.Apply(ctx, pool); err != nil {
		return fmt.Errorf("create the pool: %w", err)
	}
	if err := r.reload(); err != nil {
		return err
	}
	r.configure()
	return nil
}

// reload reads the copysets and chunkservers from the metadata, and notifies gateways of changes.
func (r *reconciler) reload() error {
	return r.node.ReadLocal(func(state *fsm.State) error {
		r.mu.Lock()
		defer r.mu.Unlock()
		r.limits = wire.RebuildLimits(state.RebuildLimits())
		if r.fleet.Learn(time.Now(), state) {
			r.gateways.setMap(r.encodeMap())
			r.endFailedOverCalls()
		}
		return nil
	})
}

// encodeMap returns the encoded wire.Map, or nil if there are no copysets yet. mu must be held.
func (r *reconciler) encodeMap() []byte {
	if len(r.fleet.Copysets()) == 0 {
		return nil
	}
	body, err := json.Marshal(r.newMap(r.fleet.FirstRange(), r.fleet.Copysets(), r.fleet.Addresses()))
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
func (r *reconciler) logDegraded(lacking int) {
	switch {
	case lacking > 0 && r.degraded == 0:
		r.log.Warn("copysets are degraded", "copysets", lacking)
	case lacking == 0 && r.degraded > 0:
		r.log.Info("all replicas are in sync")
	}
	r.degraded = lacking
}

// logVetoes logs the vetoes that are new.
func (r *reconciler) logVetoes(vetoes []fleet.Veto) {
	for _, v := range vetoes {
		if !slices.ContainsFunc(r.vetoes, func(old fleet.Veto) bool { return old.Copyset == v.Copyset && old.Rule == v.Rule }) {
			r.log.Error("vetoed a step that would have endangered data", "copyset", v.Copyset, "because", v.Rule)
		}
	}
	r.vetoes = vetoes
}

// logOrphaned logs why copysets have no members, whenever the reason changes.
func (r *reconciler) logOrphaned(err error) {
	if why := err.Error(); why != r.orphaned {
		r.orphaned = why
		r.log.Warn("copysets are waiting for the chunkservers that hold their replicas", "err", err)
	}
}

// commit commits new configurations and starts distributing them.
func (r *reconciler) commit(ctx context.Context, configs []chunk.Copyset) error {
	if len(configs) == 0 {
		return nil
	}
	r.mu.Lock()
	why, evictions := r.fleet.Why(configs), r.fleet.Evictions(time.Now(), configs)
	command := r.fleet.Reconfigure(configs)
	command.Time = now()
	r.mu.Unlock()
	if _, err := r.node.Apply(ctx, command); err != nil {
		return fmt.Errorf("configure %s: %w", english.Plural(len(configs), "copyset", ""), err)
	}
	for _, e := range evictions {
		r.log.Warn("evicted replicas", "chunkserver", e.Chunkserver, "because", "it "+e.Reason, "copysets", fsm.Ranges(slices.Sorted(slices.Values(e.Copysets))))
	}
	r.log.Info("reconfigured copysets", "copysets", len(configs), "because", why)
	if err := r.reload(); err != nil {
		return err
	}
	r.configure()
	return nil
}

// configure starts sending chunkservers the configurations that they have not confirmed.
func (r *reconciler) configure() {
	r.mu.Lock()
	defer r.mu.Unlock()
	for session, what := range r.fleet.Tell() {
		s := r.sessions[session]
		r.requests.Go(func() { s.sendConfigure(what) })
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
func (r *reconciler) tick(ctx context.Context) error {
	r.mu.Lock()
	next, due := r.fleet.Tick(time.Now())
	r.mu.Unlock()
	if !due {
		return nil
	}
	next.Time, next.First, next.Fresh = now(), !r.ticked, r.node.Succession().Previous == ""
	if _, err := r.node.Apply(ctx, next); err != nil {
		return fmt.Errorf("advance the metadata clock: %w", err)
	}
	r.ticked = true
	return r.reload()
}

// recordPositions persists how far the replicas are durable, for future leaders.
func (r *reconciler) recordPositions(ctx context.Context) error {
	r.mu.Lock()
	command, due := r.fleet.Record(time.Now())
	r.mu.Unlock()
	if !due {
		return nil
	}
	if _, err := r.node.Apply(ctx, command); err != nil {
		return fmt.Errorf("record the positions of %s: %w", english.Plural(len(command.Positions), "replica", ""), err)
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	r.fleet.Recorded(command)
	return nil
}
