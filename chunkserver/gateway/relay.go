package gateway

import (
	"context"
	"sync"
)

// A starter starts requests for callers that must not wait, as a volume.Volume does.
type starter interface {
	StartRead(ctx context.Context, off, n uint64, done func([]byte, error)) bool
	StartWrite(ctx context.Context, p []byte, off uint64, done func(error)) bool
}

// startRead starts a read, whose error passes through a function on its way to done.
func startRead(ctx context.Context, s starter, off, n uint64, through func(error) error, done func([]byte, error)) bool {
	r := newRelay(through)
	r.read = done
	return s.StartRead(ctx, off, n, r.onRead) || r.free()
}

// startWrite starts a write, likewise.
func startWrite(ctx context.Context, s starter, p []byte, off uint64, through func(error) error, done func(error)) bool {
	r := newRelay(through)
	r.write = done
	return s.StartWrite(ctx, p, off, r.onWrite) || r.free()
}

// A relay passes on how a request has ended. Unlike a closure it is used again.
type relay struct {
	through func(error) error
	read    func([]byte, error)
	write   func(error)

	onRead  func([]byte, error) // made once, like onWrite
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

// free gives r to those that come next, and returns false.
func (r *relay) free() bool {
	r.through, r.read, r.write = nil, nil, nil
	relays.Put(r)
	return false
}
