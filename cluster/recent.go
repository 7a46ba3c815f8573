package cluster

import (
	"crypto/sha256"
	"encoding/binary"
	"slices"
	"sort"
	"sync"

	"github.com/hashicorp/raft"
)

// maxRecent is the number of commands that a member remembers for comparisons. It forgets the older half
// when it has that many.
const maxRecent = 1 << 16

// A span is a range of log entries: those after the index After, up to and including Last.
type span struct{ After, Last uint64 }

func (s span) empty() bool { return s.Last <= s.After }

func (s span) intersect(other span) span {
	return span{max(s.After, other.After), min(s.Last, other.Last)}
}

// A checksum identifies the commands that a member has applied in a span. The zero value states nothing.
type checksum struct {
	span
	Sum uint64
}

// recentCommands remembers the commands that this process has applied. It is kept in memory only, and is
// safe for concurrent use.
type recentCommands struct {
	mu       sync.Mutex
	covered  span // commands holds every command in it
	commands []recentCommand
	total    uint64 // sum of the hashes of all commands so far
}

type recentCommand struct {
	index  uint64
	before uint64 // the total before this command
}

// add records the entries that Raft passes to the state machine. The entries between them are no commands.
func (r *recentCommands) add(logs []*raft.Log) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.covered.empty() {
		r.covered.After = logs[0].Index - 1
	}
	for _, l := range logs {
		r.covered.Last = max(r.covered.Last, l.Index)
		if l.Type != raft.LogCommand {
			continue
		}
		if len(r.commands) == maxRecent {
			r.covered.After = r.commands[maxRecent/2-1].index
			r.commands = slices.Delete(r.commands, 0, maxRecent/2)
		}
		r.commands = append(r.commands, recentCommand{l.Index, r.total})
		r.total += hashCommand(l)
	}
}

// hashCommand includes the data, because two leaders of one term can write different commands at one index.
func hashCommand(l *raft.Log) uint64 {
	h := sha256.New()
	h.Write(binary.BigEndian.AppendUint64(binary.BigEndian.AppendUint64(nil, l.Index), l.Term))
	h.Write(l.Data)
	return binary.BigEndian.Uint64(h.Sum(nil))
}

// skip records that the entries in s have been applied, and are no commands. It does nothing unless s
// continues the covered span.
func (r *recentCommands) skip(s span) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if !r.covered.empty() && r.covered.Last == s.After {
		r.covered.Last = s.Last
	}
}

// forget empties r, because a snapshot has replaced the state.
func (r *recentCommands) forget() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.covered, r.commands = span{}, nil
}

// known returns the span about which r can answer.
func (r *recentCommands) known() span {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.covered
}

// checksum returns the checksum of the part of s that r covers.
func (r *recentCommands) checksum(s span) checksum {
	r.mu.Lock()
	defer r.mu.Unlock()
	s = s.intersect(r.covered)
	if s.empty() {
		return checksum{}
	}
	return checksum{s, r.totalLocked(s.Last) - r.totalLocked(s.After)}
}

// totalLocked returns the sum of the hashes of the commands up to index.
func (r *recentCommands) totalLocked(index uint64) uint64 {
	next := sort.Search(len(r.commands), func(i int) bool { return r.commands[i].index > index })
	if next == len(r.commands) {
		return r.total
	}
	return r.commands[next].before
}

// contradicts reports whether another member's checksum proves that it has applied other commands.
func (r *recentCommands) contradicts(theirs checksum) bool {
	mine := r.checksum(theirs.span)
	return mine.span == theirs.span && mine.Sum != theirs.Sum
}
