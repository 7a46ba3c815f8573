package cluster

import (
	"fmt"
	"slices"

	"github.com/hashicorp/raft"
)

// The pages of a damaged log can hold a deposed leader's entries, while the entries that replaced them are lost. So a
// mark that calls an index committed does not prove that the entry found for that index is the committed one. The
// mark must come from an entry that was in the same log. By Raft's log matching, that is certain in three cases:
//
//   - Both entries have the same term, because a leader never overwrites its own entries.
//   - They are neighbors on one page or in one frame of the journal, because each is written from one version of the log.
//   - The second is the first entry of the very next term, and the first one's term has a committed entry.

// remnants are the entries with valid marks that a damaged log still has.
type remnants struct {
	byIndex   map[uint64]*remnant
	last      uint64            // the highest index
	committed map[uint64]uint64 // the highest commit index in the marks of each term
}

type remnant struct {
	raft.Log
	ambiguous bool // an entry of another term has the same index
	linked    bool // it follows its predecessor on one page or in one frame
}

func collectRemnants(runs [][]raft.Log) remnants {
	r := remnants{byIndex: map[uint64]*remnant{}, committed: map[uint64]uint64{}}
	for _, run := range runs {
		var previous uint64
		for _, entry := range run {
			committed, marked, intact := checkMark(&entry)
			if !marked || !intact {
				continue
			}

			if r.byIndex[entry.Index] == nil {
				r.byIndex[entry.Index] = &remnant{Log: entry}
			}
			known := r.byIndex[entry.Index]
			known.ambiguous = known.ambiguous || known.Term != entry.Term
			known.linked = known.linked || previous+1 == entry.Index
			previous = entry.Index

			r.last = max(r.last, entry.Index)
			r.committed[entry.Term] = max(r.committed[entry.Term], committed)
		}
	}
	return r
}

// runAfter returns the consecutive entries after the one with an index and a term, and the reason why they end.
func (r remnants) runAfter(index, term uint64) (run []*remnant, reason string) {
	for next := index + 1; next <= r.last; next++ {
		entry := r.byIndex[next]
		switch {
		case entry == nil:
			return run, fmt.Sprintf("entry %d is lost", next)
		case entry.ambiguous:
			return run, fmt.Sprintf("entry %d exists from two leaders", next)
		case entry.Term < term:
			return run, fmt.Sprintf("entry %d is from an earlier leader", next)
		}
		run, term = append(run, entry), entry.Term
	}
	return run, "no later entry was found"
}

// committedAfter is like runAfter, but returns only the entries that are proven to be committed. The given entry must be.
func (r remnants) committedAfter(index, term uint64) (proven []*remnant, reason string) {
	run, reason := r.runAfter(index, term)
	established := map[uint64]bool{term: true} // the terms that have a committed entry
	for _, entry := range run {
		if r.committed[entry.Term] >= entry.Index {
			established[entry.Term] = true
		}
	}

	// Carry the commit index backward, for as long as each entry was in the same log as its successor.
	proven = run
	var committed uint64
	for i, entry := range slices.Backward(run) {
		if i+1 < len(run) && !run[i+1].follows(entry, established[entry.Term]) {
			committed = 0
		}
		committed = max(committed, r.committed[entry.Term])
		if committed < entry.Index {
			proven, reason = run[:i], fmt.Sprintf("entry %d is not known to be committed", entry.Index)
		}
	}
	return proven, reason
}

// follows reports whether e was certainly in the same log as the entry before it. established says whether
// that entry's term has a committed entry.
func (e *remnant) follows(before *remnant, established bool) bool {
	if e.linked || e.Term == before.Term {
		return true
	}
	beginsNextTerm := e.Type == raft.LogNoop && e.Term == before.Term+1
	return beginsNextTerm && established
}

// members returns the newest membership, given the newest snapshot or a zero one. It is not certain if
// an entry after it is lost or ambiguous.
func (r remnants) members(snapshot raft.SnapshotMeta) (members []raft.Server, certain bool) {
	certain = r.last > 0
	for index := r.last; index > snapshot.Index; index-- {
		entry := r.byIndex[index]
		if entry == nil || entry.ambiguous {
			certain = false
		}
		if entry != nil && entry.Type == raft.LogConfiguration {
			return raft.DecodeConfiguration(entry.Data).Servers, certain
		}
	}
	return snapshot.Configuration.Servers, certain && snapshot.Index > 0
}
