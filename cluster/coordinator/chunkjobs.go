package coordinator

import (
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sync/semaphore"

	"github.com/localsnap/localsnap/cluster"
)

const (
	// maxJobs is the maximum number of volumes flattened concurrently.
	maxJobs = 4
	// maxPurges is the maximum number of volumes purged concurrently. Most purges are small.
	maxPurges = cluster.MaxPurges
	// jobWidth is the maximum number of operations in flight per job.
	jobWidth = 8
	// progressPeriod is the minimum interval between a job's progress reports.
	progressPeriod = 200 * time.Millisecond
)

// chunkJobs runs the background jobs on chunks: it flattens clones and purges unreferenced blocks.
type chunkJobs struct {
	*term
	chunkservers *chunkservers

	flattened, purged workload
	purgeRequests     *semaphore.Weighted // in flight, for all volumes
	rangeFences       rangeFencePace
}

func newChunkJobs(t *term, cs *chunkservers) *chunkJobs {
	return &chunkJobs{term: t, chunkservers: cs, purgeRequests: semaphore.NewWeighted(maxJobs * jobWidth)}
}

// workload counts the chunks of all jobs of one kind.
type workload struct{ done, left atomic.Int64 }

// begin starts tracking a job of total chunks. The caller must call end.
func (w *workload) begin(total int, report func(percent int) error) *progress {
	w.left.Add(int64(total))
	return &progress{workload: w, total: total, report: report, last: time.Now()}
}

// progress reports a job's progress. Reports are rate-limited, because each is a Raft commit.
type progress struct {
	workload *workload
	total    int
	report   func(percent int) error

	mu       sync.Mutex
	done     int
	reported int
	last     time.Time
}

// step counts n chunks as done.
func (p *progress) step(n int) error {
	p.workload.done.Add(int64(n))
	return p.advance(n)
}

// advance counts n of the job's units as done. A purge learns its chunks only as it proceeds, so
// its units are copysets.
func (p *progress) advance(n int) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.done += n
	p.workload.left.Add(int64(-n))
	percent := p.done * 100 / p.total
	if percent == p.reported || time.Since(p.last) < progressPeriod {
		return nil
	}
	p.reported, p.last = percent, time.Now()
	return p.report(percent)
}

// end removes the unfinished chunks from the workload.
func (p *progress) end() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.workload.left.Add(int64(p.done - p.total))
}
