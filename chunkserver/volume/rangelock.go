package volume

import (
	"context"
	"slices"
	"sync"
)

// maxClaims bounds the claims on a range lock, both held and waiting.
const maxClaims = 1024

// rangeLock serializes changes to the same blocks. A claim waits only for earlier claims that
// overlap it, so the lock is fair and cannot deadlock. Without overlap, a claim costs one scan
// of the active claims.
type rangeLock struct {
	slots chan struct{}

	mu     sync.Mutex
	claims []*claim // in the order of arrival
	spare  []*claim // free list
}

// claim is a held or requested lock on a range. It is reused after unlock.
type claim struct {
	first, last uint64        // blocks, both included
	ahead       int           // earlier claims that overlap; guarded by rangeLock.mu
	granted     chan struct{} // closed when ahead reaches 0; nil if the claim never waited
}

func newRangeLock() *rangeLock {
	return &rangeLock{slots: make(chan struct{}, maxClaims)}
}

func (c *claim) overlaps(d *claim) bool { return c.first <= d.last && d.first <= c.last }

// lock claims the blocks first to last and waits until they are free.
func (l *rangeLock) lock(ctx context.Context, first, last uint64) (*claim, error) {
	select {
	case l.slots <- struct{}{}:
	case <-ctx.Done():
		return nil, ctx.Err()
	}
	l.mu.Lock()
	c := l.newClaim(first, last)
	c.ahead = l.overlapping(c)
	l.claims = append(l.claims, c)
	if c.ahead > 0 {
		c.granted = make(chan struct{})
	}
	l.mu.Unlock()
	if c.granted == nil {
		return c, nil
	}
	select {
	case <-c.granted:
		return c, nil
	case <-ctx.Done():
		l.unlock(c)
		return nil, ctx.Err()
	}
}

// try locks the blocks if no other claim overlaps them, and returns nil otherwise.
func (l *rangeLock) try(first, last uint64) *claim {
	select {
	case l.slots <- struct{}{}:
	default:
		return nil
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	c := l.newClaim(first, last)
	if l.overlapping(c) > 0 {
		l.spare = append(l.spare, c)
		<-l.slots
		return nil
	}
	l.claims = append(l.claims, c)
	return c
}

// newClaim returns a claim that is not yet in claims. mu must be held.
func (l *rangeLock) newClaim(first, last uint64) (c *claim) {
	if n := len(l.spare) - 1; n >= 0 {
		c, l.spare = l.spare[n], l.spare[:n]
	} else {
		c = new(claim)
	}
	*c = claim{first: first, last: last}
	return c
}

// overlapping counts the claims that overlap c. mu must be held.
func (l *rangeLock) overlapping(c *claim) (n int) {
	for _, d := range l.claims {
		if c.overlaps(d) {
			n++
		}
	}
	return n
}

// each calls fn for each range that is claimed, held or not.
func (l *rangeLock) each(fn func(first, last uint64)) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, c := range l.claims {
		fn(c.first, c.last)
	}
}

// unlock releases a claim, whether it is held or waiting.
func (l *rangeLock) unlock(c *claim) {
	l.mu.Lock()
	i := slices.Index(l.claims, c)
	for _, d := range l.claims[i+1:] {
		if !d.overlaps(c) {
			continue
		}
		d.ahead--
		if d.ahead == 0 {
			close(d.granted)
		}
	}
	l.claims = slices.Delete(l.claims, i, i+1)
	l.spare = append(l.spare, c)
	l.mu.Unlock()
	<-l.slots
}
