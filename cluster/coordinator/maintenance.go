package coordinator

import (
	"context"
	"errors"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sync/semaphore"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/wire"
	"github.com/localsnap/localsnap/fsm"
)

const (
	// maxJobs is the maximum number of volumes flattened concurrently.
	maxJobs = 4
	// maxPurges is the maximum number of volumes purged concurrently. Most purges are small.
	maxPurges = 32
	// jobWidth is the maximum number of operations in flight per job.
	jobWidth = 8
	// progressPeriod is the minimum interval between a job's progress reports.
	progressPeriod = 200 * time.Millisecond
)

// maintenance runs the background jobs on chunks: it flattens clones and purges unreferenced blocks.
type maintenance struct {
	*term
	chunkservers *chunkservers

	flattened, purged workload
	purgeRequests     *semaphore.Weighted // in flight, for all volumes
	rangeFences       rangeFencePace
}

func newMaintenance(t *term, cs *chunkservers) *maintenance {
	return &maintenance{term: t, chunkservers: cs, purgeRequests: semaphore.NewWeighted(maxJobs * jobWidth)}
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

// flatten gives a clone the blocks that its views read from its ancestors.
func (m *maintenance) flatten(ctx context.Context, id chunk.VolumeID) error {
	var volume fsm.Volume
	var views []*chunk.View
	var record chunk.Liveness
	err := m.node.ReadLocal(func(state *fsm.State) (err error) {
		if volume, err = state.VolumeByID(id); err == nil {
			volume.Range, record = state.RangeOf(volume), state.FlattenedLiveness(volume)
			views, err = state.FlattenViews(id)
		}
		return err
	})
	if err != nil {
		return err
	}
	indices, err := m.chunkservers.chunks(ctx, volume.Range, ancestors(views))
	if err != nil {
		return err
	}
	work := m.flattened.begin(len(indices), func(percent int) error {
		_, err := m.node.Apply(ctx, fsm.FlattenProgress{Volume: id, Percent: percent})
		return err
	})
	defer work.end()
	requests := m.flattenings(volume, views, indices)
	err = parallel(ctx, len(requests), jobWidth, func(ctx context.Context, i int) error {
		return m.flattenSome(ctx, requests[i], views, work)
	})
	if errors.Is(err, chunk.ErrInvalid) && needsCheck(views) {
		// Each retry would be refused too, and a volume can be neither saved nor deleted during its flatten.
		_, cancelErr := m.node.Apply(ctx, fsm.CancelFlatten{Volume: id, Time: uint64(time.Now().UnixMicro())})
		return errors.Join(err, cancelErr)
	}
	if err != nil {
		return err
	}
	if err := m.chunkservers.storeLivenessInAny(ctx, volume.Range, record); err != nil {
		return err
	}
	_, err = m.node.Apply(ctx, fsm.FlattenDone{Volume: id})
	if err == nil {
		m.log.Info("flattened", "volume", volume.Path, "chunks", len(indices))
	}
	return err
}

// maxFlattened bounds the chunks of one request.
const maxFlattened = 64

// flattenings returns the requests to flatten chunks of a volume, whose Range must not be zero.
func (m *maintenance) flattenings(volume fsm.Volume, views []*chunk.View, indices []uint32) (requests []wire.Flatten) {
	keys := viewKeys(views)
	chunks := make(map[chunk.CopysetID][]uint32)
	for _, index := range indices {
		copyset := volume.Range.Locate(volume.Root, index)
		chunks[copyset] = append(chunks[copyset], index)
	}
	for copyset, indices := range chunks {
		for some := range slices.Chunk(indices, maxFlattened) {
			requests = append(requests, wire.Flatten{Copyset: copyset, Volume: volume.ID, Chunks: some, Views: keys})
		}
	}
	return requests
}

// viewKeys encodes views for a request.
func viewKeys(views []*chunk.View) [][]byte {
	keys := make([][]byte, len(views))
	for i, v := range views {
		keys[i] = []byte(v.Key())
	}
	return keys
}

// needsCheck reports whether a flatten could change the content of one of the views. Only a primary can tell, because
// that depends on the layers of each chunk.
func needsCheck(views []*chunk.View) bool {
	return slices.ContainsFunc(views, (*chunk.View).MissesFlatten)
}

// flattenSome flattens chunks of one copyset.
func (m *maintenance) flattenSome(ctx context.Context, req wire.Flatten, views []*chunk.View, work *progress) error {
	kind := wire.KindFlatten
	if needsCheck(views) {
		kind = wire.KindCheckedFlatten
	}

	for len(req.Chunks) > 0 {
		var done wire.Flattened
		err := m.chunkservers.retryOnPrimary(ctx, req.Copyset, chunk.OpFlatten, func(ctx context.Context, primary *wire.Conn, epoch chunk.Epoch) error {
			req.Epoch = epoch
			return wire.Ask(ctx, primary, kind, req, &done)
		})
		if err != nil {
			return err
		}
		req.Chunks = req.Chunks[done.Chunks:]
		if err := work.step(done.Chunks); err != nil {
			return err
		}
	}
	return nil
}

// ancestors lists the volumes that views read through to.
func ancestors(views []*chunk.View) []chunk.VolumeID {
	var ids []chunk.VolumeID
	for _, view := range views {
		for v := view.Parent(); v != nil; v = v.Parent() {
			ids = append(ids, v.Volume())
		}
	}
	slices.Sort(ids)
	return slices.Compact(ids)
}
