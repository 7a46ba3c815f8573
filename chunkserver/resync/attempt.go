// Package resync decides how a stale replica obtains the data it is missing, and whether that data
// fits on its disk. It has no goroutines, clock, store or connections: a chunkserver executes the
// tasks that an [Attempt] returns and reports their results. The simulators therefore run this
// code, not a model of it.
//
// Package replica implements the protocol that a resync runs alongside. That package knows nothing
// of layers or free space, and this one nothing of epochs or streams, so each can be read and
// tested alone.
//
// # The path of a resync
//
//  1. The primary sends the member the end of its history and its tokens, and from then on each new entry (package replica).
//  2. The member's store compares the marks of both histories (package ancestry). They prove whether the member
//     has only missed writes, even if lost writes have made the cluster reuse LSNs and epochs.
//  3. The member waits until the primary has copied the blocks that it needs for its own repairs (chunkserver/rescue.go).
//  4. The member makes an attempt. Without the proof, it also pulls each layer whose digests differ.
//  5. The primary commits nothing more without the member, and reports that. The leader names the member as in sync.
//
// # Attempts
//
// An attempt has three phases. Any failure ends it, and the chunkserver starts another after a
// backoff.
//
//  1. It lists the chunks that either replica has changed or deleted since they were last known to
//     be identical. Only those can differ. If a replica cannot list them, or is distrusted, all chunks can.
//  2. It computes how much space these chunks need, and reserves it.
//  3. It copies every part that may differ, and then tells the primary that it is complete.
//
// Before an attempt, the chunkserver lets the primary repair corrupt blocks from the stale replica. The
// store retains its version of any block that the primary then still reports as lost.
//
// # Digests
//
// A distrusted replica may differ in parts that neither side lists as changed. So an attempt that visits all chunks
// also compares the digest of each layer, which it gets from the index. If the digests differ, it first copies the
// changed parts, which are the usual reason. It compares the digests again in the next pass, and then copies each
// layer that still differs. A copy reads both sides, but sends only the blocks that differ.
//
// Writes continue meanwhile, so the two digests may be of different LSNs. Equal digests still prove that the layers are
// equal at the later LSN: both sides apply each write in between, which gives its blocks the same content on both. If a
// write makes the digests unequal, the copy compares the layer at one LSN, because the primary blocks writes to the parts that it reads.
// No chunk is therefore skipped for being busy. No digest is compared after that copy, so unreadable blocks cannot
// prolong the attempt.
//
// # Lost journals
//
// A store that has lost its journal opens at its last checkpoint, and is resynced like a replica that has been down
// since then. But the lost writes may have overwritten blocks in place, so its saved checksums do not describe its data.
// Equal checksums or digests therefore never excuse a part from the comparison: a block may have returned to its old
// content on the primary, and still have the content in between on the member. The member reads each part that either
// side has changed since the checkpoint's commit point, and a block that does not match its checksum counts as absent.
//
// That leaves the blocks of writes that were never committed, which neither side records. The store scrubs the
// replica after the resync to find those.
//
// # Purges
//
// The member executes purges during the resync, and may free the wrong blocks while its content is
// stale. But a purge treats each block position on its own. A column, the parts at one position in
// all layers of a chunk, therefore stays identical once it is: it is settled. A column settles if
// no purge of its chunk arrives between the surveys and the end of its copy. Columns that a purge
// interrupts are compared again in another pass, and settled ones never are. So a resync progresses
// however often snapshots are deleted, and never delays a purge.
//
// # Sharing
//
// A flattened clone shares blocks with its relatives at the same chunk index. The primary sends such
// blocks as references to a volume with a smaller ID. Chunks are copied in ascending order, and one
// with shared blocks waits until the earlier chunks at its index are settled.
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
	"slices"

	"github.com/localsnap/localsnap/chunkserver/chunk"
)

// shedBatchSize is the number of stale parts to collect before issuing a Shed.
const shedBatchSize = 1024

// Options describes the local replica at the start of an attempt.
type Options struct {
	// Trusted is the LSN up to which the replica is correct. Parts that neither side has changed
	// since are assumed to be identical.
	Trusted chunk.LSN

	// Distrusted means that only the digests of the layers can confirm that assumption.
	Distrusted bool

	// Out means that the attempt does not resync: it sheds stale blocks and checks whether the
	// missing data would fit.
	Out bool
}

// Attempt is one attempt to resync a replica, or to free space for a resync. It is not safe for
// concurrent use.
type Attempt struct {
	opts  Options
	tasks []Task // issued by the current step

	changed []chunk.Ref // the chunks that can differ, ascending once listed is set
	listed  bool        // changed is complete; otherwise all chunks can differ
	walk    walk

	need    chunk.Room // by the chunks weighed so far
	surplus uint64     // bytes that the resync of those chunks will free
	stale   Shed       // to be freed before the claim
	taken   uint64     // bytes that shedding stale frees
	keeps   bool       // the protocol forbids shedding

	comparing bool
	comparison
}

// Start returns a new attempt and its first tasks.
func Start(o Options) (*Attempt, []Task) {
	a := &Attempt{opts: o}
	if o.Distrusted { // all chunks can differ
		a.estimateSpace()
	} else {
		a.request(Changes{Trusted: o.Trusted})
	}
	return a, a.take()
}

// Step processes the result of a task and returns further tasks, which run alongside those in
// flight. The attempt has succeeded when no task remains. It has failed when Step returns an error;
// results of tasks still in flight are then irrelevant.
func (a *Attempt) Step(done Answer) ([]Task, error) {
	err := done.Err
	switch t := done.Task.(type) {
	case Changes:
		var more bool
		if more, err = a.list(t, done); more {
			return a.take(), nil
		}
	case Survey:
		a.walk.side(t.Here).add(done.Chunks)
	case Inspect:
		a.walk.side(t.Here).add(done.Chunks)
	case Shed:
		if errors.Is(err, chunk.ErrNotReady) {
			a.keeps, a.surplus, err = true, a.surplus+a.taken, nil
		}
		a.taken = 0
	case Pull:
		err = a.copied(t, err)
	case Claim:
		if a.opts.Out {
			return nil, err
		}
		a.beginComparison()
	case Finish:
		return nil, err
	}
	switch {
	case err != nil:
		return nil, err
	case a.comparing:
		a.compare()
	default:
		a.estimateSpace()
	}
	return a.take(), nil
}

func (a *Attempt) request(t Task) { a.tasks = append(a.tasks, t) }

func (a *Attempt) take() []Task {
	tasks := a.tasks
	a.tasks = nil
	return tasks
}

// list collects the primary's changed chunks, and then the local ones. It reports whether it has
// requested more.
func (a *Attempt) list(t Changes, done Answer) (more bool, err error) {
	switch {
	case errors.Is(done.Err, ErrUntracked):
		return false, nil
	case done.Err != nil:
		return false, done.Err
	case len(done.Changed) > 0:
		a.changed = append(a.changed, done.Changed...)
		t.After = done.Changed[len(done.Changed)-1]
		a.request(t)
		return true, nil
	case !t.Here:
		a.request(Changes{Here: true, Trusted: t.Trusted})
		return true, nil
	}
	slices.SortFunc(a.changed, chunk.Ref.Compare)
	a.changed, a.listed = slices.Compact(a.changed), true
	a.walk = a.firstWalk()
	return false, nil
}

// firstWalk returns a walk over the chunks that can differ.
func (a *Attempt) firstWalk() walk { return walk{limited: a.listed, left: a.changed} }

// estimateSpace computes the space that the resync needs. It returns when it needs the result of a
// task, and resumes on the next call.
func (a *Attempt) estimateSpace() {
	for a.stale.len() < shedBatchSize {
		their, our, known := a.nextChunk()
		if !known {
			return
		}
		if their.Ref == (chunk.Ref{}) {
			break
		}
		b := account(their, our)
		a.need = a.need.With(b.needed)
		if a.opts.Out && !a.keeps {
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
