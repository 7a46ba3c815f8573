package scrub

import (
	"context"
	"time"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/internal/sleep"
)

const (
	// suspectPause is the time between passes over a suspect disk.
	suspectPause = 10 * time.Second
	// unrepairedPasses is the number of passes per period while unrepairable blocks remain. More
	// frequent passes would only find them again.
	unrepairedPasses = 168
)

// AwaitPass waits until the next pass is due. Meanwhile it calls retry whenever repairs may be due. ended is when the
// last pass ended; if it is zero, a suspect disk is due immediately.
func (t *Tracker) AwaitPass(ctx context.Context, ended time.Time, retry func(context.Context) error) error {
	period := t.opts.Period
	for {
		at := t.State()
		wait := min(period, time.Until(at.Began.Add(period))) // the clock may have been set back
		switch {
		case at.Left > 0:
			wait = min(wait, period/unrepairedPasses-time.Since(ended))
		case at.Suspect:
			wait = min(wait, suspectPause-time.Since(ended))
		}
		if ctx.Err() != nil || wait <= 0 {
			return ctx.Err()
		}
		timer := time.NewTimer(min(wait, t.untilRetry()))
		select {
		case <-timer.C:
		case <-t.alarm:
		case <-ctx.Done():
		}
		timer.Stop()
		if err := retry(ctx); err != nil {
			return err
		}
	}
}

// BeginPass starts a pass.
func (t *Tracker) BeginPass() {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.state.Began, t.state.Next = time.Now(), chunk.Ref{Volume: 1}
	t.damage.pass++
}

// Advance records the next chunk of the current pass, and the fraction that is done.
func (t *Tracker) Advance(next chunk.Ref, done float64) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.state.Next, t.state.Done = next, done
}

// EndPass records the end of a pass, and forgets the blocks that it did not find corrupt.
func (t *Tracker) EndPass() {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.state.Next, t.state.Done = chunk.Ref{}, 1

	d := &t.damage
	for block, pass := range d.blocks {
		if pass < d.pass {
			delete(d.blocks, block)
		}
	}
	d.suspect, d.before = d.last == d.pass || d.suspect && len(d.blocks) > 0, 0
}

// RestartIfDamaged abandons a restored pass if the disk is suspect or had unrepaired blocks. The rest of that pass
// would miss the corruption before its position.
func (t *Tracker) RestartIfDamaged() {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.damage.urgent() {
		t.state.Next = chunk.Ref{}
	}
}

// minRate is the lowest automatic scrub rate, in bytes per second.
const minRate = 16 << 20

// Adjust sets an automatic rate at which a pass over the stored bytes pauses for half a period. That
// leaves the other half for the reads.
func (t *Tracker) Adjust(stored uint64) {
	if t.opts.Rate == 0 {
		t.rate = max(minRate, int64(2*float64(stored)/t.opts.Period.Seconds()))
	}
}

// Pace counts verified blocks, and waits as long as the rate limit requires for them.
func (t *Tracker) Pace(ctx context.Context, blocks int) error {
	t.mu.Lock()
	t.state.Blocks += uint64(blocks)
	urgent := t.damage.urgent()
	t.mu.Unlock()
	if urgent && t.opts.Hurry != nil {
		return t.opts.Hurry(ctx, blocks*chunk.BlockSize)
	}
	return sleep.For(ctx, time.Duration(float64(blocks)*chunk.BlockSize/float64(t.rate)*float64(time.Second)))
}

// PaceUrgent is like Pace, for a scrub that removals wait for. Only Options.Hurry limits its rate.
func (t *Tracker) PaceUrgent(ctx context.Context, blocks int) error {
	t.mu.Lock()
	t.state.Blocks += uint64(blocks)
	t.mu.Unlock()
	if t.opts.Hurry == nil {
		return ctx.Err()
	}
	return t.opts.Hurry(ctx, blocks*chunk.BlockSize)
}
