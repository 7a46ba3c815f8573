package coordinator

import (
	"context"
	"fmt"
	"sync"
	"time"

	"github.com/google/uuid"

	"github.com/localsnap/localsnap/cluster"
)

const (
	// maxWaiting bounds the requests that wait for one gateway. It is half the API's concurrency
	// limit.
	maxWaiting = 256
	// maxLate bounds the requests that keep waiting for a gateway for longer than promptly.
	maxLate  = 32
	promptly = time.Second
)

// queues bounds the requests that wait for each gateway, so that a slow one delays only its own
// volumes.
type queues struct {
	mu sync.Mutex
	of map[uuid.UUID]*queue // by gateway process
}

type queue struct {
	waiting int // requests
	late    int // those that have waited for longer than promptly
}

// enter admits a request to wait for a gateway, until leave is called or the returned context is
// canceled. It returns cluster.ErrBusy if too many are waiting.
func (q *queues) enter(ctx context.Context, run uuid.UUID) (_ context.Context, leave func(), err error) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.of == nil {
		q.of = make(map[uuid.UUID]*queue)
	}
	of := q.of[run]
	if of == nil {
		of = new(queue)
		q.of[run] = of
	}
	if of.waiting >= maxWaiting || of.late >= maxLate {
		return nil, nil, errQueueFull
	}
	of.waiting++
	ctx, cancel := context.WithCancelCause(ctx)
	late, left := false, false
	timer := time.AfterFunc(promptly, func() {
		q.mu.Lock()
		defer q.mu.Unlock()
		switch {
		case left:
		case of.late >= maxLate:
			cancel(errQueueFull)
		default:
			late = true
			of.late++
		}
	})
	return ctx, func() {
		timer.Stop()
		cancel(nil)
		q.mu.Lock()
		defer q.mu.Unlock()
		left = true
		if late {
			of.late--
		}
		of.waiting--
		if of.waiting == 0 {
			delete(q.of, run)
		}
	}, nil
}

var errQueueFull = fmt.Errorf("%w, and too many requests are already waiting for it", cluster.ErrBusy)
