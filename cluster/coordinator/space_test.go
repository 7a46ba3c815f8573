package coordinator

import (
	"fmt"
	"sync"
	"testing"
	"time"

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
	polls   int // of the primary of copyset 0
}

// answer reports each volume in two parts.
func (k *takings) answer(q wire.Space) (a wire.Spaced) {
	k.mu.Lock()
	defer k.mu.Unlock()
	if a.As = k.as; q.Since < k.as {
		a.Altered = []chunk.VolumeID{k.altered}
	}
	if len(q.Volumes) == 0 && q.Copysets[0] == 0 {
		k.polls++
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

// A request gets the space as of now, but a flood of requests starts few measurements.
func TestRefreshSpace(t *testing.T) {
	virtual(t, func(t *testing.T) {
		r, k := newRig(t), &takings{asked: make(map[chunk.VolumeID]int), more: make(map[chunk.VolumeID]uint64)}
		r.pool.takes = k.answer
		c, _ := r.lead()
		id := r.do(c, fsm.CreateVolume{User: "ann", Path: "/v", Size: 1 << 30}).(fsm.Volume).ID
		r.await("the first measurement", func() bool {
			_, known := c.Taken()
			return known
		})

		for written := range uint64(3) {
			time.Sleep(2 * minSpaceRest)
			k.mu.Lock()
			k.altered, k.as, k.more[id], k.polls = id, k.as+1, written, 0
			k.mu.Unlock()

			c.RefreshSpace(t.Context())
			lives, _, _ := c.Space(id)
			if blocks, _, _ := lives.Blocks(); blocks != uint64(id)+written {
				t.Errorf("the volume takes %d blocks, want %d", blocks, uint64(id)+written)
			}
		}

		const rests = 10
		for range rests * minSpaceRest / time.Millisecond {
			c.RefreshSpace(t.Context())
			time.Sleep(time.Millisecond)
		}
		k.mu.Lock()
		defer k.mu.Unlock()
		if k.polls > rests+1 {
			t.Errorf("the requests have caused %d polls, want one for each of %d rests", k.polls, rests)
		}
	})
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
