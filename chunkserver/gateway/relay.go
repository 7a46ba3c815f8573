package gateway

import (
	"context"
	"errors"
	"sync"

	"github.com/localsnap/localsnap/chunkserver/turn"
	"github.com/localsnap/localsnap/chunkserver/volume"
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
	repeat  diskWrite // zero unless a Disk has started the write

	onRead  func([]byte, error) // allocated once, like onWrite
	onWrite func(error)
}

// A diskWrite is a write that a Disk must repeat if the volume moves while the write waits for space.
type diskWrite struct {
	disk *Disk
	ctx  context.Context
	p    []byte
	off  uint64
}

// run reports the result to done, for which the connection waits before it closes the Disk.
func (w diskWrite) run(done func(error)) {
	defer turn.End()
	done(w.disk.WriteAt(w.ctx, w.p, w.off))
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
			done, repeat, err := r.write, r.repeat, r.through(err)
			r.free()
			if repeat.disk != nil && errors.Is(err, volume.ErrYielding) {
				go repeat.run(done) // the yield waits for this call to return
				return
			}
			done(err)
		}
	}
	r.through = through
	return r
}

// free returns r to the pool. It always returns false.
func (r *relay) free() bool {
	r.through, r.read, r.write, r.repeat = nil, nil, nil, diskWrite{}
	relays.Put(r)
	return false
}
