// Package scrub tracks a store's corrupt blocks, and schedules the scrub that finds them while another replica can
// still repair them. It reads no block: the store runs the passes, and reports its findings here.
//
// A pass visits all chunks in a fixed order at a limited rate. Checkpoints save its position, so a restart resumes it.
//
// # Invariants
//
//   - Corruption rarely affects only one block. So the first corrupt block, however it is found, makes the disk
//     suspect. A suspect disk is scrubbed immediately and repeatedly until a full pass is clean, even across restarts.
//   - A missing block needs a repair too, but does not make the disk suspect.
//   - Only the number of unrepaired blocks is saved. After a restart, their list counts as incomplete until a full
//     pass has found them again.
//   - The list has at most maxDamaged blocks.
package scrub

import (
	"cmp"
	"context"
	"sync"
	"sync/atomic"
	"time"

	"github.com/localsnap/localsnap/chunkserver/chunk"
)

// Options configures a [Tracker].
type Options struct {
	Rate   int64         // bytes per second; with 0, the rate grows with the stored data
	Period time.Duration // between the starts of passes
	// Hurry replaces Rate for an urgent pass, unless it is nil. It blocks until that many more bytes may be read.
	Hurry func(ctx context.Context, bytes int) error
	Save  func(Summary) error // stores a summary durably
}

// A Tracker holds the state of a store's scrub. It is safe for concurrent use, but only one goroutine may run the passes.
type Tracker struct {
	opts  Options
	rate  int64         // bytes per second; belongs to the goroutine that runs the passes
	alarm chan struct{} // holds a token after corruption was found

	anyDamage atomic.Bool // damage.blocks has had an element, which spares writes the lock

	saving sync.Mutex // guards saved; acquired before mu
	saved  Summary

	mu     sync.Mutex
	state  State // without the fields that derive from damage
	damage damage
}

// New returns a tracker that knows of no pass and no corruption.
func New(opts Options) *Tracker {
	return &Tracker{opts: opts, rate: cmp.Or(opts.Rate, minRate), alarm: make(chan struct{}, 1), damage: damage{pass: 1}}
}

// State converts to store.Scrub, which describes its fields.
type State struct {
	Began           time.Time
	Next            chunk.Ref
	Done            float64
	Blocks, Damaged uint64
	Suspect         bool
	Left            uint64
	Found           time.Time
}

// State returns the progress of the scrub, and what it has found.
func (t *Tracker) State() State {
	t.mu.Lock()
	defer t.mu.Unlock()
	at := t.state
	at.Suspect, at.Left, at.Found = t.damage.suspect, t.damage.left(), t.damage.found
	return at
}

// A Position is the progress that each checkpoint saves.
type Position struct {
	Began time.Time // start of the current or last pass; zero before the first
	Next  chunk.Ref // next chunk of the current pass; volume 0 between passes
}

// Position returns the part of the state that a checkpoint saves.
func (s State) Position() Position { return Position{s.Began, s.Next} }

// A Summary is what a store remembers of its corruption across a restart.
type Summary struct {
	Suspect bool
	Left    uint64 // unrepaired blocks
}

// Restore loads the saved state.
func (t *Tracker) Restore(at Position, saved Summary) {
	t.saving.Lock()
	defer t.saving.Unlock()
	t.saved = saved

	t.mu.Lock()
	defer t.mu.Unlock()
	t.state.Began, t.state.Next = at.Began, at.Next
	t.damage.suspect, t.damage.before = saved.Suspect, saved.Left
}

// Save saves the summary if it has changed.
func (t *Tracker) Save() error {
	t.saving.Lock()
	defer t.saving.Unlock()
	at := t.State()
	now := Summary{at.Suspect, at.Left}
	if now == t.saved {
		return nil
	}

	if err := t.opts.Save(now); err != nil {
		return err
	}
	t.saved = now
	return nil
}

// SaveSuspicion is Save, unless the disk is already saved as suspect. Call it before a repair. Otherwise a crash after
// the repair would leave no evidence that the disk is failing.
func (t *Tracker) SaveSuspicion() error {
	t.saving.Lock()
	remembered := t.saved.Suspect
	t.saving.Unlock()
	if remembered {
		return nil
	}
	return t.Save()
}
