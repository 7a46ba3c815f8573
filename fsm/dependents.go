package fsm

import (
	"iter"

	"github.com/localsnap/localsnap/chunkserver/chunk"
)

// The dependents of a volume are the unflattened clones of its snapshots, including those in /RecycleBin. A volume can
// have very many, so a command counts them, or stops at the first one that decides.

// dependentGroups returns the groups of byParent that hold the dependents of v.
func (s *State) dependentGroups(v Volume) (groups []string) {
	for _, snapshots := range []string{visible(v.ID), made(v.ID), hidden(v.ID)} {
		for _, id := range s.uuids(bySeq, snapshots) {
			groups = append(groups, children(id, true), children(id, false))
		}
	}
	return groups
}

// dependents iterates over the dependents of v. The caller must not change the state meanwhile.
func (s *State) dependents(v Volume) iter.Seq[chunk.VolumeID] {
	return func(yield func(chunk.VolumeID) bool) {
		more := true
		for _, group := range s.dependentGroups(v) {
			s.scan(byParent, group, "", func(key, _ []byte) bool {
				more = yield(chunk.VolumeID(fromNumber(key)))
				return more
			})
			if !more {
				return
			}
		}
	}
}

func (s *State) countDependents(v Volume) (count int) {
	for _, group := range s.dependentGroups(v) {
		count += s.count(byParent, group)
	}
	return count
}

// nameDependents names the first of the count dependents of v, for a message.
func (s *State) nameDependents(v Volume, count int) string {
	var paths []string
	for id := range s.dependents(v) {
		paths = append(paths, s.volume(id).Path)
		if len(paths) == maxAbridged {
			break
		}
	}
	return abridgeFirst(paths, count)
}
