// Package usage holds the space that each volume takes, and decides which volumes the leader measures next.
// It has no clock, lock or connection, so a test can give it a million volumes.
//
// Chunkservers report which volumes have changed, and the leader then measures those. It measures
// all volumes at the start of a term, and whenever a primary changes or reconnects, because changes
// may have gone unreported. Volumes in a range with a disconnected primary keep their last result,
// and do not delay the others.
//
// Only [Ledger.MarkAllStale], [Ledger.Footprints] and [Ledger.AdvanceGrowth] take a time that follows the number of volumes.
package usage

import (
	"maps"
	"slices"
	"time"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/space"
)

// A Volume is the result of a measurement.
type Volume struct {
	User     string
	Root     chunk.VolumeID
	Copysets chunk.CopysetRange
	Lives    space.Lives
	Shared   uint64 // blocks
	Part     uint64 // blocks; see space.Lives.Blocks
	Divided  uint64 // the blocks of Part that are shared; see space.Lives.SharedParts
	First    uint64 // the shared blocks that count for it in a total; see there
	Replaced uint64 // the blocks of Part that its current content does not include
	Class    string // of its pool
	Created  time.Time
}

// Bytes returns the volume's part of the space, counting one replica.
func (v Volume) Bytes() uint64 { return v.Part * chunk.BlockSize }

// ownBytes returns the space of the blocks that the volume shares with no other.
func (v Volume) ownBytes() uint64 { return (v.Part - v.Divided) * chunk.BlockSize }

// storedBytes returns what the volume adds to the space of its family. No flatten changes it.
func (v Volume) storedBytes() uint64 { return v.ownBytes() + v.First*chunk.BlockSize }

// A backlog holds volumes that wait for their measurement. Each has the time at which its result was last correct, or
// the zero time if it has had no result in this term.
type backlog map[chunk.VolumeID]time.Time

// add adds a volume, unless b has it with an earlier time.
func (b backlog) add(id chunk.VolumeID, correctAt time.Time) {
	if known, waits := b[id]; !waits || correctAt.Before(known) {
		b[id] = correctAt
	}
}

// A Ledger belongs to one term of a leader. It is not safe for concurrent use.
type Ledger struct {
	began    time.Time // of the term
	lastPoll time.Time // all earlier changes are marked
	complete bool      // every volume has been measured or deferred at least once

	found   map[chunk.VolumeID]Volume                  // the volumes that have data
	clones  map[chunk.VolumeID]map[chunk.VolumeID]bool // by root: the other volumes in found that have this root
	byUser  sums[string]                               // of the unshared blocks in found
	shared  sharedSpace                                // of the others
	byRange sums[chunk.CopysetRange]                   // of found
	growth  map[string]*growth                         // by class; see growth.go

	altered  backlog // reported by a chunkserver; these come first
	stale    backlog // may have changed without a report
	families backlog // roots whose volumes divide their shared blocks differently now; these come last
	deferred backlog // in an offline range

	pending map[chunk.CopysetRange]bool // the ranges with volumes that could not be measured in this term yet
}

// New returns the ledger of a term.
func New(began time.Time) *Ledger {
	return &Ledger{
		began: began,
		found: make(map[chunk.VolumeID]Volume), clones: make(map[chunk.VolumeID]map[chunk.VolumeID]bool),
		byUser: make(sums[string]), byRange: make(sums[chunk.CopysetRange]), growth: make(map[string]*growth),
		altered: make(backlog), stale: make(backlog), families: make(backlog), deferred: make(backlog),
		pending: make(map[chunk.CopysetRange]bool), shared: newSharedSpace(),
	}
}

// Lives returns the lifetimes of a volume's blocks, and the time at which they were last correct. That time is zero
// until the volume has been measured.
func (l *Ledger) Lives(id chunk.VolumeID) (_ space.Lives, correctAt time.Time) {
	v, hasData := l.found[id]
	correctAt = l.correctAt(id)
	if at, changed := l.families[v.Root]; hasData && changed && at.Before(correctAt) {
		correctAt = at
	}
	return v.Lives, correctAt
}

// correctAt returns the time at which a volume's own blocks were last known.
func (l *Ledger) correctAt(id chunk.VolumeID) time.Time {
	earliest := l.lastPoll
	for _, b := range []backlog{l.altered, l.stale, l.deferred} {
		if at, waits := b[id]; waits && at.Before(earliest) {
			earliest = at
		}
	}
	return earliest
}

// ByUser returns the bytes of each user's volumes. known is false until all volumes have been measured.
func (l *Ledger) ByUser() (bytes map[string]uint64, known bool) {
	if !l.complete {
		return nil, false
	}

	shared := l.shared.byUser()
	bytes = make(map[string]uint64, len(l.byUser))
	for user, sum := range l.byUser {
		bytes[user] = sum.bytes + shared[user].bytes
	}
	return bytes, true
}

// ByRange is like ByUser for the given ranges. It omits a range until all its volumes have been measured.
func (l *Ledger) ByRange(ranges []chunk.CopysetRange) (bytes map[chunk.CopysetRange]uint64, known bool) {
	if !l.complete {
		return nil, false
	}

	bytes = make(map[chunk.CopysetRange]uint64)
	for _, r := range ranges {
		if !l.pending[r] {
			bytes[r] = l.byRange[r].bytes
		}
	}
	return bytes, true
}

// MarkAllStale schedules all volumes that have data or were deferred. The caller must pass the others to MarkStale.
func (l *Ledger) MarkAllStale() {
	for id, correctAt := range l.deferred {
		l.stale.add(id, correctAt)
	}
	clear(l.deferred)

	for id := range l.found { // it may have been deleted
		l.stale.add(id, l.lastPoll)
	}
}

// MarkStale schedules volumes for measurement.
func (l *Ledger) MarkStale(ids ...chunk.VolumeID) {
	for _, id := range ids {
		l.stale.add(id, l.lastPoll)
	}
}

// MarkAltered schedules volumes for measurement, ahead of the stale ones.
func (l *Ledger) MarkAltered(ids ...chunk.VolumeID) {
	for _, id := range ids {
		l.altered.add(id, l.lastPoll)
	}
}

// Polled records that all changes before a time have been marked.
func (l *Ledger) Polled(began time.Time) { l.lastPoll = began }

// Busy reports whether volumes wait for their measurement, other than deferred ones.
func (l *Ledger) Busy() bool { return len(l.altered)+len(l.stale)+len(l.families) > 0 }

// Next returns up to limit volumes to measure, and some of their roots. The caller passes each to Store, Forget or Defer.
// online has the ranges that the caller can measure.
func (l *Ledger) Next(online map[chunk.CopysetRange]bool, limit int) (ids []chunk.VolumeID) {
	if len(l.stale) == 0 {
		l.complete = true
		maps.DeleteFunc(l.pending, func(r chunk.CopysetRange, _ bool) bool { return online[r] })
		l.markFamilies()
	}

	for id := range l.altered {
		if len(ids) == limit {
			return l.withRoots(ids)
		}
		ids = append(ids, id)
	}
	for id := range l.stale {
		if len(ids) == limit {
			return ids
		}
		if _, chosen := l.altered[id]; !chosen {
			ids = append(ids, id)
		}
	}
	return ids
}

// withRoots adds the altered roots of some volumes. When an image is purged, a clone becomes the first owner of its
// blocks. They would count twice if the image had to wait for a later batch.
func (l *Ledger) withRoots(ids []chunk.VolumeID) []chunk.VolumeID {
	for _, id := range ids {
		v, hasData := l.found[id]
		if _, waits := l.altered[v.Root]; hasData && waits && !slices.Contains(ids, v.Root) {
			ids = append(ids, v.Root)
		}
	}
	return ids
}

// markFamilies schedules the members of the changed families. Until now, each change has marked only its family. So
// the changes of all members together cost one more measurement of each.
func (l *Ledger) markFamilies() {
	for root, correctAt := range l.families {
		if _, hasData := l.found[root]; hasData {
			l.stale.add(root, correctAt)
		}
		for id := range l.clones[root] {
			l.stale.add(id, correctAt)
		}
	}
	clear(l.families)
}

// Defer postpones the measurement of a volume in the offline range r until the next MarkAllStale.
func (l *Ledger) Defer(id chunk.VolumeID, r chunk.CopysetRange) {
	correctAt := l.correctAt(id)
	delete(l.altered, id)
	delete(l.stale, id)
	l.deferred[id] = correctAt
	l.pending[r] = l.pending[r] || correctAt.IsZero()
}

// Forget removes a volume that no longer exists.
func (l *Ledger) Forget(id chunk.VolumeID) { l.Store(id, Volume{Root: l.found[id].Root}) }

// Store stores a measurement. If the volume's shared blocks have changed, its relatives are measured again.
func (l *Ledger) Store(id chunk.VolumeID, now Volume) {
	// The first measurement in a term shows no change, unless the volume was reported after the term's first poll.
	mayHaveChanged := !l.correctAt(id).IsZero() || !l.altered[id].IsZero()
	if mayHaveChanged && l.found[id].Shared != now.Shared {
		l.families.add(now.Root, l.lastPoll)
	}

	l.trackGrowth(id, now)
	delete(l.altered, id)
	delete(l.stale, id)

	l.remove(id)
	if len(now.Lives) > 0 {
		l.insert(id, now)
	}
}

func (l *Ledger) insert(id chunk.VolumeID, v Volume) {
	l.found[id] = v
	l.byUser.add(v.User, v.ownBytes())
	l.shared.add(v)
	l.byRange.add(v.Copysets, v.storedBytes())
	if id == v.Root {
		return
	}

	if l.clones[v.Root] == nil {
		l.clones[v.Root] = make(map[chunk.VolumeID]bool)
	}
	l.clones[v.Root][id] = true
}

func (l *Ledger) remove(id chunk.VolumeID) {
	v, hasData := l.found[id]
	if !hasData {
		return
	}

	delete(l.found, id)
	l.byUser.subtract(v.User, v.ownBytes())
	l.shared.subtract(v)
	l.byRange.subtract(v.Copysets, v.storedBytes())
	delete(l.clones[v.Root], id)
	if len(l.clones[v.Root]) == 0 {
		delete(l.clones, v.Root)
	}
}

// sums has the total of each key that has a volume.
type sums[K comparable] map[K]sum

type sum struct {
	volumes int
	bytes   uint64
}

func (s sums[K]) add(key K, bytes uint64) { s[key] = sum{s[key].volumes + 1, s[key].bytes + bytes} }

func (s sums[K]) subtract(key K, bytes uint64) {
	s[key] = sum{s[key].volumes - 1, s[key].bytes - bytes}
	if s[key].volumes == 0 {
		delete(s, key)
	}
}
