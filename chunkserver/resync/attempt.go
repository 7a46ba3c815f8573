// Package resync decides how a stale replica obtains the data it is missing, and whether that data
// fits on its disk. It has no goroutines, clock, store or connections: a chunkserver executes the
// tasks that an [Attempt] returns and reports their results. The cluster simulator therefore runs
// this code, not a model of it.
//
// Package replica implements the protocol that a resync runs alongside. That package knows nothing
// of layers or free space, and this one nothing of epochs or streams, so each can be read and
// tested alone.
//
// # Attempts
//
// A syncing member first computes how much space the differing chunks need, and reserves it. It
// then copies every part that may differ. A chunk that was purged in the meantime is compared
// again, because the effect of a purge depends on the local content. Finally the member tells the
// primary that it is complete. Any failure ends the attempt, and the chunkserver starts another
// after a backoff.
//
// An attempt ends only after a pass in which none of its chunks was purged. If snapshots are
// deleted faster than a pass takes, that never happens, so the primary's chunkserver defers purges
// while a member repeats a pass (purgeGate in package chunkserver).
//
// # Free space
//
// A chunkserver whose disk fills up is taken out of its copysets. It then misses trims and purges,
// and would stay full forever. So an out replica whose resync does not fit sheds the blocks that
// the primary no longer has. It is resynced only once the missing data fits; otherwise the disk
// would fill up again.
//
// While the primary is the only in-sync replica, an out replica sheds nothing, because it may be
// the best surviving one. It counts its stale blocks as free space instead, and frees them during
// the resync. Writes are blocked until then, so no headroom is required.
package resync

import (
	"errors"
	"maps"
	"slices"

	"github.com/localsnap/localsnap/chunkserver/chunk"
)

const (
	// maxCopying is the maximum number of Copy tasks in flight per attempt.
	maxCopying = 4
	// shedBatchSize is the number of stale parts to collect before issuing a Shed.
	shedBatchSize = 1024
)

// Task is work that an [Attempt] needs done: one of [Survey], [Claim], [Copy], [Shed] and [Finish].
type Task interface{ task() }

// Survey lists the next chunks after After, on the primary or, if Here is set, in the local store.
// The result is empty only if there are no more. It must reflect every operation that is in the
// history so far. Parts changed after Trusted count as fresh.
type Survey struct {
	Here    bool
	After   chunk.Ref
	Trusted chunk.LSN
}

// Claim reserves space for a resync. See [Room.Claim].
type Claim struct {
	Need    chunk.Room // space for the missing data
	Surplus uint64     // bytes that the resync will free
}

// Copy makes a part durably identical to the primary's.
type Copy struct{ Part chunk.Part }

// Shed frees blocks that the primary no longer has, if the protocol allows it.
type Shed struct {
	Parts  []chunk.Part // have no data on the primary: free them entirely
	Shrunk []chunk.Part // have fewer data blocks on the primary: keep only those that it has
}

func (s *Shed) len() int { return len(s.Parts) + len(s.Shrunk) }

// Finish tells the primary that the replica is complete.
type Finish struct{}

func (Survey) task() {}
func (Claim) task()  {}
func (Copy) task()   {}
func (Shed) task()   {}
func (Finish) task() {}

// Answer is the result of a task.
type Answer struct {
	Task   Task
	Chunks []chunk.Survey // of a Survey
	Err    error
}

// Attempt is one attempt to resync a replica, or to free space for a resync. It is not safe for
// concurrent use.
type Attempt struct {
	out     bool // the replica is out and only frees space
	trusted chunk.LSN

	theirs, ours side
	tasks        []Task // issued by the current step

	need    chunk.Room // by the chunks weighed so far
	surplus uint64     // bytes that the resync of those chunks will free
	stale   Shed       // to be freed before the claim
	taken   uint64     // bytes that shedding stale frees
	keeps   bool       // the protocol forbids shedding

	comparing bool
	again     []chunk.Ref        // chunks left in this pass, ascending; unused in the first pass
	open      map[chunk.Ref]bool // chunks of this pass; nil means all
	redo      map[chunk.Ref]bool // chunks to compare in another pass
	parts     []chunk.Part       // waiting to be copied
	copying   int                // Copy tasks in flight
}

// Begin returns a new attempt and its first tasks. Parts that neither side has changed after
// trusted are assumed to be identical. If out is set, the attempt does not resync: it sheds stale
// blocks and checks whether the missing data would fit.
func Begin(trusted chunk.LSN, out bool) (*Attempt, []Task) {
	a := &Attempt{out: out, trusted: trusted}
	a.estimateSpace()
	return a, a.take()
}

// Step processes the result of a task and returns further tasks, which run alongside those in
// flight. The attempt has succeeded when no task remains. It has failed when Step returns an error;
// results of tasks still in flight are then irrelevant.
func (a *Attempt) Step(done Answer) ([]Task, error) {
	if done.Err != nil && !a.tolerates(done) {
		return nil, done.Err
	}
	switch t := done.Task.(type) {
	case Survey:
		a.side(t.Here).add(done.Chunks)
	case Shed:
		if a.keeps {
			a.surplus += a.taken
		}
		a.taken = 0
	case Copy:
		a.copying--
	case Claim:
		if a.out {
			return nil, nil
		}
		a.comparing = true
		a.compareAll()
	case Finish:
		return nil, nil
	}
	if a.comparing {
		a.compare()
	} else {
		a.estimateSpace()
	}
	return a.take(), nil
}

// tolerates reports whether the attempt can continue after a failed task.
func (a *Attempt) tolerates(failed Answer) bool {
	switch t := failed.Task.(type) {
	case Shed:
		a.keeps = errors.Is(failed.Err, chunk.ErrNotReady)
		return a.keeps
	case Copy:
		if errors.Is(failed.Err, chunk.ErrNoSpace) && a.surplus > 0 && a.open == nil {
			a.redo[t.Part.Ref] = true // stale blocks will have been freed by the next pass
			return true
		}
		// A purge may have removed local blocks that the copy relied on.
		return errors.Is(failed.Err, chunk.ErrNotReady) && a.redo[t.Part.Ref]
	}
	return false
}

// Purged records that a purge of the chunk has entered the local history.
func (a *Attempt) Purged(ref chunk.Ref) {
	if a.comparing && (a.open == nil || a.open[ref]) {
		a.redo[ref] = true
	}
}

func (a *Attempt) request(t Task) { a.tasks = append(a.tasks, t) }

func (a *Attempt) take() []Task {
	tasks := a.tasks
	a.tasks = nil
	return tasks
}

// estimateSpace walks all chunks to compute the space that the resync needs. It returns when it needs the
// result of a task, and resumes on the next call.
func (a *Attempt) estimateSpace() {
	for a.stale.len() < shedBatchSize {
		their, our, known := a.next()
		if !known {
			return
		}
		if their.Ref == (chunk.Ref{}) {
			break
		}
		b := account(their, our)
		a.need = a.need.With(b.needed)
		if a.out && !a.keeps {
			a.stale.Parts = append(a.stale.Parts, b.stale.Parts...)
			a.stale.Shrunk = append(a.stale.Shrunk, b.stale.Shrunk...)
			a.taken += b.freed
		} else {
			a.surplus += b.freed
		}
	}
	if a.stale.len() > 0 {
		a.request(a.stale)
		a.stale = Shed{}
		return
	}
	a.request(Claim{a.need, a.surplus})
}

func (a *Attempt) compareAll() {
	a.theirs, a.ours = side{}, side{}
	a.open, a.redo = nil, make(map[chunk.Ref]bool)
}

// compareAgain starts another pass over the chunks marked in redo.
func (a *Attempt) compareAgain() {
	open := a.redo
	a.compareAll()
	a.open, a.again = open, slices.SortedFunc(maps.Keys(open), chunk.Ref.Compare)
}

// compare issues Copy tasks for the parts that may differ, at most maxCopying at a time.
func (a *Attempt) compare() {
	for a.copying < maxCopying {
		if len(a.parts) > 0 {
			a.request(Copy{a.parts[0]})
			a.parts = a.parts[1:]
			a.copying++
			continue
		}
		their, our, known := a.nextOpen()
		switch {
		case !known:
			return
		case their.Ref != (chunk.Ref{}):
			a.parts = differing(their, our)
		case a.copying > 0:
			return
		case len(a.redo) > 0:
			a.compareAgain()
		default:
			a.request(Finish{})
			return
		}
	}
}
