package coordinator

import (
	"cmp"
	"context"
	"maps"
	"reflect"
	"slices"
	"time"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/cluster"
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

// growthOn returns the tracker of a class. mu must be held.
func (s *spaces) growthOn(class string) *growth {
	if s.growth[class] == nil {
		s.growth[class] = newGrowth(s.began)
	}
	return s.growth[class]
}

// loadGrowth continues from the baselines that an earlier leader has recorded.
func (s *spaces) loadGrowth() error {
	return s.node.ReadLocal(func(state *fsm.State) error {
		s.mu.Lock()
		defer s.mu.Unlock()
		s.recorded = state.Growth()
		for _, class := range s.recorded {
			g := s.growthOn(class.Class)
			g.previous.since = time.UnixMicro(int64(class.Since))
			for _, b := range class.Baselines {
				g.previous.remember(b.Volume, b.Bytes)
			}
		}
		return nil
	})
}

// trackGrowth counts a measurement that is about to be stored. mu must be held.
func (s *spaces) trackGrowth(id chunk.VolumeID, now taken) {
	before, found := s.found[id]
	switch {
	case found && before.class != now.class: // it was deleted, or its pool has changed its class
		s.growthOn(before.class).change(id, before.bytes(), 0)
		s.growthOn(now.class).add(id, now.bytes(), now.created)
	case !found && s.correctAt(id).IsZero():
		s.growthOn(now.class).add(id, now.bytes(), now.created)
	default:
		s.growthOn(now.class).change(id, before.bytes(), now.bytes())
	}
}

// advanceGrowth ends the periods that are over, and returns the baselines that the metadata should have.
func (s *spaces) advanceGrowth() (classes []fsm.Growth, known bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if !s.complete {
		return nil, false
	}
	for _, class := range slices.Sorted(maps.Keys(s.growth)) {
		g := s.growth[class]
		g.advance(time.Now())
		grown := func(b fsm.Baseline) uint64 { return g.of(b.Volume, s.found[b.Volume].bytes()) }
		byID := func(a, b fsm.Baseline) int { return cmp.Compare(a.Volume, b.Volume) }
		var most []fsm.Baseline
		for id, bytes := range g.previous.baselines {
			if b := (fsm.Baseline{Volume: id, Bytes: bytes}); grown(b) >= minRecordedGrowth {
				most = append(most, b)
			}
		}
		slices.SortFunc(most, func(a, b fsm.Baseline) int { return cmp.Or(cmp.Compare(grown(b), grown(a)), byID(a, b)) })
		most = most[:min(len(most), maxBaselines)]
		slices.SortFunc(most, byID)
		if len(most) > 0 {
			classes = append(classes, fsm.Growth{Class: class, Since: uint64(g.previous.since.UnixMicro()), Baselines: most})
		}
	}
	return classes, true
}

// recordGrowth updates the baselines in the metadata. They stay the same while the same volumes grow.
func (s *spaces) recordGrowth(ctx context.Context) error {
	classes, known := s.advanceGrowth()
	if !known || reflect.DeepEqual(classes, s.recorded) {
		return nil
	}
	supported := false
	err := s.node.ReadLocal(func(state *fsm.State) error {
		supported = state.Format() >= 9
		return nil
	})
	if err != nil || !supported {
		return err
	}
	if _, err := s.node.Apply(ctx, fsm.RecordGrowth{Classes: classes}); err != nil {
		return err
	}
	s.recorded = classes
	return nil
}

// Footprints returns the space of each volume that has data on a class of drives, and the time that their
// growth covers. known is false until all volumes that are available have been measured.
func (c *Coordinator) Footprints(class string) (volumes []cluster.Footprint, period time.Duration, known bool) {
	l, err := c.current()
	if err != nil {
		return nil, 0, false
	}
	s := l.spaces
	s.mu.Lock()
	defer s.mu.Unlock()
	if !s.complete {
		return nil, 0, false
	}
	g := s.growthOn(class)
	for id, v := range s.found {
		if v.class == class {
			volumes = append(volumes, cluster.Footprint{Volume: id, Bytes: v.bytes(), Replaced: v.replaced * chunk.BlockSize, Growth: g.of(id, v.bytes())})
		}
	}
	return volumes, max(0, time.Since(g.previous.since)), true
}
