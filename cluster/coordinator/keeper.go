package coordinator

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/wire"
	"github.com/localsnap/localsnap/fsm"
)

const (
	// copies is how many chunkservers hold each copyset.
	copies = 3
	// poolSize is the number of copysets of a pool, for good.
	poolSize = 64
)

// keeper keeps copysets as package fleet decides.
type keeper struct {
	*chunkservers
	gateways *gateways      // are told where copysets are
	errands  sync.WaitGroup // to chunkservers

	// What follows is of the loop that calls keep.
	waiting  int    // copysets that have too few members
	lacking  int    // copysets that have not all their copies in sync
	orphaned string // why copysets have no members, as it was logged last
}

// keep makes the pool when there are chunkservers for it, gives new
// configurations to copysets whose members have failed or were replaced by
// other processes, and tells members what they have not confirmed.
func (k *keeper) keep(ctx context.Context) error {
	if err := errors.Join(k.locateChunkservers(ctx), k.learn()); err != nil {
		return err
	}
	if err := k.reregister(ctx); err != nil {
		return err
	}
	k.mu.Lock()
	empty, orphans := len(k.fleet.Copysets()) == 0, k.fleet.Orphans()
	k.mu.Unlock()
	if empty {
		return k.makePool(ctx)
	}
	if len(orphans) > 0 {
		if err := k.adopt(ctx, orphans); err != nil {
			k.tellOrphaned(err)
		}
	}
	k.configure()
	k.mu.Lock()
	lacking := k.fleet.Lacking()
	next, waiting := k.fleet.Decide(time.Now())
	k.mu.Unlock()
	k.tellLacking(lacking)
	if waiting != k.waiting {
		k.waiting = waiting
		k.log.Warn("copysets that wait for a chunkserver, as they have too few copies without it", "copysets", waiting)
	}
	return k.commit(ctx, next)
}

// locateChunkservers has the state know on which machines the connected chunkservers are.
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

// reregister corrects the metadata of chunkservers that it lists with the address and incarnation
// of a process other than the connected one.
func (k *keeper) reregister(ctx context.Context) error {
	k.mu.Lock()
	again := k.fleet.Reregister()
	k.mu.Unlock()
	if len(again) == 0 {
		return nil
	}
	for _, registration := range again {
		if _, err := k.node.Apply(ctx, registration); err != nil {
			return fmt.Errorf("register the chunkserver at %s again: %w", registration.Address, err)
		}
		k.log.Info("restored the registration of a chunkserver", "address", registration.Address)
	}
	return k.learn()
}

func (k *keeper) makePool(ctx context.Context) error {
	k.mu.Lock()
	pool, err := k.fleet.NewPool(time.Now())
	k.mu.Unlock()
	if err != nil {
		return err
	}
	if _, err := k.node.Apply(ctx, pool); err != nil {
		return fmt.Errorf("make the pool: %w", err)
	}
	if err := k.learn(); err != nil {
		return err
	}
	k.configure()
	return nil
}

// learn reads what copysets and chunkservers there are, and tells gateways when that has
// changed.
func (k *keeper) learn() error {
	return k.node.ReadLocal(func(state *fsm.State) error {
		k.mu.Lock()
		defer k.mu.Unlock()
		if k.fleet.Learn(time.Now(), state) {
			k.gateways.learn(k.where())
		}
		return nil
	})
}

// where encodes a wire.Map, which says where copysets are; nil if there are none yet. mu must be
// held.
func (k *keeper) where() []byte {
	if len(k.fleet.Copysets()) == 0 {
		return nil
	}
	body, err := json.Marshal(wire.Map{Cluster: k.cluster.String(), Copysets: k.fleet.Copysets(), Peers: k.fleet.Addresses()})
	if err != nil {
		panic(fmt.Sprintf("coordinator: encode the map: %v", err)) // plain values only: can't fail
	}
	return body
}

// tellLacking logs when copysets begin to lack copies, and when none does.
func (k *keeper) tellLacking(lacking int) {
	switch {
	case lacking > 0 && k.lacking == 0:
		k.log.Warn("copysets lack copies", "copysets", lacking)
	case lacking == 0 && k.lacking > 0:
		k.log.Info("all copysets have all their copies in sync")
	}
	k.lacking = lacking
}

// tellOrphaned logs why copysets have no members yet, when that changes.
func (k *keeper) tellOrphaned(err error) {
	if why := err.Error(); why != k.orphaned {
		k.orphaned = why
		k.log.Warn("copysets wait for the chunkservers that have their copies", "because", err)
	}
}

// commit makes configurations the present ones.
func (k *keeper) commit(ctx context.Context, configs []chunk.Copyset) error {
	if len(configs) == 0 {
		return nil
	}
	k.mu.Lock()
	why := k.fleet.Why(configs)
	k.mu.Unlock()
	if _, err := k.node.Apply(ctx, fsm.Reconfigure{Pool: fsm.DefaultPool, Copysets: configs}); err != nil {
		return fmt.Errorf("configure %d copysets: %w", len(configs), err)
	}
	k.log.Info("configured copysets anew", "copysets", len(configs), "because", why)
	if err := k.learn(); err != nil {
		return err
	}
	k.configure()
	return nil
}

// configure begins to tell chunkservers what they have not confirmed.
func (k *keeper) configure() {
	k.mu.Lock()
	defer k.mu.Unlock()
	for session, what := range k.fleet.Tell() {
		s := k.sessions[session]
		k.errands.Go(func() { s.tell(what) })
	}
}

// tell has a chunkserver take in configurations.
func (s *chunkserver) tell(what wire.Configure) {
	cs := s.of
	ctx, cancel := context.WithTimeout(cs.ctx, callTimeout)
	defer cancel()
	err := wire.Ask(ctx, s.conn, wire.KindConfigure, what, nil)
	cs.mu.Lock()
	id := s.Chunkserver.ID
	cs.fleet.Told(s.Session, what, err == nil)
	cs.mu.Unlock()
	if err != nil {
		cs.log.Debug("will be told again", "chunkserver", id, "err", err)
		return
	}
	cs.ring() // there may be more to tell
}

// tick has the state keep the time, and who is away, for the leaders to come.
func (k *keeper) tick(ctx context.Context) error {
	k.mu.Lock()
	next, due := k.fleet.Tick(time.Now())
	k.mu.Unlock()
	if !due {
		return nil
	}
	if _, err := k.node.Apply(ctx, next); err != nil {
		return fmt.Errorf("keep the time: %w", err)
	}
	return k.learn()
}
