package fleet

import (
	"cmp"
	"slices"
	"time"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/fsm"
)

// A span is a range of copysets, with the requirements of its pool.
type span struct {
	chunk.CopysetRange
	class    string
	replicas int
	restored bool // class and replicas must not remove any replica; see fsm.Pool
	machines int  // see fsm.Pool

	// weight is the load of one replica, in arbitrary units (see weigh). Unless measured is set, it
	// is a guess that does not justify moving data.
	weight   float64
	measured bool
}

// spansOf returns the ranges of all pools, sorted by ID.
func spansOf(pools []fsm.Pool) (spans []span) {
	for _, p := range pools {
		for _, r := range p.Ranges {
			spans = append(spans, span{CopysetRange: r, class: p.Class, replicas: p.Replicas, restored: p.Restored, machines: p.Machines})
		}
	}
	slices.SortFunc(spans, func(a, b span) int { return cmp.Compare(a.First, b.First) })
	return spans
}

// findSpan returns the span that contains a copyset. ok is false if the ID is unused.
func findSpan(spans []span, id chunk.CopysetID) (s span, ok bool) {
	for len(spans) > 1 {
		if half := len(spans) / 2; id < spans[half].First {
			spans = spans[:half]
		} else {
			spans = spans[half:]
		}
	}
	if len(spans) == 0 || !spans[0].Contains(id) {
		return s, false
	}
	return spans[0], true
}

// span returns the span of a copyset. An outlook without spans describes a single pool.
func (o *outlook) span(id chunk.CopysetID) span {
	if s, ok := findSpan(o.spans, id); ok {
		return s
	}
	return span{replicas: o.copies, weight: 1, measured: true}
}

// wanted returns the number of replicas that a copyset should have. That is the count of its pool,
// unless the count was restored and would remove replicas.
func (o *outlook) wanted(config chunk.Copyset) int {
	s := o.span(config.ID)
	if s.restored {
		return max(s.replicas, config.ReplicaCount())
	}
	return s.replicas
}

// misplaced reports whether a replica must move because its chunkserver is of another class.
func (o *outlook) misplaced(config chunk.Copyset, id chunk.ChunkserverID) bool {
	s := o.span(config.ID)
	return !s.restored && o.chunkservers[id].class != s.class
}

// learnPools reads the pools and their copysets, and reports whether any copyset has changed.
func (f *Fleet) learnPools(now time.Time, state *fsm.State) (changed bool) {
	version := state.PlacementVersion()
	if version != 0 && version <= f.version { // concurrent readers may deliver states out of order
		return false
	}
	copysets := state.AllCopysets()
	changed = !slices.EqualFunc(f.copysets, copysets, func(a, b chunk.Copyset) bool { return a.Epoch == b.Epoch })
	if changed {
		f.changes++
		f.recordMembers(copysets)
		f.recordDepartures(now, copysets)
		f.positions.learn(state, f.copysets, copysets)
	}
	f.version, f.copysets, f.pools = version, copysets, state.AllPools()
	if !state.UsesPools() {
		f.pools[0].Replicas = f.cfg.Copies
	}
	f.spans = spansOf(f.pools)
	return changed
}

// recordMembers notes that the members of changed copysets may have a record of them from now on. A
// member also receives configurations from its primary, so it must be told when it leaves, even if
// it was never told that it had joined.
func (f *Fleet) recordMembers(copysets []chunk.Copyset) {
	for _, config := range copysets {
		if int(config.ID) < len(f.copysets) && f.copysets[config.ID].Epoch == config.Epoch {
			continue
		}
		for _, m := range config.Members {
			if s := f.sessions[m.Chunkserver]; s != nil {
				s.stores[config.ID] = true
			}
		}
	}
}

// Reconfigure returns the command that commits configurations of any pools.
func (f *Fleet) Reconfigure(configs []chunk.Copyset) fsm.Reconfigure {
	return fsm.Reconfigure{Copysets: configs}
}

// Version returns the [fsm.State.PlacementVersion] of the copysets that the Fleet has learned.
func (f *Fleet) Version() uint64 { return f.version }

// Ranges returns the ranges of all pools, sorted by ID.
func (f *Fleet) Ranges() []chunk.CopysetRange {
	ranges := make([]chunk.CopysetRange, len(f.spans))
	for i, s := range f.spans {
		ranges[i] = s.CopysetRange
	}
	return ranges
}

// FirstRange returns the range that begins with copyset 0. It is empty in a new cluster.
func (f *Fleet) FirstRange() chunk.CopysetRange {
	s, _ := findSpan(f.spans, 0)
	return s.CopysetRange
}

// inUse reports whether a copyset belongs to a pool.
func (f *Fleet) inUse(id chunk.CopysetID) bool {
	_, ok := findSpan(f.spans, id)
	return ok
}

// class returns the class of a chunkserver. Its session knows that before the metadata can store
// it.
func (f *Fleet) class(id chunk.ChunkserverID) string {
	if s := f.sessions[id]; s != nil {
		return s.class()
	}
	return f.metadata(id).Class
}

// class returns the class that a chunkserver reported, as the metadata stores it.
func (s *Session) class() string {
	if s.Said.Class == fsm.DefaultClass {
		return ""
	}
	return s.Said.Class
}
