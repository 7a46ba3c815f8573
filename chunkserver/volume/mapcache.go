package volume

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/wire"
	"github.com/localsnap/localsnap/internal/hosts"
)

// mapPause is the minimum interval between two fetches of the map.
const mapPause = 20 * time.Millisecond

// mapCache caches the newest known map of copysets.
//
// Invariant: a copyset's epoch never decreases. The primary of an earlier epoch may not have
// the writes that later ones acknowledged.
type mapCache struct {
	ask func(context.Context, wire.KnownMap) (wire.Map, error) // reads the map from the leader

	newest   atomic.Pointer[wire.Map]
	fetched  atomic.Pointer[wire.Map] // a recent result of ask, without later corrections
	readings flight[*wire.Map]

	mu       sync.Mutex    // guards replaced and stores to newest
	replaced chan struct{} // closed when newest is replaced; nil while there is no waiter
}

// read fetches the leader's current map.
func (a *mapCache) read(ctx context.Context) (*wire.Map, error) {
	known := cmp.Or(a.fetched.Load(), new(wire.Map))
	next, err := a.ask(ctx, wire.KnownMap{Version: known.Version})
	if err != nil {
		return nil, fmt.Errorf("read the map of copysets: %w", err)
	}

	if next.Version != "" && next.Version == known.Version {
		next.Copysets, next.Added = known.Copysets, known.Added
	}
	a.fetched.Store(&next)
	return a.take(next)
}

// take installs next as the newest map, keeping cached copysets that have a higher epoch.
func (a *mapCache) take(next wire.Map) (*wire.Map, error) {
	if n := len(next.Copysets); n == 0 || n&(n-1) != 0 {
		return nil, fmt.Errorf("%w: the map has %d copysets", wire.ErrUnavailable, n)
	}
	for _, address := range next.Peers {
		hosts.Expect(address)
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
		next.Added = mergeRoutes(prev.Added, next.Added)
	}
	a.replace(&next)
	return &next, nil
}

// correct updates one copyset's configuration, and reports whether that was newer.
func (a *mapCache) correct(config chunk.Copyset) bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	next := *a.newest.Load()
	switch {
	case config.Epoch <= routeOf(&next, config.ID).Epoch:
		return false
	case int(config.ID) < len(next.Copysets):
		next.Copysets = slices.Clone(next.Copysets)
		next.Copysets[config.ID] = config
	default:
		next.Added = mergeRoutes(next.Added, []wire.Route{{ID: config.ID, Epoch: config.Epoch, Primary: config.Primary}})
	}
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

// routeOf returns the epoch and primary of a copyset. Both are 0 if m does not have it.
func routeOf(m *wire.Map, id chunk.CopysetID) wire.Route {
	if int(id) < len(m.Copysets) {
		return wire.Route{ID: id, Epoch: m.Copysets[id].Epoch, Primary: m.Copysets[id].Primary}
	}
	i, found := slices.BinarySearchFunc(m.Added, id, func(r wire.Route, id chunk.CopysetID) int { return cmp.Compare(r.ID, id) })
	if !found {
		return wire.Route{ID: id}
	}
	return m.Added[i]
}

// configsOf returns the configurations of a range, without their members.
func configsOf(m *wire.Map, r chunk.CopysetRange) []chunk.Copyset {
	configs := make([]chunk.Copyset, r.Count)
	for i := range configs {
		route := routeOf(m, r.First+chunk.CopysetID(i))
		configs[i] = chunk.Copyset{ID: route.ID, Epoch: route.Epoch, Primary: route.Primary}
	}
	return configs
}

// mergeRoutes returns the union of two sorted lists, with the newer route of each copyset. A map
// that arrives late may be missing a whole range.
func mergeRoutes(a, b []wire.Route) []wire.Route {
	merged := make([]wire.Route, 0, max(len(a), len(b)))
	for len(a) > 0 && len(b) > 0 {
		switch {
		case a[0].ID < b[0].ID:
			merged, a = append(merged, a[0]), a[1:]
		case a[0].ID > b[0].ID:
			merged, b = append(merged, b[0]), b[1:]
		case a[0].Epoch > b[0].Epoch:
			b = b[1:]
		default:
			a = a[1:]
		}
	}
	return append(append(merged, a...), b...)
}
