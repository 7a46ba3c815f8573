package store

import (
	"maps"
	"slices"

	"golang.org/x/sync/errgroup"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/store/internal/index"
)

// The index records that an operation needs are read while the journal is written, so that the
// journal's goroutine finds them in the cache. A prefetch only fills the cache.

const (
	// prefetchers is the number of concurrent index reads.
	prefetchers = 16
	// maxPrefetches bounds the queue. Further operations read their records when they are applied.
	maxPrefetches = 1024
)

type prefetch struct {
	ref   chunk.Ref
	parts uint64
	op    *chunk.Op // a purge or flatten, which decides its parts itself
}

func (s *Store) prefetch(op *chunk.Op) {
	switch op.Kind {
	case chunk.OpWrite, chunk.OpZero:
		s.prefetchParts(op.Ref, index.TouchedParts(op))
	case chunk.OpPurge, chunk.OpFlatten:
		s.queuePrefetch(prefetch{op: &chunk.Op{Kind: op.Kind, Ref: op.Ref, Off: op.Off, Len: op.Len, Views: op.Views, UpTo: op.UpTo}})
	}
}

// prefetchAll reads the records of some parts of each chunk, and waits for that. It reads many at a
// time, in the order in which checkpoints write them. A replay would seek for each one.
func (s *Store) prefetchAll(parts map[chunk.Ref]uint64) {
	var reads errgroup.Group
	reads.SetLimit(prefetchers)
	for _, ref := range slices.SortedFunc(maps.Keys(parts), chunk.Ref.Compare) {
		s.opts.Progress()
		reads.Go(func() error { return s.index.Prefetch(ref, parts[ref], true) })
	}
	_ = reads.Wait() // applying the operation finds the error again
}

func (s *Store) prefetchParts(ref chunk.Ref, parts uint64) {
	if s.index.Prefetch(ref, parts, false) != nil {
		s.queuePrefetch(prefetch{ref: ref, parts: parts})
	}
}

func (s *Store) queuePrefetch(p prefetch) {
	select {
	case s.prefetches <- p:
	default:
	}
}

// runPrefetches ignores errors, which applying the operation finds again.
func (s *Store) runPrefetches() {
	for {
		select {
		case <-s.stop:
			return
		case p := <-s.prefetches:
			switch {
			case p.op == nil:
				_ = s.index.Prefetch(p.ref, p.parts, true)
			case p.op.Kind == chunk.OpPurge:
				_ = s.index.PrefetchPurge(p.op)
			default:
				_, _ = s.index.Lacks(p.op, false)
			}
		}
	}
}
