package fleet

import (
	"math"
	"slices"
	"time"

	"github.com/localsnap/localsnap/chunkserver/chunk"
)

// This file turns capacities and measured bytes into the figures by which replicas are balanced. A
// chunkserver's load is the sum of its replicas' weights, and its fill is load divided by capacity.
//
// Measurements change all the time, so three margins prevent oscillation. A capacity or weight is
// updated only when it is off by more than its tolerance, and a move must lower the fill by more
// than moveMargin.
const (
	capacityTolerance = 1.0 / 32
	weightTolerance   = 1.0 / 16
	moveMargin        = 1.0 / 64

	// headroomShare is the inverse of the fraction of a disk that optional moves leave free.
	headroomShare = 8

	// refillAfter is how long a disk that ran out of space receives no replicas for balance. It has
	// just shed replicas and looks empty, but taking them back would only fill it again.
	refillAfter = 10 * time.Minute
)

// Measure records the bytes stored in each range, counting one replica. A range that is absent is
// unknown, and stops the balancing of its class unless it is the only range there. The caller must
// not modify the map afterward.
func (f *Fleet) Measure(bytes map[chunk.CopysetRange]uint64) { f.measured = bytes }

// settle returns the value in use, or now if that differs from it by more than tolerance.
func settle(inUse, now, tolerance float64) float64 {
	if math.Abs(now-inUse) > tolerance*inUse {
		return now
	}
	return inUse
}

// A diskSpace is what the Fleet remembers about a chunkserver's space.
type diskSpace struct {
	capacity float64   // bytes, within capacityTolerance; 0 until its first heartbeat
	ranOut   time.Time // when it last reported a lack of space
}

// watchSpace updates a chunkserver's space from its latest heartbeat.
func (f *Fleet) watchSpace(s *Session) {
	d := f.space[s.Chunkserver.ID]
	d.capacity = settle(d.capacity, float64(s.Sign.Used+s.Sign.Free), capacityTolerance)
	if s.Sign.Full || len(s.Sign.Crowded) > 0 {
		d.ranOut = s.lastContact
	}
	f.space[s.Chunkserver.ID] = d
}

// A classSpace sums up one class.
type classSpace struct {
	disks      int     // connected chunkservers that have reported their space
	used, free float64 // bytes on those
	capacity   float64 // sum of their diskSpace.capacity
	spans      int
	replicas   int
	unmeasured bool // the bytes of some span are unknown
}

// classes returns the totals of each class.
func (f *Fleet) classes() map[string]classSpace {
	classes := make(map[string]classSpace)
	for _, cs := range f.known { // in order, so that the sums are reproducible
		if s := f.sessions[cs.ID]; s != nil && s.Sign.Used+s.Sign.Free > 0 {
			c := classes[f.class(cs.ID)]
			c.disks++
			c.used += float64(s.Sign.Used)
			c.free += float64(s.Sign.Free)
			c.capacity += f.space[cs.ID].capacity
			classes[f.class(cs.ID)] = c
		}
	}
	for _, s := range f.spans {
		_, measured := f.measured[s.CopysetRange]
		c := classes[s.class]
		c.spans++
		c.replicas += s.Count * s.replicas
		c.unmeasured = c.unmeasured || !measured
		classes[s.class] = c
	}
	return classes
}

// weigh adds the spans with their weights, and the chunkservers' capacities, to an outlook.
//
// Hashing gives all copysets of a range about the same amount of data. A replica weighs that
// amount, plus an equal share of its class's free space. An empty cluster is therefore balanced by
// counts, and a full one by bytes.
func (f *Fleet) weigh(now time.Time, o *outlook) {
	classes := f.classes()
	o.spans = slices.Clone(f.spans)
	for i := range o.spans {
		s, c := &o.spans[i], classes[o.spans[i].class]
		s.weight, s.measured = 1, c.spans == 1 || !c.unmeasured
		if len(o.spans) > 1 {
			free := max(c.free, (c.used+c.free)/16, 1) // no range may weigh nothing
			weight := float64(f.measured[s.CopysetRange])/float64(s.Count) + free/float64(c.replicas)
			s.weight = settle(f.weights[s.First], weight, weightTolerance)
			f.weights[s.First] = s.weight
		}
	}
	for id, seen := range o.chunkservers {
		c := classes[seen.class]
		if seen.capacity = f.space[id].capacity; seen.capacity == 0 && c.disks > 0 {
			seen.capacity = c.capacity / float64(c.disks)
		}
		seen.withheld = f.withheld(now, id, c)
		o.chunkservers[id] = seen
	}
}

// withheld returns how many of maxJoining concurrent resyncs a chunkserver has no space for, if its
// headroom is to remain free.
func (f *Fleet) withheld(now time.Time, id chunk.ChunkserverID, c classSpace) int {
	s, ranOut := f.sessions[id], f.space[id].ranOut
	switch {
	case !ranOut.IsZero() && now.Sub(ranOut) < refillAfter:
		return maxJoining
	case s == nil || c.used == 0 || c.replicas == 0:
		return 0
	}
	spare := float64(s.Sign.Free) - float64(s.Sign.Used+s.Sign.Free)/headroomShare
	fitting := spare / (c.used / float64(c.replicas))
	return maxJoining - int(min(max(fitting, 0), maxJoining))
}
