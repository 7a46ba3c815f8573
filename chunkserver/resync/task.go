package resync

import (
	"errors"

	"github.com/localsnap/localsnap/chunkserver/chunk"
)

// Task is work that an [Attempt] needs done: one of [Changes], [Survey], [Inspect], [Claim], [Pull],
// [Shed] and [Finish]. Tasks that query a replica go to the primary or, if Here is set, to
// the local store. Their results must reflect every operation that is in the history so far.
type Task interface{ task() }

// Changes lists the next chunks after After that changed after Trusted, including those that were
// deleted. The result, in [Answer].Changed, is empty only if there are no more. Changes fails with
// [ErrUntracked] if the replica cannot list them all.
type Changes struct {
	Here    bool
	After   chunk.Ref
	Trusted chunk.LSN
}

// ErrUntracked is the result of [Changes] on a replica that has no record of some changes.
var ErrUntracked = errors.New("the replica cannot list its changes")

// Survey lists the next chunks after After. The result is empty only if there are no more. Parts
// changed after Trusted count as fresh.
type Survey struct {
	Here    bool
	After   chunk.Ref
	Trusted chunk.LSN
}

// Inspect is like Survey, but for the given chunks. The result covers a non-empty prefix of Refs,
// and has no layers for a chunk that the replica does not hold.
type Inspect struct {
	Here    bool
	Refs    []chunk.Ref
	Trusted chunk.LSN
}

// Claim reserves space for a resync. See [Room.Claim].
type Claim struct {
	Need    chunk.Room // space for the missing data
	Surplus uint64     // bytes that the resync will free
}

// Pull makes some parts of one chunk durably identical to the primary's.
type Pull struct {
	Parts []chunk.Part // ordered by position, then by layer

	// Share permits blocks to be taken from the local layers of volumes with smaller IDs. At this
	// chunk index, those layers are identical to the primary's.
	Share bool

	// Again is set if a purge interrupted an earlier comparison of the chunk. The data has usually
	// arrived already, and the answer should not be delayed, or the next purge interrupts again.
	Again bool
}

// Shed frees blocks that the primary no longer has, if the protocol allows it.
type Shed struct {
	Parts  []chunk.Part // have no data on the primary: free them entirely
	Shrunk []chunk.Part // have fewer data blocks on the primary: keep only those that it has
}

func (s *Shed) len() int { return len(s.Parts) + len(s.Shrunk) }

// Finish tells the primary that the replica is complete.
type Finish struct{}

func (Changes) task() {}
func (Survey) task()  {}
func (Inspect) task() {}
func (Claim) task()   {}
func (Pull) task()    {}
func (Shed) task()    {}
func (Finish) task()  {}

// Answer is the result of a task.
type Answer struct {
	Task    Task
	Chunks  []chunk.Survey // of a Survey or Inspect
	Changed []chunk.Ref    // of Changes
	Err     error
}
