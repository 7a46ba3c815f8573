package fleet

import (
	"math"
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
	system   bool      // it is on the system's own file system
	ranOut   time.Time // when it last reported a lack of space
	released time.Time // when a replica was last taken from it for that reason
}

// watchSpace updates a chunkserver's space from its latest heartbeat.
func (f *Fleet) watchSpace(s *Session) {
	before := f.space[s.Chunkserver.ID]
	d := before
	d.capacity = settle(d.capacity, float64(s.Sign.Capacity()), capacityTolerance)
	d.system = s.Sign.System
	if spaceOf(&s.Sign) >= marginal || len(s.Sign.Crowded)+len(s.Sign.NeedMargin) > 0 {
		d.ranOut = s.lastContact
	}
	if d != before {
		f.space[s.Chunkserver.ID] = d
	}
}

// A classSpace sums up one class.
type classSpace struct {
	name       string
	disks      int     // connected chunkservers that have reported their space
	used, free float64 // bytes on those
	capacity   float64 // sum of their diskSpace.capacity
	smallest   float64 // capacity of the smallest disk that is not on a system's file system, even if it is down
	spans      int
	replicas   int
	unmeasured bool // the bytes of some span are unknown
}

// classSpaces has the totals of some classes. There are few, so it is searched linearly.
type classSpaces []classSpace

// of returns the totals of a class, which are zero at first. They are valid until the next call.
func (classes *classSpaces) of(name string) *classSpace {
	for i := range *classes {
		if c := &(*classes)[i]; c.name == name {
			return c
		}
	}
	*classes = append(*classes, classSpace{name: name, smallest: math.Inf(1)})
	return &(*classes)[len(*classes)-1]
}

// classes returns the totals of each class. They are valid until the next call.
func (f *Fleet) classes() *classSpaces {
	f.totals = f.totals[:0]
	for i := range f.known { // in order, so that the sums are reproducible
		id := f.known[i].ID
		if s := f.sessions[id]; s != nil && s.Sign.Used+s.Sign.Free > 0 {
			c := f.totals.of(s.class())
			c.disks++
			c.used += float64(s.Sign.Occupied())
			c.free += float64(s.Sign.Free)
			c.capacity += f.space[id].capacity
		}
		if d := f.space[id]; d.capacity > 0 && !d.system {
			c := f.totals.of(f.class(id))
			c.smallest = min(c.smallest, d.capacity)
		}
	}
	for _, s := range f.spans {
		_, measured := f.measured[s.CopysetRange]
		c := f.totals.of(s.class)
		c.spans++
		c.replicas += s.Count * s.replicas
		c.unmeasured = c.unmeasured || !measured
	}
	return &f.totals
}

// weigh appends the spans, with their weights, to spans.
//
// Hashing gives all copysets of a range about the same amount of data. A replica weighs that
// amount, plus an equal share of its class's free space. An empty cluster is therefore balanced by
// counts, and a full one by bytes.
func (f *Fleet) weigh(spans []span, classes *classSpaces) []span {
	for _, s := range f.spans {
		c := classes.of(s.class)
		s.weight, s.measured = 1, c.spans == 1 || !c.unmeasured
		if len(f.spans) > 1 {
			free := max(c.free, (c.used+c.free)/16, 1) // no range may weigh nothing
			weight := float64(f.measured[s.CopysetRange])/float64(s.Count) + free/float64(c.replicas)
			s.weight = settle(f.weights[s.First], weight, weightTolerance)
			f.weights[s.First] = s.weight
		}
		spans = append(spans, s)
	}
	return spans
}

// capacityIn returns the bytes of a disk, or the average of its class if it has not reported any. A
// system's own file system counts as no larger than any other disk, so that its size attracts no replicas.
func (d diskSpace) capacityIn(c *classSpace) float64 {
	if d.system {
		return min(d.capacity, c.smallest)
	}
	if d.capacity == 0 && c.disks > 0 {
		return c.capacity / float64(c.disks)
	}
	return d.capacity
}

// withheld returns how many of maxJoining concurrent resyncs a chunkserver has no space for, if its
// headroom is to remain free. s is nil if it is disconnected.
func (d diskSpace) withheld(now time.Time, s *Session, c *classSpace) int {
	switch {
	case !d.ranOut.IsZero() && now.Sub(d.ranOut) < refillAfter:
		return maxJoining
	case s == nil || c.used == 0 || c.replicas == 0:
		return 0
	}
	spare := float64(s.Sign.Free) - float64(s.Sign.Used+s.Sign.Free)/headroomShare
	fitting := spare / (c.used / float64(c.replicas))
	return maxJoining - int(min(max(fitting, 0), maxJoining))
}
