// Package resync decides how a copy of a copyset that has missed something gets
// what it lacks, and whether there is room for that. It has no goroutine, clock,
// store or connection: a chunkserver carries out what an [Attempt] asks for and
// tells what came of it. So the simulation of whole clusters runs these decisions,
// and not a model of them.
//
// Package replica has the protocol beside which all this happens. It knows neither layers
// nor how full a disk is, and this package neither epochs nor streams: so each can be read,
// and tried, without the other.
//
// # An attempt
//
// A member that is syncing first finds out how much room the chunks take in which it
// differs from the primary, and claims that. It then has each part that may differ
// made equal, and compares those chunks again that were purged meanwhile: what a purge
// does depends on what is there. At last it tells the primary that it has everything.
// An attempt that fails is over; its chunkserver begins another one a little later.
//
// # Room
//
// A chunkserver that runs full is out of its copysets, and what the others purge since
// stays on its disk: it would be full for ever. So a copy that is out, and that there is
// no room for, lets go of what its primary does not have any more. It is brought up to
// date when what it lacks fits, or the disk would only run full again.
//
// While nobody but the primary has everything, such a copy is kept: it may be the best that is
// left. It counts what it would let go of as room then, and gets that when it is brought up to
// date. As writes wait for it, nothing is to be spared beside what it lacks.
package resync

import (
	"errors"
	"maps"
	"slices"

	"github.com/localsnap/localsnap/chunkserver/chunk"
)

const (
	// maxCopying bounds the parts that an attempt has asked for at a time.
	maxCopying = 4
	// shedAtOnce is the number of parts behind which a copy lets go of what it has gathered.
	shedAtOnce = 1024
)

// Task is something that an [Attempt] needs to have done: one of [Survey], [Claim],
// [Copy], [Shed] and [Finish].
type Task interface{ task() }

// Survey asks for the next chunks behind After that the primary has, or that are Here:
// none only if there are none. All operations must be seen there that are part of the
// history by now. Those behind Trusted count as fresh.
type Survey struct {
	Here    bool
	After   chunk.Ref
	Trusted chunk.LSN
}

// Claim asks for room, as [Room.Claim] grants it.
type Claim struct {
	Need    chunk.Room // what the copy lacks
	Surplus uint64     // bytes that come free when it is brought up to date
}

// Copy asks that a part be made equal to the primary's, durably.
type Copy struct{ Part chunk.Part }

// Shed frees blocks that the primary no longer has, if the protocol allows it.
type Shed struct {
	Parts  []chunk.Part // have no data on the primary: free them entirely
	Shrunk []chunk.Part // have fewer data blocks on the primary: keep only those that it has
}

func (s *Shed) len() int { return len(s.Parts) + len(s.Shrunk) }

// Finish asks that the primary be told that everything is here.
type Finish struct{}

func (Survey) task() {}
func (Claim) task()  {}
func (Copy) task()   {}
func (Shed) task()   {}
func (Finish) task() {}

// Answer tells what came of a task.
type Answer struct {
	Task   Task
	Chunks []chunk.Survey // of a Survey
	Err    error
}

// Attempt is one attempt to bring a copy up to date, or to make room for that. It is not
// safe for concurrent use.
type Attempt struct {
	out     bool // the copy is out: it only makes room
	trusted chunk.LSN

	theirs, ours side
	tasks        []Task // that the present step asks for

	need    chunk.Room // of the chunks that were weighed
	surplus uint64     // likewise: bytes that come free when the copy is brought up to date
	stale   Shed       // to be freed before the claim
	taken   uint64     // bytes, by those
	keeps   bool       // it may not let go of anything

	comparing bool
	again     []chunk.Ref        // the chunks left to be compared, ascending, unless all are
	open      map[chunk.Ref]bool // those of this turn; nil: all
	redo      map[chunk.Ref]bool // those of them that are to be compared again
	parts     []chunk.Part       // to be asked for
	copying   int                // that were asked for
}

// Begin returns an attempt, and what it asks for first. What both sides have of the copy
// is equal as far as neither has changed it behind trusted. A copy that is out is not
// brought up to date: it lets go of what is gone, and finds out whether there is room for
// the rest.
func Begin(trusted chunk.LSN, out bool) (*Attempt, []Task) {
	a := &Attempt{out: out, trusted: trusted}
	a.weigh()
	return a, a.take()
}

// Step takes in what came of a task, and returns what is to be done next, beside the
// tasks that are under way. The attempt has succeeded when there is neither. It has
// failed when there is an error: whatever is under way then makes no difference to it.
func (a *Attempt) Step(done Answer) ([]Task, error) {
	if done.Err != nil && !a.bears(done) {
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
		a.weigh()
	}
	return a.take(), nil
}

// bears reports whether an attempt goes on though a task has failed.
func (a *Attempt) bears(failed Answer) bool {
	switch t := failed.Task.(type) {
	case Shed:
		a.keeps = errors.Is(failed.Err, chunk.ErrNotReady)
		return a.keeps
	case Copy:
		if errors.Is(failed.Err, chunk.ErrNoSpace) && a.surplus > 0 && a.open == nil {
			a.redo[t.Part.Ref] = true // what is gone has made room by then
			return true
		}
		// What was here when the part was asked for may have been purged.
		return errors.Is(failed.Err, chunk.ErrNotReady) && a.redo[t.Part.Ref]
	}
	return false
}

// Purged notes that a purge of a chunk has become part of the history here.
func (a *Attempt) Purged(ref chunk.Ref) {
	if a.comparing && (a.open == nil || a.open[ref]) {
		a.redo[ref] = true
	}
}

func (a *Attempt) ask(t Task) { a.tasks = append(a.tasks, t) }

func (a *Attempt) take() []Task {
	tasks := a.tasks
	a.tasks = nil
	return tasks
}

// weigh goes through all chunks to find out how much room the copy takes when it is up to
// date. It goes on with the answer to what it asks for.
func (a *Attempt) weigh() {
	for a.stale.len() < shedAtOnce {
		their, our, known := a.next()
		if !known {
			return
		}
		if their.Ref == (chunk.Ref{}) {
			break
		}
		b := weigh(their, our)
		a.need = a.need.With(b.lacks)
		if a.out && !a.keeps {
			a.stale.Parts = append(a.stale.Parts, b.stale.Parts...)
			a.stale.Shrunk = append(a.stale.Shrunk, b.stale.Shrunk...)
			a.taken += b.freed
		} else {
			a.surplus += b.freed
		}
	}
	if a.stale.len() > 0 {
		a.ask(a.stale)
		a.stale = Shed{}
		return
	}
	a.ask(Claim{a.need, a.surplus})
}

func (a *Attempt) compareAll() {
	a.theirs, a.ours = side{}, side{}
	a.open, a.redo = nil, make(map[chunk.Ref]bool)
}

// compareAgain begins a turn through the chunks that this one has left to it.
func (a *Attempt) compareAgain() {
	open := a.redo
	a.compareAll()
	a.open, a.again = open, slices.SortedFunc(maps.Keys(open), chunk.Ref.Compare)
}

// compare has what may differ made equal, a few parts at a time.
func (a *Attempt) compare() {
	for a.copying < maxCopying {
		if len(a.parts) > 0 {
			a.ask(Copy{a.parts[0]})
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
			a.ask(Finish{})
			return
		}
	}
}
