package usage

import (
	"cmp"
	"iter"
	"maps"
	"slices"
	"time"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/fsm"
)

// A pool can fill in a minute or in a year, so no fixed time span shows which volume has filled it. The
// leader therefore measures growth in periods that end when the data on a class of drives has changed by an
// eighth. A volume's growth covers the current period and the previous one.

const (
	// periodShare is the inverse of the fraction by which a class's data changes in one period.
	periodShare = 8
	// maxPeriod ends a period in which the data has changed less.
	maxPeriod = 12 * time.Hour

	// The metadata has the baselines of up to maxBaselines volumes per class, each of which has grown by
	// at least minRecordedGrowth bytes.
	maxBaselines      = 5
	minRecordedGrowth = 1 << 20
)

// growth tracks the volumes on one class of drives.
type growth struct {
	total             uint64 // bytes of all measured volumes
	previous, current period
}

// A period remembers the state at its start.
type period struct {
	since     time.Time
	total     uint64
	baselines map[chunk.VolumeID]uint64 // bytes, only of the volumes that have changed since
}

func newPeriod(since time.Time, total uint64) period {
	return period{since, total, make(map[chunk.VolumeID]uint64)}
}

func newGrowth(since time.Time) *growth {
	return &growth{previous: newPeriod(since, 0), current: newPeriod(since, 0)}
}

// remember sets the baseline of a volume, unless it has one.
func (p period) remember(id chunk.VolumeID, bytes uint64) {
	if _, known := p.baselines[id]; !known {
		p.baselines[id] = bytes
	}
}

// add counts a volume whose earlier size on this class is unknown.
func (g *growth) add(id chunk.VolumeID, bytes uint64, created time.Time) {
	g.total += bytes
	g.current.total += bytes
	if created.After(g.previous.since) {
		g.previous.remember(id, 0)
	}
}

// change counts a new measurement of a volume.
func (g *growth) change(id chunk.VolumeID, before, after uint64) {
	if before == after {
		return
	}
	g.total = g.total - before + after
	g.previous.remember(id, before)
	g.current.remember(id, before)
}

// advance starts the next period if the current one is over.
func (g *growth) advance(now time.Time) {
	changed := max(g.total, g.current.total) - min(g.total, g.current.total)
	if changed > g.total/periodShare || now.Sub(g.current.since) > maxPeriod {
		g.previous, g.current = g.current, newPeriod(now, g.total)
	}
}

// of returns the growth of a volume that now uses some bytes, or 0 if it has shrunk.
func (g *growth) of(id chunk.VolumeID, bytes uint64) uint64 {
	if baseline, changed := g.previous.baselines[id]; changed && bytes > baseline {
		return bytes - baseline
	}
	return 0
}

// growthOn returns the tracker of a class.
func (l *Ledger) growthOn(class string) *growth {
	if l.growth[class] == nil {
		l.growth[class] = newGrowth(l.began)
	}
	return l.growth[class]
}

// ResumeGrowth continues from the baselines that an earlier leader has recorded.
func (l *Ledger) ResumeGrowth(recorded []fsm.Growth) {
	for _, class := range recorded {
		g := l.growthOn(class.Class)
		g.previous.since = time.UnixMicro(int64(class.Since))
		for _, b := range class.Baselines {
			g.previous.remember(b.Volume, b.Bytes)
		}
	}
}

// trackGrowth counts a measurement that is about to be stored.
func (l *Ledger) trackGrowth(id chunk.VolumeID, now Volume) {
	before, found := l.found[id]
	switch {
	case found && before.Class != now.Class: // it was deleted, or its pool has changed its class
		l.growthOn(before.Class).change(id, before.Bytes(), 0)
		l.growthOn(now.Class).add(id, now.Bytes(), now.Created)
	case !found && l.correctAt(id).IsZero():
		l.growthOn(now.Class).add(id, now.Bytes(), now.Created)
	default:
		l.growthOn(now.Class).change(id, before.Bytes(), now.Bytes())
	}
}

// AdvanceGrowth ends the periods that are over, and returns the baselines that the metadata should have.
func (l *Ledger) AdvanceGrowth(now time.Time) (classes []fsm.Growth, known bool) {
	if !l.complete {
		return nil, false
	}

	for _, class := range slices.Sorted(maps.Keys(l.growth)) {
		g := l.growth[class]
		g.advance(now)
		if most := l.grownMost(g); len(most) > 0 {
			classes = append(classes, fsm.Growth{Class: class, Since: uint64(g.previous.since.UnixMicro()), Baselines: most})
		}
	}
	return classes, true
}

// grownMost returns the baselines of the maxBaselines volumes that have grown most, sorted by volume.
func (l *Ledger) grownMost(g *growth) (baselines []fsm.Baseline) {
	type candidate struct {
		fsm.Baseline
		grown uint64
	}
	byGrowth := func(a, b candidate) int {
		return cmp.Or(cmp.Compare(b.grown, a.grown), cmp.Compare(a.Volume, b.Volume))
	}

	var most []candidate
	for id, baseline := range g.previous.baselines {
		bytes := l.found[id].Bytes()
		if bytes < baseline+minRecordedGrowth {
			continue
		}
		next := candidate{fsm.Baseline{Volume: id, Bytes: baseline}, bytes - baseline}
		if rank, _ := slices.BinarySearchFunc(most, next, byGrowth); rank < maxBaselines {
			most = slices.Insert(most[:min(len(most), maxBaselines-1)], rank, next)
		}
	}

	for _, c := range most {
		baselines = append(baselines, c.Baseline)
	}
	slices.SortFunc(baselines, func(a, b fsm.Baseline) int { return cmp.Compare(a.Volume, b.Volume) })
	return baselines
}

// A Footprint is the space of one volume, in bytes of one replica.
type Footprint struct {
	Volume                  chunk.VolumeID
	Bytes, Replaced, Growth uint64
}

// Footprints returns the space of each volume that has data on a class of drives, and the start of the time that
// their growth covers. known is false until all volumes that are available have been measured.
func (l *Ledger) Footprints(class string) (volumes iter.Seq[Footprint], since time.Time, known bool) {
	if !l.complete {
		return nil, time.Time{}, false
	}

	g := l.growthOn(class)
	volumes = func(yield func(Footprint) bool) {
		for id, v := range l.found {
			if v.Class != class {
				continue
			}
			bytes := v.ownBytes() + l.shared.of(v)
			if !yield(Footprint{id, bytes, min(bytes, v.Replaced*chunk.BlockSize), g.of(id, bytes)}) {
				return
			}
		}
	}
	return volumes, g.previous.since, true
}
