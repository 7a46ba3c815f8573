package coordinator

import (
	"context"
	"sync"
	"time"

	"github.com/google/uuid"

	"github.com/localsnap/localsnap/internal/timebudget"
)

// maxQueued bounds the requests in one queue, however briefly they have waited.
const maxQueued = timebudget.MaxLongWaits

// waits bounds the requests that wait on the leader, so that they leave room for other requests. Each gateway process
// has a queue, and so do the obstacles. All queues share one bound on long waits. Brief waits do not count toward
// that bound, so a slow gateway delays only its own volumes.
type waits struct {
	mu     sync.Mutex
	queues map[uuid.UUID]*queue // the queues that have a waiting request
	long   int                  // the sum of the queues' long waits
}

// obstacleQueue is the queue of the waits that concern no particular gateway.
var obstacleQueue = uuid.Nil

type queue struct {
	waiting int // requests
	long    int // those that have waited for timebudget.LongWait
}

// enter admits a request to a queue until it calls leave. The returned context ends the wait shortly before the
// request's deadline, with the cause timedOut. If too many requests are waiting, that context ends early or at once,
// with a cause from tooManyWaits.
func (w *waits) enter(ctx context.Context, id uuid.UUID, timedOut error) (_ context.Context, leave func()) {
	ctx, release := timebudget.ForWait(ctx, timedOut)
	ctx, refuse := context.WithCancelCause(ctx)

	w.mu.Lock()
	defer w.mu.Unlock()
	q := w.queueLocked(id)
	wouldBeLong := q.long > 0 && w.long >= timebudget.MaxLongWaits
	if q.waiting >= maxQueued || wouldBeLong {
		refuse(tooManyWaits(timedOut))
		return ctx, release
	}

	q.waiting++
	long, left := false, false
	timer := time.AfterFunc(timebudget.LongWait, func() {
		w.mu.Lock()
		defer w.mu.Unlock()
		switch {
		case left:
		case w.long >= timebudget.MaxLongWaits:
			refuse(tooManyWaits(timedOut))
		default:
			long = true
			q.long++
			w.long++
		}
	})

	return ctx, func() {
		timer.Stop()
		release()

		w.mu.Lock()
		defer w.mu.Unlock()
		left = true
		if long {
			q.long--
			w.long--
		}
		q.waiting--
		if q.waiting == 0 {
			delete(w.queues, id)
		}
	}
}

func (w *waits) queueLocked(id uuid.UUID) *queue {
	if w.queues == nil {
		w.queues = make(map[uuid.UUID]*queue)
	}
	if w.queues[id] == nil {
		w.queues[id] = new(queue)
	}
	return w.queues[id]
}

// tooManyWaits returns the error of a request that may not wait. It wraps the error with which that wait would have ended.
func tooManyWaits(timedOut error) error {
	return &timebudget.WaitError{Detail: timedOut.Error() + ", and too many requests are already waiting", Err: timedOut}
}
