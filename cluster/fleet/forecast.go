package fleet

import (
	"maps"
	"slices"
	"time"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/fsm"
)

// An Obstacle is the reason why a replica cannot leave its chunkserver.
type Obstacle int

// The obstacles.
const (
	NoObstacle Obstacle = iota
	NoTarget            // no other chunkserver of its class can take it
	NoSpace             // it fits on none of those that can
	NoSpread            // it would share a machine or zone with another replica
)

// A Forecast predicts the moves of a removal, by the rules that will plan them. It shares nothing mutable
// with the Fleet.
type Forecast struct {
	outlook outlook
	room    map[chunk.ChunkserverID]float64 // free bytes beyond the headroom
}

// Forecast returns a forecast that ignores the conditions which only delay a move.
func (f *Fleet) Forecast(now time.Time) *Forecast {
	c := &Forecast{outlook{spans: slices.Clone(f.spans), copies: f.cfg.Copies, chunkservers: f.statuses(now)}, make(map[chunk.ChunkserverID]float64)}
	for id, s := range f.sessions {
		c.room[id] = float64(s.Sign.Free) - float64(s.Sign.Used+s.Sign.Free)/headroomShare
	}
	return c
}

// Without returns a new forecast in which some chunkservers are being removed.
func (c *Forecast) Without(leaving map[chunk.ChunkserverID]fsm.Removal) *Forecast {
	next := &Forecast{outlook{spans: c.outlook.spans, copies: c.outlook.copies}, maps.Clone(c.room)}
	for id, seen := range c.outlook.chunkservers {
		seen.removal, seen.draining = leaving[id]
		seen.trust, seen.links = keepsUp, nil
		seen.space = min(seen.space, tight) // Move reports that as a lack of space
		set(&next.outlook.chunkservers, id, seen)
	}
	next.outlook.measure(nil)
	return next
}

// Move returns the copyset after its replica of size bytes has left from, and reserves that space on the
// target. After an obstacle, the result lacks the replica. c must be a result of Without.
func (c *Forecast) Move(config chunk.Copyset, from chunk.ChunkserverID, size float64) (chunk.Copyset, Obstacle) {
	p, next := &c.outlook.scratch, config
	next.Members = without(config.Members, []chunk.ChunkserverID{from})
	to, ok := p.bestCandidate(config, from)
	if !ok {
		return next, NoTarget
	}
	narrows := func() bool {
		return p.replacing(config, p.disk(from), p.disk(to)).spread < 0 && p.disk(from).removal == fsm.SafeRemoval
	}
	if narrows() {
		return next, NoSpread
	}
	if c.room[to] < size {
		defer func() { clear(p.refused) }()
		for id, room := range c.room {
			set(&p.refused, copyID{config.ID, id}, room < size)
		}
		to, _ = p.bestCandidate(config, from)
	}
	if c.room[to] < size || narrows() {
		return next, NoSpace
	}
	c.room[to] -= size
	p.disk(to).load++
	next.Members = append(next.Members, chunk.Member{Chunkserver: to, Incarnation: p.disk(to).incarnation, State: chunk.InSync})
	return next, NoObstacle
}
