// Package handout gives a client a file that takes longer to make, or to transfer, than one request may last.
//
// The client names the file with an ID of its own, and asks for one part after the other. Each request is short and
// can be repeated, so it passes followers and load balancers like any query. The file is made in memory, apart from the
// requests, so its source never waits for a client.
package handout

import (
	"context"
	"errors"
	"io"
	"sync"
	"time"

	"github.com/google/uuid"
)

const (
	// partSize is the length of each part but the last, in bytes. In base64, a part stays below the 1 MiB up to
	// which a follower can repeat a request.
	partSize = 512 << 10
	// maxIdle is how long a file stays without a request for it. It exceeds the pause of a failover behind a balancer.
	maxIdle = 20 * time.Second
	// maxWait is how long one request waits for its file.
	maxWait = time.Second
)

var (
	// ErrGone means that the desk does not have the file whose earlier parts the client has received.
	ErrGone = errors.New("the file is gone")
	// ErrBeyondEnd means that the file has fewer parts.
	ErrBeyondEnd = errors.New("the file has no such part")
)

// A Source writes a file. It must return soon after ctx has ended.
type Source func(ctx context.Context, w io.Writer) error

// A Desk holds at most one file. Its zero value is ready for use, and it is safe for concurrent use.
type Desk struct {
	mu      sync.Mutex
	current *file // or nil
}

// A file is made by a goroutine that ends with its source, at the latest soon after the desk has dropped the file.
type file struct {
	id       uuid.UUID
	cancel   context.CancelFunc
	idle     *time.Timer // drops the file
	received bool        // the client has asked for the last part; guarded by the desk's mutex

	made  chan struct{} // closed once parts and err are final
	parts [][]byte
	err   error
}

// Part returns the part of a file with the given number, from 0, and the number of all parts. The first request for
// part 0 makes the file from source. While the file is not ready, or another client has the desk, total is 0, and the
// client should ask again.
func (d *Desk) Part(ctx context.Context, id uuid.UUID, number int, source Source) (part []byte, total int, err error) {
	f, err := d.find(id, number, source)
	if err != nil {
		return nil, 0, err
	}

	var made <-chan struct{} // stays nil for a client that waits for the desk
	if f != nil {
		made = f.made
	}
	select {
	case <-made:
	case <-time.After(maxWait):
		return nil, 0, nil
	case <-ctx.Done():
		return nil, 0, ctx.Err()
	}

	if f.err != nil {
		d.drop(f)
		return nil, 0, f.err
	}
	if number >= len(f.parts) {
		return nil, 0, ErrBeyondEnd
	}

	d.mu.Lock()
	defer d.mu.Unlock()
	f.received = f.received || number == len(f.parts)-1
	return f.parts[number], len(f.parts), nil
}

// find returns the file with an ID, and begins it if the desk is free. It returns nil if another client has the desk.
func (d *Desk) find(id uuid.UUID, number int, source Source) (*file, error) {
	d.mu.Lock()
	defer d.mu.Unlock()

	previous := d.current
	switch {
	case previous != nil && previous.id == id:
		previous.idle.Reset(maxIdle)
		return previous, nil
	case number > 0:
		return nil, ErrGone
	case previous != nil && !previous.received:
		return nil, nil
	case previous != nil:
		previous.idle.Stop()
	}

	ctx, cancel := context.WithCancel(context.Background())
	f := &file{id: id, cancel: cancel, made: make(chan struct{})}
	f.idle = time.AfterFunc(maxIdle, func() { d.drop(f) })
	d.current = f
	go func() {
		defer close(f.made)
		defer cancel()
		f.err = source(ctx, f)
	}()
	return f, nil
}

// drop ends a file, and frees the desk.
func (d *Desk) drop(f *file) {
	f.cancel()

	d.mu.Lock()
	defer d.mu.Unlock()
	f.idle.Stop()
	if d.current == f {
		d.current = nil
	}
}

// Write appends to the file. It fills one part after the other, because a single growing slice would need twice the memory.
func (f *file) Write(p []byte) (int, error) {
	for rest := p; len(rest) > 0; {
		needsPart := len(f.parts) == 0 || len(f.parts[len(f.parts)-1]) == partSize
		if needsPart {
			f.parts = append(f.parts, make([]byte, 0, partSize))
		}

		last := &f.parts[len(f.parts)-1]
		n := min(len(rest), partSize-len(*last))
		*last = append(*last, rest[:n]...)
		rest = rest[n:]
	}
	return len(p), nil
}
