package coordinator

import (
	"context"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/inventory"
	"github.com/localsnap/localsnap/fsm"
	"github.com/localsnap/localsnap/internal/sleep"
)

// maxFailing bounds the set of failing volumes.
const maxFailing = 1000

// jobs runs one kind of background job on several volumes concurrently, and retries failures.
type jobs struct {
	term  *term
	kind  string
	width int // maximum concurrency
	list  list
	work  func(context.Context, chunk.VolumeID) error

	wakeup   chan struct{}  // of the duty that calls begin
	latest   chunk.VolumeID // last volume started; scheduling is round-robin from here
	throttle throttle       // limits the time spent in list
	running  sync.WaitGroup

	mu      sync.Mutex
	closed  bool                             // the term has ended
	busy    map[chunk.VolumeID]chan struct{} // volumes with a running job, whose end closes the channel
	failing map[chunk.VolumeID]failure       // volumes whose last job has failed; at most maxFailing
}

// A failure is a series of failed jobs on one volume.
type failure struct {
	since time.Time
	last  error
}

// list returns up to limit volumes that need work, in ascending order starting at from.
type list func(state *fsm.State, from chunk.VolumeID, limit int) []chunk.VolumeID

func newJobs(t *term, kind string, width int, list list, work func(context.Context, chunk.VolumeID) error) *jobs {
	return &jobs{term: t, kind: kind, width: width, list: list, work: work, wakeup: t.onChange(), busy: make(map[chunk.VolumeID]chan struct{}), failing: make(map[chunk.VolumeID]failure)}
}

// begin starts jobs up to the concurrency limit. A job that succeeds wakes the duty to start the
// next. One that fails is retried at the next tick.
func (j *jobs) begin(ctx context.Context) error {
	if !j.hasCapacity() {
		return nil
	}
	var next []chunk.VolumeID
	err := j.throttle.do(ctx, func() error {
		return j.term.node.ReadLocal(func(state *fsm.State) error {
			limit := 2 * j.width // some of them are already running
			if next = j.list(state, j.latest+1, limit); len(next) < limit {
				before := j.list(state, 0, limit)
				end, _ := slices.BinarySearch(before, j.latest+1)
				next = append(next, before[:end]...)
			}
			return nil
		})
	})
	if err != nil {
		return err
	}

	backlog := len(next) > j.width
	for _, id := range next {
		if _, started := j.start(id, backlog); started {
			j.latest = id
		}
	}
	return nil
}

// hurry starts a volume's job ahead of its turn, for a request that waits for that job. It returns a channel that the
// job's end closes. It returns nil if the job must wait for begin, because it has just failed or too many are running.
func (j *jobs) hurry(id chunk.VolumeID) (ended <-chan struct{}) {
	j.mu.Lock()
	_, failing := j.failing[id]
	j.mu.Unlock()
	if failing {
		return nil
	}

	ended, _ = j.start(id, false)
	return ended
}

// start starts a volume's job, unless one is running, the concurrency limit is reached, or the term has ended. If the
// volume then has a job, start returns a channel that the job's end closes. backlog means that further volumes wait.
func (j *jobs) start(id chunk.VolumeID, backlog bool) (ended <-chan struct{}, started bool) {
	j.mu.Lock()
	defer j.mu.Unlock()
	if running := j.busy[id]; running != nil || len(j.busy) >= j.width || j.closed {
		return running, false
	}

	j.busy[id] = make(chan struct{})
	j.running.Go(func() {
		err := j.work(j.term.ctx, id)
		switch first := j.release(id, err); {
		case err == nil:
			if backlog {
				signal(j.wakeup)
			}
			j.term.wakeSoon()
		case first && j.term.ctx.Err() == nil:
			j.term.log.Warn("a background task failed, retrying", "task", j.kind, "id", id, "err", err)
		}
	})
	return j.busy[id], true
}

// close prevents further jobs, and waits for those that are running.
func (j *jobs) close() {
	j.mu.Lock()
	j.closed = true
	j.mu.Unlock()
	j.running.Wait()
}

// throttle limits repeated work to a tenth of the time, so that it cannot occupy a core.
type throttle struct{ notBefore time.Time }

func (t *throttle) do(ctx context.Context, work func() error) error {
	if err := sleep.For(ctx, time.Until(t.notBefore)); err != nil {
		return err
	}
	began := time.Now()
	defer func() { t.notBefore = time.Now().Add(9 * time.Since(began)) }()
	return work()
}

// hasCapacity reports whether another job can start.
func (j *jobs) hasCapacity() bool {
	j.mu.Lock()
	defer j.mu.Unlock()
	return len(j.busy) < j.width
}

// release ends a volume's job, and reports whether err is the volume's first consecutive failure.
func (j *jobs) release(id chunk.VolumeID, err error) (first bool) {
	j.mu.Lock()
	defer j.mu.Unlock()
	close(j.busy[id])
	delete(j.busy, id)
	f, again := j.failing[id]
	if err == nil {
		delete(j.failing, id)
		return false
	}
	if !again {
		f.since = time.Now()
	}
	if !again && len(j.failing) >= maxFailing {
		j.forgetNewest()
	}
	f.last = err
	j.failing[id] = f
	return !again
}

// forgetNewest makes room in j.failing. It drops the newest failure, because FailingJobs reports the
// oldest. j.mu must be held.
func (j *jobs) forgetNewest() {
	newest := slices.MaxFunc(slices.Collect(maps.Keys(j.failing)), func(a, b chunk.VolumeID) int { return j.failing[a].since.Compare(j.failing[b].since) })
	delete(j.failing, newest)
}

// maxReported limits the failing jobs of one kind that FailingJobs returns.
const maxReported = 20

// FailingJobs returns the flattens and purges that have failed for the longest time. It fails unless this
// server is the leader.
func (c *Coordinator) FailingJobs() (failing []inventory.FailingJob, err error) {
	l, err := c.current()
	if err != nil {
		return nil, err
	}
	err = l.node.ReadLocal(func(state *fsm.State) error {
		failing = append(l.flattens.failures(state), l.purges.failures(state)...)
		return nil
	})
	return failing, err
}

// failures returns the oldest failures, and forgets those of volumes that no longer need the job.
func (j *jobs) failures(state *fsm.State) (failing []inventory.FailingJob) {
	j.mu.Lock()
	defer j.mu.Unlock()
	maps.DeleteFunc(j.failing, func(id chunk.VolumeID, _ failure) bool { return !slices.Contains(j.list(state, id, 1), id) })
	ids := slices.SortedFunc(maps.Keys(j.failing), func(a, b chunk.VolumeID) int { return j.failing[a].since.Compare(j.failing[b].since) })
	for _, id := range ids[:min(len(ids), maxReported)] {
		f := inventory.FailingJob{Kind: j.kind, Volume: "a deleted volume", Since: j.failing[id].since, Err: j.failing[id].last}
		if v, err := state.VolumeByID(id); err == nil && v.Path != "" {
			f.Volume = v.Path
		}
		failing = append(failing, f)
	}
	return failing
}
