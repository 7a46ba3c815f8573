package smart

import (
	"maps"
	"time"

	"github.com/localsnap/localsnap/chunkserver/inventory"
)

// growthTime is how long new bad sectors count as recent.
const growthTime = 7 * 24 * time.Hour

// A counter names one of a drive's counts of bad sectors.
type counter string

const (
	reallocated   counter = "reallocated" // also the grown defects of SCSI, and the media errors of NVMe
	pending       counter = "pending"
	uncorrectable counter = "uncorrectable"
)

// counters has the counts that are known.
type counters map[counter]uint64

func (c counters) total() uint64 {
	return c[reallocated] + max(c[pending], c[uncorrectable]) // the last two count the same sectors
}

// or returns c, completed with those counts of other that it lacks.
func (c counters) or(other counters) counters {
	all := make(counters)
	maps.Copy(all, other)
	maps.Copy(all, c)
	return all
}

// A record has the last value that a drive has reported of each kind. So a value that one reading lacks neither raises
// nor resolves a warning.
type record struct {
	inventory.Health
	Read time.Time

	Counters     counters  `json:",omitempty"` // the parts of BadSectors
	Grew         time.Time `json:",omitzero"`  // when BadSectors last increased
	StandardWear bool      `json:",omitempty"` // Wear is from the standard indicator
}

// apply updates the record with a reading.
func (r *record) apply(next reading, now time.Time) {
	r.Read = now
	if next.passed.known {
		r.Failed = !next.passed.value
	}
	if next.criticalWarning.known {
		r.CriticalWarning = next.criticalWarning.value
	}
	r.applyWear(next)
	if len(next.badSectors) > 0 {
		r.applyBadSectors(next.badSectors, now)
	}
}

func (r *record) applyWear(next reading) {
	hasShownWear := r.Wear != nil && *r.Wear > 0
	switch {
	case next.standardWear.known:
		r.Wear, r.StandardWear = new(next.standardWear.value), true
	case r.StandardWear: // the vendor's attribute may have another scale
	case next.vendorWear.known:
		r.Wear = new(next.vendorWear.value)
	case next.noLifeLeft && hasShownWear:
		r.Wear = new(100)
	}
}

func (r *record) applyBadSectors(counts counters, now time.Time) {
	before := r.Counters.or(counts).total() // a counter's first value may be years old, so it is no growth
	r.Counters = counts.or(r.Counters)
	r.BadSectors = r.Counters.total()
	if now.Sub(r.Grew).Abs() >= growthTime {
		r.Grew, r.NewBadSectors = time.Time{}, 0
	}
	if r.BadSectors > before {
		r.Grew = now
		r.NewBadSectors += r.BadSectors - before
	}
	r.NewBadSectors = min(r.NewBadSectors, r.BadSectors) // a pending sector may have been rewritten
}
