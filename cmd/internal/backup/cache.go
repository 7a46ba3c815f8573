package backup

import (
	linked "container/list"
	"context"
	"sync"
)

// cache holds the most recently used values up to a total size. Concurrent requests for a missing
// value share one load. Errors are not cached.
type cache[K comparable, V any] struct {
	limit int // in bytes
	size  func(V) int

	mu      sync.Mutex // guards the fields below
	entries map[K]*cached[K, V]
	recent  linked.List // of the loaded entries, most recently used first
	used    int         // their total size
}

// cached is an entry of a cache. Its value and error are valid once done is closed.
type cached[K comparable, V any] struct {
	key      K
	done     chan struct{}
	value    V
	err      error
	canceled bool            // the caller that ran the load was canceled
	element  *linked.Element // nil until loaded; guarded by cache.mu
}

func newCache[K comparable, V any](limit int, size func(V) int) *cache[K, V] {
	return &cache[K, V]{limit: limit, size: size, entries: make(map[K]*cached[K, V])}
}

// get returns the value for key, and calls load if it is neither cached nor being loaded.
func (c *cache[K, V]) get(ctx context.Context, key K, load func() (V, error)) (none V, _ error) {
	for {
		e, found := c.lookUp(key)
		if !found {
			e.value, e.err = load()
			e.canceled = e.err != nil && ctx.Err() != nil
			c.finish(e)
			return e.value, e.err
		}
		select {
		case <-e.done:
			if !e.canceled {
				return e.value, e.err
			}
		case <-ctx.Done():
			return none, ctx.Err()
		}
	}
}

// lookUp returns the entry for key. If it was not found, the caller must load it and call finish.
func (c *cache[K, V]) lookUp(key K) (e *cached[K, V], found bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if e, found = c.entries[key]; !found {
		e = &cached[K, V]{key: key, done: make(chan struct{})}
		c.entries[key] = e
	} else if e.element != nil {
		c.recent.MoveToFront(e.element)
	}
	return e, found
}

func (c *cache[K, V]) finish(e *cached[K, V]) {
	c.mu.Lock()
	defer c.mu.Unlock()
	close(e.done)
	if e.err != nil {
		delete(c.entries, e.key)
		return
	}
	e.element = c.recent.PushFront(e)
	for c.used += c.size(e.value); c.used > c.limit; {
		oldest := c.recent.Remove(c.recent.Back()).(*cached[K, V])
		delete(c.entries, oldest.key)
		c.used -= c.size(oldest.value)
	}
}
