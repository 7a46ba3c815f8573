package volume

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/internal/fairshare"
	"github.com/localsnap/localsnap/chunkserver/wire"
)

// Each attempt of a request passes the volume's window, so that volumes get similar shares of the drives' time. See
// package fairshare.

const (
	// A volume reports to the lowest-numbered primaries of its first copysets. All volumes of a range therefore
	// meet there, and nearly always those of other ranges on the same drives.
	boards        = 3
	boardCopysets = 64

	// boardTimeout bounds the wait for a board. The request queues behind the data on its connection.
	boardTimeout = time.Second
)

// bytes returns the size of the data that a request moves.
func (e *chunkRequest) bytes() int {
	if e.kind == wire.KindRead {
		return int(e.n)
	}
	return len(e.data())
}

// leaveWindow ends an attempt that the window has admitted. It does not block.
func (e *chunkRequest) leaveWindow() {
	v := e.volume
	end := v.window.End
	if e.kind != wire.KindRead && e.bytes() < chunk.PartSize { // larger writes may go to slots
		end = v.window.EndJournaled
	}
	if report, due := end(e.bytes()); due {
		v.session.run.Go(func() { v.window.Adapt(report, v.findRival(report)) })
	}
}

// findRival sends a report to the boards. It ignores those that fail.
func (v *Volume) findRival(report wire.Demand) (rival wire.Rival) {
	ctx, cancel := context.WithTimeout(v.ctx, boardTimeout)
	defer cancel()
	m := v.session.mapCache.newest.Load()
	var mu sync.Mutex
	var calls sync.WaitGroup
	for _, id := range v.boardsIn(m) {
		calls.Go(func() {
			var reply wire.Rival
			conn, err := v.session.links.connect(ctx, endpointOf(m, id))
			if err != nil || wire.Ask(ctx, conn, wire.KindDemand, report, &reply) != nil {
				return
			}
			mu.Lock()
			defer mu.Unlock()
			rival = fairshare.Stricter(report, rival, reply)
		})
	}
	calls.Wait()
	return rival
}

// boardsIn returns the chunkservers to which the volume reports.
func (v *Volume) boardsIn(m *wire.Map) (ids []chunk.ChunkserverID) {
	r := v.copysets(m)
	for i := range min(r.Count, boardCopysets) {
		if id := routeOf(m, r.First+chunk.CopysetID(i)).Primary; m.Peers[id] != "" {
			ids = append(ids, id)
		}
	}
	slices.Sort(ids)
	ids = slices.Compact(ids)
	return ids[:min(len(ids), boards)]
}
