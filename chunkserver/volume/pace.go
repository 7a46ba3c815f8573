package volume

import (
	"context"
	"sync/atomic"
	"time"

	"golang.org/x/time/rate"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/turn"
	"github.com/localsnap/localsnap/chunkserver/wire"
)

// pace is a volume's rate limiter.
type pace struct {
	limit             chunk.Limit
	operations, bytes *rate.Limiter
}

func newPace(l chunk.Limit) *pace {
	limiter := func(perSecond uint64) *rate.Limiter {
		if perSecond == 0 {
			return rate.NewLimiter(rate.Inf, 0)
		}
		return rate.NewLimiter(rate.Limit(perSecond), int(perSecond*max(1, l.Burst)))
	}
	return &pace{l, limiter(l.IOPS), limiter(l.Bandwidth)}
}

// take reserves tokens for a request, and returns how long the request must wait for them.
func (p *pace) take(bytes uint64) time.Duration {
	now := time.Now()
	wait := p.operations.ReserveN(now, 1).DelayFrom(now)
	for burst := uint64(p.bytes.Burst()); p.limit.Bandwidth > 0 && bytes > 0; { // more than a burst is taken in parts
		part := min(bytes, burst)
		wait = max(wait, p.bytes.ReserveN(now, int(part)).DelayFrom(now))
		bytes -= part
	}
	return wait
}

// Pace waits until the volume's rate limit admits a request with the given number of bytes.
// It fails if ctx or the attachment ends.
func (v *Volume) Pace(ctx context.Context, bytes uint64) error {
	var wait time.Duration
	if p := v.pace.Load(); p != nil {
		wait = p.take(bytes)
	}
	if p := v.throttle.Load(); p != nil {
		wait = max(wait, min(p.take(bytes), maxThrottleWait))
	}
	if wait <= 0 {
		return nil
	}
	turn.End()
	timer := time.NewTimer(wait)
	defer timer.Stop()
	select {
	case <-timer.C:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	case <-v.attachment.life.Done():
		return v.attachment.err()
	}
}

// setLimit sets the volume's rate limit.
func (v *Volume) setLimit(l chunk.Limit) { setPace(&v.pace, l) }

// maxThrottleWait bounds the delay that the throttle of a move adds to one request, however large that is.
const maxThrottleWait = time.Second

// setThrottles applies wire.Renewed.Throttles.
func setThrottles(volumes []*Volume, bandwidths map[uint64]uint64) {
	for _, v := range volumes {
		setPace(&v.throttle, chunk.Limit{Bandwidth: bandwidths[v.attachment.id]})
	}
}

func setPace(current *atomic.Pointer[pace], l chunk.Limit) {
	switch p := current.Load(); {
	case l == (chunk.Limit{}):
		current.Store(nil)
	case p == nil || p.limit != l: // an unchanged limit keeps its token buckets
		current.Store(newPace(l))
	}
}

// limited tracks which rate limits a session has received. Only the heartbeat uses it.
type limited struct {
	as   uint64               // see wire.Limits
	told map[*Volume]struct{} // volumes whose limit is known at that version
}

// ask returns the version at which the limits of all volumes are known, or 0.
func (l *limited) ask(volumes []*Volume) *uint64 {
	as := l.as
	for _, v := range volumes {
		if _, ok := l.told[v]; !ok {
			as = 0
		}
	}
	return &as
}

// learn applies the limits in a heartbeat reply, if it has any.
func (l *limited) learn(volumes []*Volume, answer *wire.Limits) {
	if answer == nil {
		return
	}
	l.as, l.told = answer.As, make(map[*Volume]struct{}, len(volumes))
	for _, v := range volumes {
		v.setLimit(answer.Of[v.attachment.id])
		l.told[v] = struct{}{}
	}
}
