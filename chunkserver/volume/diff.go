package volume

import (
	"context"
	"errors"
	"fmt"
	"math/bits"
	"slices"
	"sync/atomic"
	"time"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/wire"
	"github.com/localsnap/localsnap/internal/sleep"
)

const (
	// minQueried is the smallest range, in bytes, for which all chunkservers are queried about the
	// rest of the volume.
	minQueried = 4 * chunk.Size
	// maxQueried bounds the chunks in one query.
	maxQueried = 1 << 18
	// maxExtents bounds the result of one call to Extents.
	maxExtents = 8192
	// maxAnswers bounds the answers that a session caches. Each takes at most 256 KiB.
	maxAnswers = 256
)

// Diff reports where a volume differs from a snapshot or, without a base, where it has data.
// It caches the chunkservers' latest answer, so the cost of scanning a volume depends on its
// data and not on its size.
//
// The cached answer is safe to use because:
//
//   - Snapshots and volumes with readers do not change. They are queried only while the leader
//     is known to hold their attachments.
//   - A writable volume's only writer is this process. Each change invalidates its chunks in the
//     cache before it is sent.
//   - A replaced writer may not know that yet, so each use of the cache also queries one
//     chunkserver. All chunkservers fence a writer before another one is admitted.
type Diff struct {
	of   *Volume
	base *Volume // nil to compare with an empty volume

	asking chan struct{} // semaphore, held while the chunkservers are queried
	latest atomic.Pointer[answer]
}

func newDiff(of, base *Volume) *Diff {
	return &Diff{of: of, base: base, asking: make(chan struct{}, 1)}
}

// DiffFrom returns the Diff between a read-only volume and base, a snapshot of the same
// lineage. Both must stay open while the Diff is in use.
func (v *Volume) DiffFrom(base *Volume) (*Diff, error) {
	if !v.readOnly || !base.readOnly || v.volume.Root != base.volume.Root {
		return nil, fmt.Errorf("%w: volume %d can't be compared with %d", chunk.ErrInvalid, v.volume.ID, base.volume.ID)
	}
	return newDiff(v, base), nil
}

// answer is the chunkservers' reply about the chunks starting at from.
type answer struct {
	from    uint32
	diff    atomic.Pointer[chunk.Diff] // nil until the reply arrives
	changed []atomic.Uint64            // bitmap of chunks changed since the query; empty if read-only
}

// change invalidates chunks that are about to be changed.
func (a *answer) change(first, until uint32) {
	if a == nil {
		return
	}
	for i := max(first, a.from); i < until && int(i-a.from)/64 < len(a.changed); i++ {
		a.changed[(i-a.from)/64].Or(1 << ((i - a.from) % 64))
	}
}

// unchanged returns the first changed chunk in [first, until), or until if there is none.
func (a *answer) unchanged(first, until uint32) uint32 {
	if len(a.changed) == 0 {
		return until
	}
	for i := first; i < until; {
		at := i - a.from
		if word := a.changed[at/64].Load() >> (at % 64); word != 0 {
			return min(i+uint32(bits.TrailingZeros64(word)), until)
		}
		i += 64 - at%64
	}
	return until
}

// reach returns the end of the cached prefix of [off, end), or off if it is empty.
func (a *answer) reach(l chunk.Layout, off, end uint64) uint64 {
	if a == nil {
		return off
	}
	d := a.diff.Load()
	if d == nil {
		return off
	}
	from, to := d.Reach(l)
	if off < from || off >= to {
		return off
	}
	end = min(end, to)
	first, until := l.Span(off, end)
	return max(off, min(end, l.Begin(a.unchanged(first, until))))
}

// extents describes a cached range. It stops early once it has limit extents.
func (a *answer) extents(l chunk.Layout, off, end uint64, limit int) (extents []Extent) {
	for at, n := range a.diff.Load().Ranges(l, off) {
		if at >= end || len(extents) >= limit {
			break
		}
		if at > off {
			extents = append(extents, Extent{at - off, false})
		}
		off = min(at+n, end)
		extents = append(extents, Extent{off - at, true})
	}
	if off < end && len(extents) < limit {
		extents = append(extents, Extent{end - off, false})
	}
	return extents
}

// lacks reports whether a whole chunk is known not to differ.
func (d *Diff) lacks(index uint32) bool {
	a := d.latest.Load()
	if a == nil {
		return false
	}
	found := a.diff.Load()
	return found != nil && found.From <= index && index < found.Next && !found.Has(index) && a.unchanged(index, index+1) > index
}

// Extents describes n bytes at off, in order and without gaps. Data marks the bytes that may
// differ. It may stop early, after at least one extent. The caller needs only the first limit extents.
func (d *Diff) Extents(ctx context.Context, off, n uint64, limit int) ([]Extent, error) {
	end, err := d.of.begin(off, n)
	if err != nil {
		return nil, fmt.Errorf("extents of %d bytes at %d: %w", n, off, err)
	}
	defer d.of.requests.end()
	if d.base != nil && d.base.volume.PredatesLoss && n > 0 { // the caller's copy of the base may differ anywhere
		return []Extent{{n, true}}, nil
	}
	extents, err := d.extents(ctx, off, end, min(limit, maxExtents))
	if err == nil && d.base != nil {
		err = d.base.vouch(ctx, 0)
	}
	if err != nil {
		return nil, fmt.Errorf("extents of %d bytes at %d: %w", n, off, err)
	}
	return extents, nil
}

func (d *Diff) extents(ctx context.Context, off, end uint64, limit int) ([]Extent, error) {
	l := d.of.volume.Layout
	a := d.latest.Load()
	if to := a.reach(l, off, end); to > off {
		index, _, _ := l.Locate(off)
		return a.extents(l, off, to, limit), d.of.vouch(ctx, index)
	}
	if end-off >= minQueried {
		a, err := d.ask(ctx, off)
		if err != nil {
			return nil, err
		}
		if to := a.reach(l, off, end); to > off {
			return a.extents(l, off, to, limit), nil
		}
	}
	return d.look(ctx, off, end)
}

// ask queries the chunkservers about as much as possible from off on, unless a concurrent
// query has covered off. It returns a nil answer on failure.
func (d *Diff) ask(ctx context.Context, off uint64) (*answer, error) {
	select {
	case d.asking <- struct{}{}:
		defer func() { <-d.asking }()
	case <-ctx.Done():
		return nil, ctx.Err()
	}
	v := d.of
	if a := d.latest.Load(); a.reach(v.volume.Layout, off, off+1) > off {
		return a, v.vouch(ctx, a.from)
	}
	first, until := v.volume.Layout.Span(off, v.volume.Size)
	until = min(until, first+maxQueried)
	a := &answer{from: first}
	if !v.readOnly {
		a.changed = make([]atomic.Uint64, (until-first+63)/64)
	}
	// From now on, each change invalidates its chunks before it is sent. Earlier changes still
	// hold their block locks.
	d.latest.Store(a)
	v.locks.each(func(first, last uint64) {
		a.change(v.volume.Layout.Span(first*chunk.BlockSize, (last+1)*chunk.BlockSize))
	})
	found, err := v.diff(ctx, d.base, first, until)
	if err != nil {
		return nil, err
	}
	a.diff.Store(&found)
	v.session.remember(d)
	return a, nil
}

// remember adds d's answer to the session's cache, and evicts the oldest if that is full.
func (s *Session) remember(d *Diff) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.answered = slices.DeleteFunc(s.answered, func(o *Diff) bool { return o == d })
	s.answered = append(s.answered, d)
	if len(s.answered) > maxAnswers {
		s.answered[0].latest.Store(nil)
		s.answered = slices.Delete(s.answered, 0, 1)
	}
}

// diff queries the chunkservers, retrying like a chunkRequest. base may be nil.
func (v *Volume) diff(ctx context.Context, base *Volume, from, until uint32) (found chunk.Diff, err error) {
	pause := sleep.Backoff{Min: 5 * time.Millisecond, Max: 100 * time.Millisecond}
	timeout := v.session.timeout
	waiting := v.waits.begin()
	defer waiting.end()

	for {
		if err := v.attachment.err(); err != nil {
			return found, err
		}
		now, m := v.attachment.now(), v.session.mapCache.newest.Load()
		question := wire.Diff{Root: v.volume.Root, From: from, Until: until}
		if !v.readOnly {
			question.Token = now.Token
		}
		if question.View, _, err = chunk.ParseView(now.View); err == nil && base != nil {
			question.Base, _, err = chunk.ParseView(base.attachment.now().View)
		}
		if err != nil {
			return found, err
		}
		try, cancel := context.WithTimeout(ctx, timeout.Next())
		found, err = question.Ask(try, configsOf(m, v.copysets(m)), func(ctx context.Context, id chunk.ChunkserverID) (*wire.Conn, error) {
			if m.Peers[id] == "" {
				return nil, fmt.Errorf("%w: a copyset has no primary", chunk.ErrNotReady)
			}
			return v.session.links.connect(ctx, endpointOf(m, id))
		})
		cancel()
		switch {
		case err == nil:
			return found, v.confirm(ctx)
		case errors.Is(err, chunk.ErrFenced):
			v.attachment.fenced(now.Token, err)
			continue
		case !transient(err):
			return found, err
		}
		v.session.missed(err)
		waiting.addEachPrimary(configsOf(m, v.copysets(m)))
		v.session.awaitMap(ctx, v.attachment, m, v.copysets(m).First, pause.Next())
		if ctx.Err() != nil {
			return found, fmt.Errorf("query extents of volume %d: %w: %w", v.volume.ID, ctx.Err(), err)
		}
	}
}

// vouch verifies that this session held the volume at the time of the call. For a writer, it
// asks the primary of the given chunk.
func (v *Volume) vouch(ctx context.Context, index uint32) error {
	if v.readOnly {
		return v.confirm(ctx)
	}
	_, err := v.ask(ctx, wire.KindExtents, index, 0, chunk.BlockSize)
	return err
}
