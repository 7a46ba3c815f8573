package volume

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"slices"
	"sync"
	"time"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/wire"
	"github.com/localsnap/localsnap/internal/sleep"
)

// A zero or discard first asks the primaries which of its pieces already read as zeros, and omits those. One query
// covers many chunks, so a trim of empty space is fast and stores nothing. The change locks its blocks before the
// query, so the answer stays true. A query changes no chunk, so a failed attempt leaves no doubt.

// pacedTrimStep is the part of a large trim, in bytes, after which it waits for its volume's limit of operations.
const pacedTrimStep = width * chunk.Size

// zero makes the bytes from off to end read as zeros. It ends the request that begin registered.
//
// One small request can make the drives work on hundreds of chunks. So a volume runs only one large trim at a time,
// and each chunk in which that frees data counts toward the rate limit. The trim waits only between its steps, when
// it has no change in flight, because a snapshot waits for those.
func (v *Volume) zero(ctx context.Context, off, end uint64) error {
	if end <= off+chunk.Size {
		return v.change(ctx, off, end, splitZero, nil)
	}
	defer v.requests.end()

	select {
	case v.largeTrim <- struct{}{}:
		defer func() { <-v.largeTrim }()
	case <-ctx.Done():
		return ctx.Err()
	}

	for off < end {
		next := end
		if p := v.pace.Load(); p.limitsOperations() {
			next = min(end, off-off%pacedTrimStep+pacedTrimStep)
			if err := v.sleep(ctx, p.debt()); err != nil {
				return err
			}
		}

		v.requests.extend()
		if err := v.change(ctx, off, next, splitZero, nil); err != nil {
			return err
		}
		off = next
	}
	return nil
}

// trim applies the pieces of a change that writes zeros, except those that have nothing to hide or free.
func (c *change) trim(ctx context.Context, pieces iter.Seq[piece]) error {
	var batch []piece
	flush := func() error {
		needed, err := c.volume.neededPieces(ctx, batch)
		if err != nil {
			return err
		}
		if isLarge := c.end > c.off+chunk.Size; isLarge {
			c.volume.pace.Load().charge(len(needed))
		}
		batch = batch[:0]
		return c.applyEach(ctx, slices.Values(needed))
	}
	for p := range pieces {
		if len(batch) == wire.MaxTrimRanges {
			if err := flush(); err != nil {
				return err
			}
		}
		batch = append(batch, p)
	}
	return flush()
}

// A trimQuery is one attempt to ask one primary about some pieces.
type trimQuery struct {
	wire.TrimQuery
	to     endpoint
	pieces []piece // parallel to Ranges

	verdicts []byte
	err      error
}

// neededPieces returns the pieces of a trim that the primaries do not permit it to omit. It retries like a
// chunkRequest.
func (v *Volume) neededPieces(ctx context.Context, pieces []piece) (needed []piece, err error) {
	pause := sleep.Backoff{Min: 5 * time.Millisecond, Max: 100 * time.Millisecond}
	timeout := v.session.timeout
	waiting := v.waits.begin()
	defer waiting.end()

	for {
		if err := v.attachment.err(); err != nil {
			return nil, err
		}
		m := v.session.mapCache.newest.Load()
		queries := v.trimQueries(m, pieces)
		v.sendTrimQueries(ctx, queries, timeout.Next())
		var failed *trimQuery
		pieces = nil
		for _, q := range queries {
			switch {
			case errors.Is(q.err, chunk.ErrFenced):
				v.attachment.fenced(q.Token, q.err)
			case transient(q.err):
				v.session.missed(q.err)
			default:
				needed = append(needed, q.needed()...)
				continue
			}
			waiting.add(q.Ranges[0].Copyset)
			failed, pieces = q, append(pieces, q.pieces...)
		}
		if failed == nil {
			return needed, nil
		}
		v.session.awaitMap(ctx, v.attachment, m, failed.Ranges[0].Copyset, pause.Next())
		if ctx.Err() != nil {
			return nil, fmt.Errorf("volume %d: %w: %w", v.volume.ID, ctx.Err(), failed.err)
		}
	}
}

// trimQueries divides pieces among their primaries.
func (v *Volume) trimQueries(m *wire.Map, pieces []piece) (queries []*trimQuery) {
	now := v.attachment.now()
	byPrimary := make(map[chunk.ChunkserverID]*trimQuery)
	for _, p := range pieces {
		copyset := v.copysets(m).Locate(v.volume.Root, p.index)
		route := routeOf(m, copyset)
		q := byPrimary[route.Primary]
		if q == nil {
			q = &trimQuery{TrimQuery: wire.TrimQuery{Token: now.Token, View: now.View}, to: endpointOf(m, route.Primary)}
			byPrimary[route.Primary] = q
			queries = append(queries, q)
		}
		off, n := p.blocks()
		q.Ranges = append(q.Ranges, wire.TrimRange{Copyset: copyset, Epoch: route.Epoch, Index: p.index, Off: off, Len: n})
		q.pieces = append(q.pieces, p)
	}
	return queries
}

// sendTrimQueries sends queries in parallel, and waits for their results.
func (v *Volume) sendTrimQueries(ctx context.Context, queries []*trimQuery, timeout time.Duration) {
	var calls sync.WaitGroup
	for _, q := range queries {
		calls.Go(func() { q.verdicts, q.err = q.send(ctx, v.session, timeout) })
	}
	calls.Wait()
}

func (q *trimQuery) send(ctx context.Context, s *Session, timeout time.Duration) ([]byte, error) {
	if q.to.address == "" {
		return nil, fmt.Errorf("%w: copyset %d has no primary", chunk.ErrNotReady, q.Ranges[0].Copyset)
	}
	conn, err := s.links.connect(ctx, q.to)
	if err != nil {
		return nil, err
	}
	return conn.Try(ctx, timeout, wire.KindTrimQuery, q.Append(nil), nil)
}

// needed returns the pieces that must be submitted. After an error, those are all
// pieces. If the cause affects a trim too, the primary reports it again.
func (q *trimQuery) needed() (needed []piece) {
	if q.err != nil || len(q.verdicts) != len(q.pieces) {
		return q.pieces
	}
	for i, p := range q.pieces {
		if q.verdicts[i] != wire.TrimOmit {
			needed = append(needed, p)
		}
	}
	return needed
}
