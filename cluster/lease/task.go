package lease

import (
	"maps"
	"slices"

	"github.com/google/uuid"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/fsm"
)

// maxInFlight bounds the tasks in flight per copyset or gateway, because a dead gateway may have had
// thousands of volumes. Tasks that a client is waiting for are exempt.
const maxInFlight = 32

// Step is one step in ending an attachment.
type Step int

const (
	Revoke Step = iota // its gateway releases it
	Fence              // a copyset fences its writer
	Detach             // it is removed from the metadata
)

// Errand is a task that the leader must execute to end an attachment.
type Errand struct {
	Step    Step
	Copyset chunk.CopysetID // target of Op, if Step is Fence
	Failed  int             // number of failed attempts
	ending  *ending

	// Invariant: at most one is true.
	begun, done bool
}

// Attachment returns the attachment being ended.
func (e *Errand) Attachment() fsm.Attachment { return e.ending.attachment }

// Op returns the operation that fences the writer.
func (e *Errand) Op() chunk.Op { return e.ending.fence }

// ending is the sequence of steps that ends one attachment. The tasks of a step run concurrently.
type ending struct {
	attachment fsm.Attachment
	fence      chunk.Op
	steps      [][]Errand // remaining steps, the current one first
	wanted     bool       // a client is waiting, so tasks bypass the queues
}

// fencing returns the steps that end an attachment without involving its gateway. copysets is the
// size of the first range.
//
// Restored metadata may not know of the volume's later writers, so the fence covers those too.
func fencing(state *fsm.State, a fsm.Attachment, copysets int) *ending {
	e := &ending{attachment: a}
	if !a.ReadOnly {
		e.fence = chunk.Op{
			Kind:  chunk.OpFence,
			Ref:   chunk.Ref{Volume: a.Volume},
			Token: chunk.Token{Attachment: max(a.ID, state.Revived()), Seq: chunk.MaxSeq},
		}
		var fences []Errand
		for _, id := range reach(state, a, copysets) {
			fences = append(fences, Errand{Step: Fence, Copyset: id, ending: e})
		}
		if len(fences) > 0 {
			e.steps = append(e.steps, fences)
		}
	}
	e.steps = append(e.steps, []Errand{{Step: Detach, ending: e}})
	return e
}

// reach returns the copysets that could accept a writer's operations: those that can
// hold a chunk of its volume, which cannot shrink while attached. After a metadata restore it
// returns the volume's whole range, because the volume may have been larger. n is the size of the
// first range.
func reach(state *fsm.State, a fsm.Attachment, n int) []chunk.CopysetID {
	volume, err := state.VolumeByID(a.Volume)
	r, reached := volume.Range.OrFirst(n), make(map[chunk.CopysetID]bool)
	if err != nil || a.ID <= state.Revived() || a.Session == uuid.Nil {
		for id := r.First; id < r.End(); id++ {
			reached[id] = true
		}
	}
	for i := uint32(0); i < volume.Layout.Chunks(volume.Size) && len(reached) < r.Count; i++ {
		reached[r.Locate(volume.Root, i)] = true
	}
	return slices.Sorted(maps.Keys(reached))
}

// revoked prepends the step that asks the gateway to release the attachment.
func (e *ending) revoked() *ending {
	e.steps = slices.Insert(e.steps, 0, []Errand{{Step: Revoke, ending: e}})
	return e
}

// mayBeHeld reports whether the gateway may still hold the attachment.
func (e *ending) mayBeHeld() bool { return e.steps[0][0].Step == Revoke }

// target is the target of a task: a copyset, a gateway or the metadata.
type target struct {
	step    Step
	copyset chunk.CopysetID
	run     uuid.UUID
}

func (e *Errand) target() target {
	p := target{step: e.Step, copyset: e.Copyset}
	if e.Step == Revoke {
		p.run = e.ending.attachment.Session
	}
	return p
}

// taskQueue is the task queue of one target.
type taskQueue struct {
	busy    int // tasks in flight
	waiting []*Errand
}

// end starts or continues an ending, and returns the tasks to execute now.
func (l *Lessor) end(e *ending) (tasks []*Errand) {
	l.endings[e.attachment.ID] = e
	for i := range e.steps[0] {
		tasks = append(tasks, l.send(&e.steps[0][i])...)
	}
	return tasks
}

// send queues a task, and returns the tasks that can start now.
func (l *Lessor) send(e *Errand) []*Errand {
	if e.begun || e.done {
		return nil
	}
	q := l.queues[e.target()]
	if q == nil {
		q = new(taskQueue)
		l.queues[e.target()] = q
	}
	if e.ending.wanted {
		return []*Errand{q.begin(e)}
	}
	q.waiting = append(q.waiting, e)
	return l.dispatch(e.target())
}

// dispatch starts as many of a target's queued tasks as maxInFlight allows.
func (l *Lessor) dispatch(p target) (tasks []*Errand) {
	q := l.queues[p]
	for q.busy < maxInFlight && len(q.waiting) > 0 {
		e := q.waiting[0]
		q.waiting = q.waiting[1:]
		if !e.begun && !e.done && l.endings[e.ending.attachment.ID] == e.ending { // skip tasks that bypassed the queue or are obsolete
			tasks = append(tasks, q.begin(e))
		}
	}
	if q.busy == 0 {
		delete(l.queues, p)
	}
	return tasks
}

func (q *taskQueue) begin(e *Errand) *Errand {
	e.begun = true
	q.busy++
	return e
}

// Done records the result of a task and returns the tasks to execute next. A failed task is retried
// at the start of the next review.
func (l *Lessor) Done(e *Errand, err error) (next []*Errand) {
	id := e.ending.attachment.ID
	e.begun, e.done = false, err == nil
	if !e.done {
		e.Failed++
	}
	switch {
	case l.endings[id] != e.ending: // superseded by another ending
	case err == nil:
		next = l.proceed(e.ending)
	case e.Step == Revoke:
		delete(l.endings, id) // the next review checks the gateway again
	default:
		l.failed = append(l.failed, e)
	}
	l.queues[e.target()].busy--
	return append(next, l.dispatch(e.target())...)
}

// proceed starts the next step if the current one is complete.
func (l *Lessor) proceed(e *ending) []*Errand {
	if slices.ContainsFunc(e.steps[0], func(e Errand) bool { return !e.done }) {
		return nil
	}
	e.steps = e.steps[1:]
	if len(e.steps) == 0 {
		delete(l.endings, e.attachment.ID)
		delete(l.orphans, e.attachment.ID)
		return nil
	}
	return l.end(e)
}
