package fleet

import (
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/fsm"
)

// NewPool returns the command that creates the pool, or an error if it must wait for more
// chunkservers.
func (f *Fleet) NewPool(now time.Time) (fsm.CreatePool, error) {
	if err := f.checkEnoughServers(now); err != nil {
		return fsm.CreatePool{}, err
	}
	return fsm.CreatePool{Name: fsm.DefaultPool, Copysets: f.placePool()}, nil
}

// checkEnoughServers returns an error if a new pool must wait for more chunkservers (see Config.Gather).
func (f *Fleet) checkEnoughServers(now time.Time) error {
	machines, latest := make(map[string]bool), time.Time{}
	for _, s := range f.sessions {
		machines[s.Said.Host] = true
		if s.since.After(latest) {
			latest = s.since
		}
	}
	switch {
	case len(f.sessions) < f.cfg.Copies:
		return fmt.Errorf("%d of %d chunkservers have registered", len(f.sessions), f.cfg.Copies)
	case len(machines) < f.cfg.Copies && now.Sub(latest) < f.cfg.Gather:
		return fmt.Errorf("chunkservers have registered on only %d machines: waiting for more", len(machines))
	}
	return nil
}

// placePool spreads a new pool over the empty chunkservers, so that no replica has to move later.
func (f *Fleet) placePool() []chunk.Copyset {
	o := outlook{copies: f.cfg.Copies, chunkservers: make(map[chunk.ChunkserverID]serverStatus)}
	for id, s := range f.sessions {
		o.chunkservers[id] = serverStatus{standing: present, incarnation: s.Chunkserver.Incarnation, acceptsReplicas: true, host: s.Said.Host, zone: s.Said.Zone}
	}
	ids := slices.Sorted(maps.Keys(f.sessions))
	pool := make([]chunk.Copyset, f.cfg.Copysets)
	for i := range pool {
		config := chunk.Copyset{ID: chunk.CopysetID(i), Epoch: 1}
		config.SetReplicaCount(f.cfg.Copies)
		for j := range f.cfg.Copies {
			id := ids[(i+j)%len(ids)]
			config.Members = append(config.Members, chunk.Member{Chunkserver: id, Incarnation: o.chunkservers[id].incarnation, State: chunk.InSync})
		}
		config.Primary = config.Members[0].Chunkserver
		pool[i] = config
	}
	for moves := true; moves; {
		changes, _ := o.plan(pool)
		moves = len(changes) > 0
		for _, config := range changes {
			for i := range config.Members {
				config.Members[i].State = chunk.InSync // there is no data to copy
			}
			config.Epoch = 1
			pool[config.ID] = config
		}
	}
	return pool
}
