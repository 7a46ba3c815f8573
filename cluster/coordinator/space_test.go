package coordinator

import (
	"fmt"
	"sync"
	"testing"

	"github.com/google/uuid"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/space"
	"github.com/localsnap/localsnap/chunkserver/wire"
	"github.com/localsnap/localsnap/fsm"
)

// takings are volumes that take as many blocks as their id, all in copyset 0.
type takings struct {
	mu      sync.Mutex
	asked   map[chunk.VolumeID]int // how often
	more    map[chunk.VolumeID]uint64
	altered chunk.VolumeID // the latest one
	as      uint64
}

// answer reports each volume in two parts.
func (k *takings) answer(q wire.Space) (a wire.Spaced) {
	k.mu.Lock()
	defer k.mu.Unlock()
	if a.As = k.as; q.Since < k.as {
		a.Altered = []chunk.VolumeID{k.altered}
	}
	for i, v := range q.Volumes {
		lives := make(space.Lives)
		if q.Copysets[0] == 0 {
			switch {
			case i > 0 || q.From == 0:
				k.asked[v.ID]++
				lives[space.Life{From: 1}] = uint64(v.ID) - 1
			default:
				lives[space.Life{From: 1}] = 1 + k.more[v.ID]
			}
		}
		a.Lives = append(a.Lives, lives.Encode())
		if i > 0 || q.From == 0 {
			a.Next = 1
			break
		}
	}
	return a
}

// Each leader asks about all volumes, and then about those that have altered. So no caller is kept
// busy by ten thousand of which few are used.
func TestSpaceIsAskedForWhenItAlters(t *testing.T) {
	virtual(t, func(t *testing.T) {
		r, k := newRig(t), &takings{asked: make(map[chunk.VolumeID]int), more: make(map[chunk.VolumeID]uint64)}
		r.pool.takes = k.answer
		c, depose := r.lead()
		var ids []chunk.VolumeID
		for i := range maxMeasured + 6 { // more than are asked about at once
			ids = append(ids, r.do(c, fsm.CreateVolume{User: "ann", Path: fmt.Sprint("/", i), Size: 1 << 30}).(fsm.Volume).ID)
		}
		depose()
		c, _ = r.lead()
		knows := func(id chunk.VolumeID, blocks uint64) {
			t.Helper()
			r.await(fmt.Sprint("what volume ", id, " takes"), func() bool {
				lives, _, known := c.Space(id)
				all, _, _ := lives.Blocks()
				return known && all == blocks
			})
		}
		var sum uint64
		for _, id := range ids {
			knows(id, uint64(id))
			sum += uint64(id)
		}
		r.await("what ann takes", func() bool {
			by, known := c.Taken()
			return known && by["ann"] == sum*chunk.BlockSize
		})
		k.mu.Lock()
		clear(k.asked)
		k.altered, k.as = ids[5], 1
		k.more[k.altered] = 1000
		k.mu.Unlock()
		knows(ids[5], uint64(ids[5])+1000)
		k.mu.Lock()
		if len(k.asked) != 1 || k.asked[ids[5]] != 1 {
			t.Errorf("one volume has altered, and asked about are %v", k.asked)
		}
		k.mu.Unlock()

		r.do(c, fsm.LimitSpace{User: "ann", Quota: 1})
		r.await("a quota that is passed to hold", func() bool {
			_, err := c.Do(t.Context(), fsm.Clone{User: "ann", Path: "/6", Destination: fmt.Sprint("/", uuid.New()), UUID: uuid.New(), Hidden: uuid.New(), Lazy: true})
			return refused(err, fsm.OverQuota)
		})
	})
}
