package coordinator

import (
	"maps"
	"sync"
	"testing"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/space"
	"github.com/localsnap/localsnap/chunkserver/wire"
	"github.com/localsnap/localsnap/fsm"
)

// sizes plays chunkservers whose volumes have some MiB in copyset 0.
type sizes struct {
	mu  sync.Mutex
	mib map[chunk.VolumeID]uint64
	as  uint64
}

func (s *sizes) set(id chunk.VolumeID, mib uint64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.mib[id] = mib
	s.as++
}

func (s *sizes) answer(q wire.Space) (a wire.Spaced) {
	s.mu.Lock()
	defer s.mu.Unlock()
	a.As = s.as
	for id := range s.mib {
		if q.Since < s.as {
			a.Altered = append(a.Altered, id)
		}
	}
	for _, v := range q.Volumes {
		lives := make(space.Lives)
		if q.Copysets[0] == 0 && s.mib[v.ID] > 0 {
			lives[space.Life{From: 1}] = s.mib[v.ID] << 20 / chunk.BlockSize
		}
		a.Lives = append(a.Lives, lives.Encode())
	}
	return a
}

func TestGrowthSurvivesTheLeader(t *testing.T) {
	virtual(t, func(t *testing.T) {
		r, drives := newRig(t), &sizes{mib: make(map[chunk.VolumeID]uint64)}
		r.pool.takes = drives.answer
		c, depose := r.lead()
		create := func(path string) chunk.VolumeID {
			return r.do(c, fsm.CreateVolume{User: "ann", Path: path, Size: 1 << 30, Time: now()}).(fsm.Volume).ID
		}
		awaitGrowth := func(want map[chunk.VolumeID]uint64) {
			t.Helper()
			r.await("the growth", func() bool {
				volumes, _, _ := c.Footprints("")
				got := make(map[chunk.VolumeID]uint64)
				for _, v := range volumes {
					got[v.Volume] = v.Growth >> 20
				}
				return maps.Equal(got, want)
			})
		}
		awaitRecord := func(id chunk.VolumeID) {
			t.Helper()
			r.await("the record", func() (recorded bool) {
				r.node.ReadLocal(func(s *fsm.State) error {
					g := s.Growth()
					recorded = len(g) == 1 && len(g[0].Baselines) == 1 && g[0].Baselines[0].Volume == id
					return nil
				})
				return recorded
			})
		}
		archive, log := create("/archive"), create("/log")
		r.await("the first measurement", func() bool { _, _, known := c.Footprints(""); return known })
		drives.set(archive, 600)
		drives.set(log, 0)
		awaitRecord(archive)
		drives.set(log, 200)
		awaitRecord(log)
		awaitGrowth(map[chunk.VolumeID]uint64{archive: 0, log: 200})

		depose()
		drives.set(log, 210)
		c, _ = r.lead()
		awaitGrowth(map[chunk.VolumeID]uint64{archive: 0, log: 210})
	})
}
