package fsm

import (
	"slices"

	"github.com/localsnap/localsnap/chunkserver/chunk"
)

// Copyset IDs are unique in the cluster and count up from 0 without gaps. Each belongs to a range
// of a pool, or is [Unused]. A volume never leaves its range, so a pool grows by adding one, and no
// chunk changes its copyset. An ID is never reused.

const (
	// maxRange is the largest number of copysets in an added range. Its configurations must fit in
	// one Raft log entry.
	maxRange = 1 << 12

	// maxInUse bounds the copysets of all pools together, so that the map of copysets fits in one
	// message to a gateway.
	maxInUse = 1 << 15
)

// AddRange adds a range to a pool, and directs new volumes to it. The number of copysets must be a
// power of two, and their IDs and epochs must be those of [State.NextRange]. The command is Stale
// if they are not.
type AddRange struct {
	Pool     string
	Copysets []chunk.Copyset
}

// DiscardCopysets retires the unknown copysets (see [Unused]), so that the chunkservers delete
// their replicas.
type DiscardCopysets struct{}

// Unused is a range of copyset IDs that belongs to no pool.
type Unused struct {
	Range chunk.CopysetRange

	// Epoch is 0 if the copysets are unknown: chunkservers reported them after a restore of older
	// metadata, and keep their replicas. Otherwise the copysets are retired, and Epoch numbers
	// their final configuration, which has no members.
	Epoch chunk.Epoch
}

var keyUnused = []byte("unused")

// Unused returns the ranges that belong to no pool.
func (s *State) Unused() []Unused {
	unused, _ := lookUp[[]Unused](s.bucket(bucketMeta), keyUnused)
	return slices.Clone(unused) // a Trial caches it
}

func (s *State) setUnused(unused []Unused) {
	putMeta(s, keyUnused, unused)
	s.next(counterPlacement)
}

// PlacementVersion returns a number that changes with every pool, range and copyset. It is 0 if the
// state does not track one.
func (s *State) PlacementVersion() uint64 { return s.last(counterPlacement) }

// updatePlacementVersion accounts for a record that is stored or removed.
func (s *State) updatePlacementVersion(r any) {
	switch r.(type) {
	case pool, copyset:
		if s.Format() >= 6 {
			s.next(counterPlacement)
		}
	}
}

// AllCopysets returns all copysets of the cluster, indexed by ID. Those of [Unused] ranges have no
// members.
func (s *State) AllCopysets() []chunk.Copyset {
	copysets := make([]chunk.Copyset, s.endOfRanges())
	for _, u := range s.Unused() {
		for id := u.Range.First; id < u.Range.End(); id++ {
			copysets[id] = chunk.Copyset{ID: id, Epoch: u.Epoch}
		}
	}
	for set := range s.copysetRecords() {
		copysets[set.ID] = set.Copyset
	}
	return copysets
}

// FirstRange returns the range of the default pool that starts at ID 0. It is empty in a new
// cluster.
func (s *State) FirstRange() chunk.CopysetRange {
	p, _ := s.pool(DefaultPool)
	return chunk.CopysetRange{Count: p.Copysets}
}

// RangeOf returns the copysets that store a volume.
func (s *State) RangeOf(v Volume) chunk.CopysetRange { return v.Range.OrFirst(s.FirstRange().Count) }

// rangeForNew returns the Volume.Range of a new volume in a pool.
func (s *State) rangeForNew(name string) chunk.CopysetRange {
	if p, _ := s.pool(name); len(p.Added) > 0 {
		return p.Added[len(p.Added)-1]
	}
	return chunk.CopysetRange{}
}

// endOfRanges returns the lowest copyset ID that was never assigned.
func (s *State) endOfRanges() (end chunk.CopysetID) {
	for _, p := range all[pool](s) {
		end = max(end, p.describe().Newest().End())
	}
	for _, u := range s.Unused() {
		end = max(end, u.Range.End())
	}
	return end
}

// NextRange returns the first ID of the next range, the epoch in which its copysets begin, and the
// largest number of copysets that it may have.
func (s *State) NextRange() (first chunk.CopysetID, epoch chunk.Epoch, limit int) {
	first = s.endOfRanges()
	inUse := int(first)
	for _, u := range s.Unused() {
		inUse -= u.Range.Count
	}
	return first, chunk.Epoch(s.Revived() + 1), min(maxRange, maxInUse-inUse, maxCopysets-int(first))
}

// CheckNewRange returns an error if the cluster cannot add a range now.
func (s *State) CheckNewRange() error {
	switch {
	case s.Format() < 6:
		return errNotUpgraded
	case s.FirstRange().Count == 0:
		return refuse(BadStatus, "the default pool is waiting for its first drives: add or start them, or change its class or replica count with localsnap pool set default")
	case len(s.AllSeeking()) > 0 || slices.ContainsFunc(s.Chunkservers(), func(cs Chunkserver) bool { return cs.Unreported }):
		return refuse(BadStatus, "the cluster was restored, and not all drives have reported their replicas: run localsnap doctor to list them")
	}
	return s.checkUpgraded()
}

func (c AddRange) apply(s *State) (any, error) {
	p, err := s.pool(c.Pool)
	if err != nil {
		return nil, err
	}
	if err := s.CheckNewRange(); err != nil {
		return nil, err
	}
	return nil, s.addRange(p, c.Copysets)
}

// addRange stores p with a new range of copysets.
func (s *State) addRange(p pool, copysets []chunk.Copyset) error {
	first, epoch, limit := s.NextRange()
	n := len(copysets)
	if n == 0 || n&(n-1) != 0 || n > limit {
		return refuse(InvalidArgument, "range of %d copysets for pool %s: must be a power of two up to %d", n, p.Name, limit)
	}
	for i, set := range copysets {
		if set.ID != first+chunk.CopysetID(i) || set.Epoch != epoch {
			return refuse(Stale, "copyset %d with epoch %d cannot be at position %d of a range that begins with copyset %d in epoch %d", set.ID, set.Epoch, i, first, epoch)
		}
		if err := s.checkMembers(set); err != nil {
			return err
		}
	}
	p.Added = append(slices.Clip(p.Added), chunk.CopysetRange{First: first, Count: n})
	put(s, p)
	for _, set := range copysets {
		put(s, copyset{Pool: p.Name, Copyset: set})
	}
	s.setMeta(metaUsesPools, 1)
	return nil
}

// reserveUnknown records the IDs below end that the state has never assigned as unknown. They can
// exist only after a restore.
func (s *State) reserveUnknown(end chunk.CopysetID) {
	if first := s.endOfRanges(); s.Revived() > 0 && end > first {
		s.setUnused(append(s.Unused(), Unused{Range: chunk.CopysetRange{First: first, Count: int(end - first)}}))
	}
}

func (DiscardCopysets) apply(s *State) (any, error) {
	unused := s.Unused()
	if !slices.ContainsFunc(unused, func(u Unused) bool { return u.Epoch == 0 }) {
		return nil, nil
	}
	if !s.Settled() { // until then, chunkservers may know higher epochs
		return nil, refuse(BadStatus, "the cluster was restored and is waiting for its drives: run localsnap doctor to list them")
	}
	if err := s.checkAdopted(s.isUnknown); err != nil {
		return nil, err
	}
	for i := range unused {
		if unused[i].Epoch == 0 {
			unused[i].Epoch = chunk.Epoch(s.Revived() + 1)
		}
	}
	s.setUnused(unused)
	return nil, nil
}
