package volume

import (
	"context"
	"fmt"
	"sync"
	"time"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/wire"
)

// attachment is the leader's grant to use a volume, with the stamp that requests carry. After
// the leader cuts, every new change has a higher sequence number, and the leader is notified
// once all earlier changes have an outcome.
//
// Invariant: a change carries at least the number at which it was registered, and stays
// registered until it can no longer be applied. So after a cut is acknowledged, no change with
// a lower number can take effect.
type attachment struct {
	id   uint64          // 0 if the leader does not track it
	line uint64          // see wire.Opened
	life context.Context // ends with the attachment; its cause is the reason
	kill context.CancelCauseFunc

	mu       sync.Mutex
	stamp    wire.Stamp
	inFlight map[chunk.Seq]int // in-flight changes, by the number at which they began
	hushed   *hush             // nil unless acknowledgments are held back
	changed  chan struct{}     // closed to wake waiters; nil if there are none
}

func newAttachment(o wire.Opened) *attachment {
	a := &attachment{id: o.Attachment, line: o.Line, stamp: o.Stamp, inFlight: make(map[chunk.Seq]int)}
	a.life, a.kill = context.WithCancelCause(context.Background())
	return a
}

// end ends the attachment. In-flight changes may never get an outcome.
func (a *attachment) end(why error) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.endLocked(why)
}

// endLocked is end for a caller that holds mu.
func (a *attachment) endLocked(why error) {
	a.kill(fmt.Errorf("%w: %w", ErrDetached, why))
	a.notify()
}

// fenced ends the attachment because a chunkserver rejected token, unless the attachment has
// since received a newer token to retry with.
func (a *attachment) fenced(token chunk.Token, why error) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.stamp.Token == token {
		a.endLocked(why)
	}
}

// err returns why the attachment has ended, or nil if it has not.
func (a *attachment) err() error {
	if a.life.Err() == nil {
		return nil
	}
	return context.Cause(a.life)
}

// now returns the newest stamp.
func (a *attachment) now() wire.Stamp {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.stamp
}

// begin registers a change. The caller must pass the result to complete.
func (a *attachment) begin() chunk.Seq {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.inFlight[a.stamp.Token.Seq]++
	return a.stamp.Token.Seq
}

// hush is a period during which changes are not acknowledged. See wire.Hush.
type hush struct {
	round uint64
	over  chan struct{}
}

// hush advances the stamp, and holds back the acknowledgments of changes that complete from now
// on, until unhush is called or the timeout expires.
func (a *attachment) hush(next wire.Stamp, round uint64, most time.Duration) (before chunk.Seq) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.hushed != nil {
		close(a.hushed.over)
	}
	a.hushed = &hush{round, make(chan struct{})}
	time.AfterFunc(most, func() { a.unhush(round) })
	return a.advanceLocked(next)
}

// unhush ends a hush, and reports whether it was still in effect.
func (a *attachment) unhush(round uint64) bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.hushed == nil || a.hushed.round != round {
		return false
	}
	close(a.hushed.over)
	a.hushed = nil
	return true
}

// complete unregisters a change. If it returns a hush, the change must not be acknowledged
// before that ends.
func (a *attachment) complete(began chunk.Seq) *hush {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.inFlight[began]--
	if a.inFlight[began] == 0 {
		delete(a.inFlight, began)
		a.notify()
	}
	return a.hushed
}

// wait returns when the hush or ctx ends.
func (h *hush) wait(ctx context.Context) {
	if h == nil {
		return
	}
	select {
	case <-h.over:
	case <-ctx.Done():
	}
}

// advance installs a stamp from the leader, unless its sequence number is lower than the
// current one. It returns the previous number.
func (a *attachment) advance(next wire.Stamp) (before chunk.Seq) {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.advanceLocked(next)
}

// advanceLocked is advance for a caller that holds mu.
func (a *attachment) advanceLocked(next wire.Stamp) (before chunk.Seq) {
	before = a.stamp.Token.Seq
	if next.Token.Seq >= before {
		a.stamp = next
	}
	return before
}

// drain waits for all changes that began below a sequence number. It fails if the attachment
// ends first.
func (a *attachment) drain(ctx context.Context, below chunk.Seq) error {
	a.mu.Lock()
	defer a.mu.Unlock()
	for a.err() == nil && a.older(below) {
		if a.changed == nil {
			a.changed = make(chan struct{})
		}
		changed := a.changed
		a.mu.Unlock()
		select {
		case <-changed:
		case <-ctx.Done():
		}
		a.mu.Lock()
		if err := ctx.Err(); err != nil {
			return err
		}
	}
	return a.err()
}

// older reports whether an in-flight change began below a sequence number. mu must be held.
func (a *attachment) older(below chunk.Seq) bool {
	for began := range a.inFlight {
		if began < below {
			return true
		}
	}
	return false
}

// notify wakes all waiters. mu must be held.
func (a *attachment) notify() {
	if a.changed != nil {
		close(a.changed)
		a.changed = nil
	}
}
