package volume

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/localsnap/localsnap/chunkserver/chunk"
)

// A write that a primary refuses for lack of space waits for a while, and then fails. It waits like a write that
// has not begun: it locks no blocks, and no snapshot waits for it. So it must not be in doubt; see doubt.go.

const (
	// fullTimeout is how long writes wait for space by default. It is long enough for the metadata leader to drop
	// a full member from a copyset.
	fullTimeout = 5 * time.Second

	// The pause between retries is a tenth of the time that the shortage has lasted, within these bounds.
	minSpacePause = 20 * time.Millisecond
	maxSpacePause = time.Second

	// shortageMemory is the longest time without a refusal after which a shortage counts as over.
	shortageMemory = time.Minute
)

// ErrYielding means that a write has stopped waiting for space, because its volume is about to move to another pool.
// The caller may repeat it with the next attachment.
var ErrYielding = fmt.Errorf("%w, and the volume is moving", chunk.ErrNoSpace)

// A shortage is a time during which primaries refuse a volume's writes. The timeout runs from its first refusal,
// because a file system with thousands of queued writes must not wait for each of them in turn.
type shortage struct {
	probe chan struct{} // holds a token while a write waits for its retry; the others wait for that write

	mu      sync.Mutex
	timeout time.Duration
	first   time.Time     // of the refusals; zero if there is no shortage
	last    time.Time     // of the refusals
	ended   chan struct{} // closed and replaced when a refused write has succeeded
}

func newShortage() *shortage {
	return &shortage{probe: make(chan struct{}, 1), timeout: fullTimeout, ended: make(chan struct{})}
}

// SetSpaceTimeout sets how long writes wait for space, from the first refusal on.
func (v *Volume) SetSpaceTimeout(d time.Duration) {
	s := v.shortage
	s.mu.Lock()
	defer s.mu.Unlock()
	s.timeout = d
}

// refuse records a refusal, and returns when the shortage began and when its writes fail.
func (s *shortage) refuse() (first, deadline time.Time) {
	s.mu.Lock()
	defer s.mu.Unlock()
	now := time.Now()
	if s.first.IsZero() || now.Sub(s.last) > min(max(s.timeout, fullTimeout), shortageMemory) {
		s.first = now
	}
	s.last = now
	return s.first, s.first.Add(s.timeout)
}

// end records that a refused write has succeeded, and wakes the others.
func (s *shortage) end() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.first = time.Time{}
	close(s.ended)
	s.ended = make(chan struct{})
}

func (s *shortage) nextEnd() <-chan struct{} {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.ended
}

// refused records that a primary has refused a write, and returns as shortage.refuse does.
func (v *Volume) refused() (first, deadline time.Time) {
	now := time.Now()
	v.lastRefusal.Store(&now)
	return v.shortage.refuse()
}

// ShortOfSpace reports whether a volume on the same copysets has lately had to wait for space. Further writes may
// then wait too, so the caller should buffer few of them.
func (v *Volume) ShortOfSpace() bool {
	last := v.lastRefusal.Load()
	return last != nil && time.Since(*last) < shortageMemory
}

// lastRefusalIn returns the time of the last refusal in a range of copysets, which its volumes share.
func (s *Session) lastRefusalIn(r chunk.CopysetRange) *atomic.Pointer[time.Time] {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.refusals == nil {
		s.refusals = make(map[chunk.CopysetRange]*atomic.Pointer[time.Time])
	}
	if s.refusals[r] == nil {
		s.refusals[r] = new(atomic.Pointer[time.Time])
	}
	return s.refusals[r]
}

// retryRefused repeats the refused pieces of a change until they succeed or the volume's timeout expires.
func (v *Volume) retryRefused(ctx context.Context, c *change) error {
	first, deadline := v.refused()
	for time.Now().Before(deadline) {
		if err := v.awaitSpace(ctx, first, deadline); err != nil {
			return fmt.Errorf("%w: %w", err, c.refusal)
		}
		if err := c.attempt(ctx, c.takeRefused()); err != nil {
			return err
		}
		if c.refusal == nil {
			v.shortage.end()
			return nil
		}
		v.refused()
	}
	return c.refusal
}

var errHandedOver = errors.New("the disk hands its volume over")

// awaitSpace returns nil when a refused write should be retried. Each retry carries its data, so the writes of a
// volume take turns, one in each pause, until one succeeds.
func (v *Volume) awaitSpace(ctx context.Context, first, deadline time.Time) error {
	s := v.shortage
	ended, probe := s.nextEnd(), s.probe
	timer := time.NewTimer(time.Until(deadline))
	defer timer.Stop()
	for {
		select {
		case probe <- struct{}{}:
			defer func() { <-s.probe }()
			probe = nil
			pause := min(max(time.Since(first)/10, minSpacePause), maxSpacePause)
			timer.Reset(min(pause, time.Until(deadline)))
		case <-timer.C:
			return nil
		case <-ended:
			return nil
		case <-ctx.Done():
			return ctx.Err()
		case <-v.wanted.Done():
			return context.Cause(v.wanted)
		case <-v.attachment.life.Done():
			return v.attachment.err()
		}
	}
}

// takeRefused returns the pieces that the last attempt has left undone, and forgets them.
func (c *change) takeRefused() iter.Seq[piece] {
	pieces := c.refused
	c.refused, c.refusal = nil, nil
	return slices.Values(pieces)
}
