package volume

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/wire"
)

// mapPause is the minimum interval between two fetches of the map.
const mapPause = 20 * time.Millisecond

// mapCache caches the newest known map of copysets.
//
// Invariant: a copyset's epoch never decreases. The primary of an earlier epoch may not have
// the writes that later ones acknowledged.
type mapCache struct {
	ask func(context.Context) (wire.Map, error) // reads the map from the leader

	newest   atomic.Pointer[wire.Map]
	readings flight[*wire.Map]

	mu       sync.Mutex    // guards replaced and stores to newest
	replaced chan struct{} // closed when newest is replaced; nil while there is no waiter
}

// read fetches the leader's current map.
func (a *mapCache) read(ctx context.Context) (*wire.Map, error) {
	next, err := a.ask(ctx)
	if err != nil {
		return nil, fmt.Errorf("read the map of copysets: %w", err)
	}
	return a.take(next)
}

// take installs next as the newest map, keeping cached copysets that have a higher epoch.
func (a *mapCache) take(next wire.Map) (*wire.Map, error) {
	if n := len(next.Copysets); n == 0 || n&(n-1) != 0 {
		return nil, fmt.Errorf("%w: the map has %d copysets", wire.ErrUnavailable, n)
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	if prev := a.newest.Load(); prev != nil {
		if len(prev.Copysets) != len(next.Copysets) {
			return nil, fmt.Errorf("the map has %d copysets and had %d", len(next.Copysets), len(prev.Copysets))
		}
		next.Copysets = slices.Clone(next.Copysets)
		for i := range next.Copysets {
			if prev.Copysets[i].Epoch > next.Copysets[i].Epoch {
				next.Copysets[i] = prev.Copysets[i]
			}
		}
	}
	a.replace(&next)
	return &next, nil
}

// correct updates one copyset's configuration, and reports whether that was newer.
func (a *mapCache) correct(config chunk.Copyset) bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	next := *a.newest.Load()
	if int(config.ID) >= len(next.Copysets) || config.Epoch <= next.Copysets[config.ID].Epoch {
		return false
	}
	next.Copysets = slices.Clone(next.Copysets)
	next.Copysets[config.ID] = config
	a.replace(&next)
	return true
}

// replace makes next the newest map. mu must be held.
func (a *mapCache) replace(next *wire.Map) {
	a.newest.Store(next)
	if a.replaced != nil {
		close(a.replaced)
		a.replaced = nil
	}
}

// changed returns a channel that is closed when the newest map is replaced.
func (a *mapCache) changed() <-chan struct{} {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.replaced == nil {
		a.replaced = make(chan struct{})
	}
	return a.replaced
}

// reread starts a fetch of the map, or joins the one in flight.
func (a *mapCache) reread(ctx context.Context, run *sync.WaitGroup) *attempt[*wire.Map] {
	return a.readings.begin(ctx, run, a.read)
}
