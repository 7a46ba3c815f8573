// Package keyed provides a mutex per key.
package keyed

import (
	"context"
	"sync"
)

// Locks is a set of cancelable mutexes, indexed by key. A key uses memory only while it is locked
// or awaited. The zero value is ready to use.
type Locks[K comparable] struct {
	mu    sync.Mutex
	locks map[K]*lock
}

type lock struct {
	users int
	held  chan struct{} // full while locked
}

// Lock blocks until it has locked key. If ctx ends first, it returns the context's cause.
func (l *Locks[K]) Lock(ctx context.Context, key K) (unlock func(), err error) {
	l.mu.Lock()
	if l.locks == nil {
		l.locks = make(map[K]*lock)
	}
	wanted := l.locks[key]
	if wanted == nil {
		wanted = &lock{held: make(chan struct{}, 1)}
		l.locks[key] = wanted
	}
	wanted.users++
	l.mu.Unlock()
	leave := func() {
		l.mu.Lock()
		defer l.mu.Unlock()
		wanted.users--
		if wanted.users == 0 {
			delete(l.locks, key)
		}
	}
	select {
	case wanted.held <- struct{}{}:
		return func() { <-wanted.held; leave() }, nil
	case <-ctx.Done():
		leave()
		return nil, context.Cause(ctx)
	}
}
