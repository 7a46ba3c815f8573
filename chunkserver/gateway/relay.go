package gateway

import (
	"context"
	"sync"
)

// A starter starts requests without blocking, as a volume.Volume does.
type starter interface {
	StartRead(ctx context.Context, off, n uint64, done func([]byte, error)) bool
	StartWrite(ctx context.Context, p []byte, off uint64, done func(error)) bool
}

// startRead starts a read, and maps its error with through before calling done.
func startRead(ctx context.Context, s starter, off, n uint64, through func(error) error, done func([]byte, error)) bool {
	r := newRelay(through)
	r.read = done
	return s.StartRead(ctx, off, n, r.onRead) || r.free()
}

// startWrite is like startRead, for a write.
func startWrite(ctx context.Context, s starter, p []byte, off uint64, through func(error) error, done func(error)) bool {
	r := newRelay(through)
	r.write = done
	return s.StartWrite(ctx, p, off, r.onWrite) || r.free()
}

// A relay forwards a request's result. Unlike a closure, it can be pooled.
type relay struct {
	through func(error) error
	read    func([]byte, error)
	write   func(error)

	onRead  func([]byte, error) // allocated once, like onWrite
	onWrite func(error)
}

var relays sync.Pool

func newRelay(through func(error) error) *relay {
	r, _ := relays.Get().(*relay)
	if r == nil {
		r = new(relay)
		r.onRead = func(data []byte, err error) {
			done, err := r.read, r.through(err)
			r.free()
			done(data, err)
		}
		r.onWrite = func(err error) {
			done, err := r.write, r.through(err)
			r.free()
			done(err)
		}
	}
	r.through = through
	return r
}

// free returns r to the pool. It always returns false.
func (r *relay) free() bool {
	r.through, r.read, r.write = nil, nil, nil
	relays.Put(r)
	return false
}
