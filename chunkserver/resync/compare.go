package resync

import (
	"cmp"
	"errors"
	"maps"
	"slices"

	"github.com/localsnap/localsnap/chunkserver/chunk"
)

const (
	// maxCopying is the maximum number of Pull tasks in flight per attempt.
	maxCopying = 4
	// MaxPullParts is the maximum number of parts in a [Pull].
	MaxPullParts = 512
	// MaxPullBytes is the amount of data at which a [Pull] ends. The primary blocks writes to the
	// parts while it reads them, and replicated writes queue behind the message.
	MaxPullBytes = 2 << 20
)

// comparison is the state of an attempt's last phase. It makes passes over the unsettled chunks
// until none is left.
type comparison struct {
	repeating bool                   // this is not the first pass
	purges    uint64                 // number of purges so far
	purged    map[chunk.Ref]uint64   // chunks ahead of the walk, with the number of their latest purge
	active    map[chunk.Ref]*job     // chunks with parts waiting or in flight
	current   *job                   // the active chunk that has parts waiting, or nil
	copying   int                    // tasks in flight
	redo      map[chunk.Ref]progress // chunks left for the next pass
	earlier   map[chunk.Ref]progress // redo of the previous pass
	redoAt    map[uint32]bool        // the indices of the chunks in redo
}

// progress is the state of a chunk that outlasts a pass.
type progress struct {
	settled  uint64 // bitmap of columns
	unshared bool   // sharing has failed, so the primary must send all blocks
	paced    bool   // the parts are new to this pass, so the rate limit applies to reading them
	check    digestCheck
}

// A digestCheck is the state of the second comparison of a chunk's digests. See "Digests" in the package comment.
type digestCheck uint8

const (
	checkUnneeded digestCheck = iota
	checkPending              // it follows once the changed parts are copied
	checkRunning              // the layers whose digests differ are being copied
)

// A job copies the differing parts of one chunk.
type job struct {
	ref chunk.Ref
	progress
	shares      bool             // it takes blocks from other volumes
	waiting     []sizedPart      // by column, then by layer
	open        [chunk.Parts]int // parts of each column that are waiting or in flight
	inFlight    int              // tasks
	interrupted bool             // no more columns can settle in this pass
	purged      bool             // a purge has arrived since the surveys
}

type sizedPart struct {
	chunk.Part
	bytes int // of data that the primary sends; an estimate
}

func (a *Attempt) beginComparison() {
	a.comparing, a.walk = true, a.firstWalk()
	a.comparison = comparison{
		purged: make(map[chunk.Ref]uint64), active: make(map[chunk.Ref]*job),
		redo: make(map[chunk.Ref]progress), redoAt: make(map[uint32]bool),
	}
}

// nextPass starts a pass over the chunks in redo.
func (a *Attempt) nextPass() {
	a.walk = walk{limited: true, left: slices.SortedFunc(maps.Keys(a.redo), chunk.Ref.Compare)}
	a.repeating, a.earlier, a.redo = true, a.redo, make(map[chunk.Ref]progress)
	clear(a.redoAt)
	clear(a.purged)
}

// Purged records that a purge of the chunk has entered the local history. The caller must report
// each purge before any answer that reflects or follows it.
func (a *Attempt) Purged(ref chunk.Ref) {
	if !a.comparing {
		return
	}
	a.purges++
	if j := a.active[ref]; j != nil {
		j.purged = true
		a.interrupt(j)
	} else if a.walk.ahead(ref) {
		a.purged[ref] = a.purges
	}
}

// interrupt leaves the unsettled columns of a chunk for the next pass.
func (a *Attempt) interrupt(j *job) {
	if !j.interrupted {
		for column, open := range j.open {
			if open == 0 {
				j.settled |= 1 << column
			}
		}
	}
	j.interrupted, j.waiting, j.paced = true, nil, false
	a.postpone(j.ref, j.progress)
}

func (a *Attempt) postpone(ref chunk.Ref, p progress) { a.redo[ref], a.redoAt[ref.Index] = p, true }

// compare issues tasks for the parts that may differ, at most maxCopying at a time.
func (a *Attempt) compare() {
	for a.copying < maxCopying {
		if j := a.current; j != nil {
			switch {
			case len(j.waiting) == 0:
				a.current = nil
				a.retire(j)
			case j.shares && a.redoAt[j.ref.Index]:
				a.interrupt(j)
			case j.shares && a.relativeActive(j):
				return
			default:
				a.issue(j)
			}
			continue
		}
		their, our, known := a.nextChunk()
		switch {
		case !known:
			return
		case their.Ref != (chunk.Ref{}):
			a.plan(their, our)
		case a.copying > 0:
			return
		case len(a.redo) > 0:
			a.nextPass()
		default:
			a.request(Finish{})
			return
		}
	}
}

// plan starts the job for a chunk, unless a purge may have outdated its surveys.
func (a *Attempt) plan(their, our chunk.Survey) {
	j := &job{ref: their.Ref, progress: a.earlier[their.Ref]}
	purge := a.purged[j.ref]
	delete(a.purged, j.ref)
	if purge > min(a.walk.theirs.purges, a.walk.ours.purges) {
		a.postpone(j.ref, j.progress)
		return
	}
	blocks := make(map[chunk.Seq]*[chunk.Parts]int, len(their.Layers))
	for i := range their.Layers {
		l := &their.Layers[i]
		sizes := byPart(l, l.Sizes)
		if !j.unshared {
			for part, shared := range byPart(l, l.Shared) {
				sizes[part] -= max(0, shared)
			}
		}
		blocks[l.Seq] = &sizes
		j.shares = j.shares || len(l.Shared) > 0 && !j.unshared
	}
	for _, part := range a.partsToCopy(j, their, our) {
		if j.settled&(1<<part.Part) != 0 {
			continue
		}
		sized := sizedPart{Part: part}
		if sizes := blocks[part.Seq]; sizes != nil {
			sized.bytes = max(0, sizes[part.Part]) * chunk.BlockSize
		}
		j.waiting = append(j.waiting, sized)
		j.open[part.Part]++
	}
	slices.SortStableFunc(j.waiting, func(a, b sizedPart) int { return cmp.Compare(a.Part.Part, b.Part.Part) })
	a.current, a.active[j.ref] = j, j
}

// partsToCopy returns the parts of a job's chunk that may differ. If a difference of the digests may remain after their
// copy, it schedules another comparison.
func (a *Attempt) partsToCopy(j *job, their, our chunk.Survey) []chunk.Part {
	if j.check == checkRunning {
		return selectParts(their, our, unequalParts)
	}
	if !a.listed && len(selectParts(their, our, unconfirmedParts)) > 0 {
		j.check = checkPending
	}
	return selectParts(their, our, changedParts)
}

// relativeActive reports whether another chunk at j's index is still being copied.
func (a *Attempt) relativeActive(j *job) bool {
	for ref := range a.active {
		if ref.Index == j.ref.Index && ref != j.ref {
			return true
		}
	}
	return false
}

// issue requests the next waiting parts of a job.
func (a *Attempt) issue(j *job) {
	j.inFlight++
	a.copying++
	pull := Pull{Share: j.shares, Again: a.repeating && !j.paced}
	for bytes := 0; len(j.waiting) > 0 && len(pull.Parts) < MaxPullParts && bytes < MaxPullBytes; j.waiting = j.waiting[1:] {
		pull.Parts, bytes = append(pull.Parts, j.waiting[0].Part), bytes+j.waiting[0].bytes
	}
	a.request(pull)
}

// copied processes the result of a Pull. It returns err if the attempt cannot continue.
func (a *Attempt) copied(t Pull, err error) error {
	j := a.active[t.Parts[0].Ref]
	j.inFlight--
	a.copying--
	switch {
	case err == nil:
		for _, part := range t.Parts {
			j.open[part.Part]--
		}
	case errors.Is(err, chunk.ErrNoSpace) && a.surplus > 0 && !a.repeating:
		// The other parts may free stale blocks, so they are still copied.
		a.postpone(j.ref, j.progress)
	case errors.Is(err, chunk.ErrNotReady) && j.purged:
		// The purge may have removed local blocks that the copy relied on.
	case errors.Is(err, chunk.ErrNotReady) && t.Share:
		j.unshared = true
		a.interrupt(j)
	default:
		return err
	}
	a.retire(j)
	return nil
}

// retire forgets a job that has nothing left to do in this pass.
func (a *Attempt) retire(j *job) {
	if j.inFlight > 0 || len(j.waiting) > 0 {
		return
	}
	delete(a.active, j.ref)

	if _, postponed := a.redo[j.ref]; j.check == checkPending && !postponed {
		a.postpone(j.ref, progress{unshared: j.unshared, paced: true, check: checkRunning}) // any column may still differ
	}
}
