package cluster

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"hash/crc32"
	"maps"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/hashicorp/raft"

	"github.com/localsnap/localsnap/fsm"
)

// A tally counts events by their kind.
type tally map[string]int

func (t *tally) add(more tally) {
	if *t == nil {
		*t = make(tally)
	}
	for kind, n := range more {
		(*t)[kind] += n
	}
}

// refereeKeys is the number of registers that the clients write.
const refereeKeys = 4

// A referee checks the invariants of Raft and of its clients while a trial runs, and records its events:
//
//   - Each term has at most one leader, and a member's stored term never falls.
//   - Two logs that have an entry of the same index and term agree up to that entry.
//   - All members apply the same entry at each index.
//   - A member applies only entries that are durable on its own disk.
//   - An acknowledged write has been applied, and a rejected one never is.
//   - A read sees exactly the applied writes up to some entry. That entry is no older than any write that
//     was acknowledged, or seen by a read, before the read began.
type referee struct {
	began time.Time

	mu         sync.Mutex
	events     bytes.Buffer
	violations []string
	counts     tally
	leaders    map[uint64]string // by term
	terms      map[string]uint64 // the last that each member has stored
	stored     map[entryID]storedEntry
	flushed    map[entryID][]string    // the members on whose disks each entry has been durable
	history    map[uint64]appliedEntry // by index
	writes     map[string]*clientWrite // by their command, in each of its encodings
	visible    uint64                  // index of the newest write that a client knows to be applied
}

type entryID struct{ index, term uint64 }

type storedEntry struct {
	sum          uint32
	previousTerm uint64 // 0 if unknown
}

// An appliedEntry is zero for an entry that Raft does not pass to the state machine.
type appliedEntry struct {
	term uint64
	data string
}

type clientWrite struct {
	key      uint64
	value    string
	index    uint64 // 0 until a member has applied it
	rejected bool
}

func newReferee() *referee {
	return &referee{
		began: time.Now(), counts: make(tally), leaders: make(map[uint64]string), terms: make(map[string]uint64),
		stored: make(map[entryID]storedEntry), flushed: make(map[entryID][]string),
		history: make(map[uint64]appliedEntry), writes: make(map[string]*clientWrite),
	}
}

// Write records one line of a member's log as an event.
func (r *referee) Write(line []byte) (int, error) {
	r.event("%s", bytes.TrimSpace(line))
	return len(line), nil
}

func (r *referee) event(format string, args ...any) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.eventLocked(format, args...)
}

func (r *referee) eventLocked(format string, args ...any) {
	fmt.Fprintf(&r.events, "%7.3f %s\n", time.Since(r.began).Seconds(), fmt.Sprintf(format, args...))
}

func (r *referee) count(kind string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.counts[kind]++
}

func (r *referee) violated(format string, args ...any) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.violatedLocked(format, args...)
}

func (r *referee) violatedLocked(format string, args ...any) {
	r.violations = append(r.violations, fmt.Sprintf(format, args...))
	r.eventLocked("VIOLATION: "+format, args...)
}

// report fails the test if an invariant was violated.
func (r *referee) report(t *testing.T, seed uint64) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if len(r.violations) > 0 {
		t.Errorf("the events, in seconds:\n%s\nseed %d: %s", &r.events, seed, r.violations[0])
	}
}

func (r *referee) elected(id string, term uint64) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.counts["elections"]++
	r.eventLocked("%s leads term %d", id, term)
	if other, led := r.leaders[term]; led {
		r.violatedLocked("%s leads term %d, which %s has led", id, term, other)
	}
	r.leaders[term] = id
}

func (r *referee) leaderOf(term uint64) string {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.leaders[term]
}

func (r *referee) storedTerm(id string, term uint64) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if term < r.terms[id] {
		r.violatedLocked("%s stores term %d after %d", id, term, r.terms[id])
	}
	if term > r.terms[id] {
		r.eventLocked("%s stores term %d", id, term)
	}
	r.terms[id] = term
}

// storedEntries checks entries that a member appends after one of previousTerm, which is 0 if unknown.
func (r *referee) storedEntries(id string, previousTerm uint64, logs []*raft.Log) {
	r.mu.Lock()
	defer r.mu.Unlock()
	first, last := logs[0], logs[len(logs)-1]
	r.eventLocked("%s stores the entries %d/%d to %d/%d", id, first.Index, first.Term, last.Index, last.Term)
	for _, l := range logs {
		at := entryID{l.Index, l.Term}
		entry := storedEntry{crc32.ChecksumIEEE(l.Data) + uint32(l.Type), previousTerm}
		known, seen := r.stored[at]
		if entry.previousTerm == 0 {
			entry.previousTerm = known.previousTerm
		} else if known.previousTerm == 0 {
			known.previousTerm = entry.previousTerm
		}
		if seen && entry != known {
			r.violatedLocked("%s stores entry %d of term %d as %+v, and another member as %+v", id, l.Index, l.Term, entry, known)
		}
		r.stored[at], previousTerm = entry, l.Term
	}
}

// flushedEntries records that entries are durable on a member's disk.
func (r *referee) flushedEntries(id string, logs []*raft.Log) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, l := range logs {
		if at := (entryID{l.Index, l.Term}); !slices.Contains(r.flushed[at], id) {
			r.flushed[at] = append(r.flushed[at], id)
		}
	}
}

// holders returns the members on whose disks an entry has been durable.
func (r *referee) holders(entry entryID) []string {
	r.mu.Lock()
	defer r.mu.Unlock()
	return slices.Clone(r.flushed[entry])
}

// checkDurable checks an entry that a member is about to apply.
func (r *referee) checkDurable(id string, l *raft.Log) {
	if holders := r.holders(entryID{l.Index, l.Term}); !slices.Contains(holders, id) {
		r.violated("%s applies entry %d of term %d, which is durable only at %v", id, l.Index, l.Term, holders)
	}
}

func (r *referee) applied(id string, l *raft.Log) {
	r.mu.Lock()
	defer r.mu.Unlock()
	entry := appliedEntry{l.Term, string(l.Data)}
	if known, seen := r.history[l.Index]; seen && known != entry {
		r.violatedLocked("%s applies entry %d of term %d, and another member has applied one of term %d", id, l.Index, l.Term, known.term)
	}
	r.history[l.Index] = entry
	w := r.writes[entry.data]
	if w == nil {
		return
	}
	if w.rejected || w.index != 0 && w.index != l.Index {
		r.violatedLocked("%s applies the write %+v at entry %d", id, *w, l.Index)
	}
	w.index = l.Index
}

// writeFormats has a format for each encoding of the commands. A new cluster logs JSON until its first upgrade.
var writeFormats = []uint64{2, fsm.Format}

// write sets a register to a new value at n.
func (r *referee) write(ctx context.Context, n *Node) error {
	r.mu.Lock()
	number := uint64(len(r.writes) / len(writeFormats))
	w := &clientWrite{key: number % refereeKeys, value: fmt.Sprint("value", number)}
	command := register(w.key, w.value)
	for _, format := range writeFormats {
		r.writes[string(fsm.Encode(command, format))] = w
	}
	r.mu.Unlock()

	_, err := n.Apply(ctx, command)

	r.mu.Lock()
	defer r.mu.Unlock()
	r.eventLocked("the write of %s at %s returns %v", w.value, n.self.ID, err)
	if errors.Is(err, ErrUnknown) {
		return err
	}
	w.rejected = err != nil
	if w.rejected == (w.index != 0) {
		r.violatedLocked("the write %+v returns %v", *w, err)
	}
	if err == nil {
		r.counts["writes"]++
		r.visible = max(r.visible, w.index)
	}
	return err
}

// read reads all registers at n.
func (r *referee) read(ctx context.Context, n *Node) error {
	r.mu.Lock()
	oldest := r.visible
	r.mu.Unlock()
	return n.Read(ctx, func(s *fsm.State) error {
		got, index := values(s), s.Last().Index
		r.mu.Lock()
		defer r.mu.Unlock()
		r.counts["reads"]++
		if index < oldest {
			r.violatedLocked("a read at %s sees entry %d, but a client has seen entry %d", n.self.ID, index, oldest)
		}
		if want := r.valuesLocked(index); !maps.Equal(got, want) {
			r.violatedLocked("a read at %s sees %v at entry %d, want %v", n.self.ID, got, index, want)
		}
		r.visible = max(r.visible, index)
		return nil
	})
}

// valuesLocked returns the registers as they are after an entry.
func (r *referee) valuesLocked(index uint64) map[uint64]string {
	values := make(map[uint64]string)
	for ; index > 0 && len(values) < refereeKeys; index-- {
		if w := r.writes[r.history[index].data]; w != nil && values[w.key] == "" {
			values[w.key] = w.value
		}
	}
	return values
}
