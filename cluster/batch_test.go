package cluster

import (
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/localsnap/localsnap/fsm"
)

func TestCommandsWaitBrieflyForThePreviousBatch(t *testing.T) {
	virtual(t, func(t *testing.T) {
		c := newTrio(t)
		var stalled [3]atomic.Bool
		for i := range c.config {
			c.config[i].disk = func(d disk) disk { return stalledLog{d, &stalled[i]} }
		}
		c.startAll()
		time.Sleep(10 * time.Second) // the leader records the directories and the format
		first := c.leader()
		leader := c.node[first]
		for i := range stalled {
			stalled[i].Store(i != first)
		}

		before := leader.raft.LastIndex()
		var callers sync.WaitGroup
		for _, path := range []string{"/a", "/b", "/c", "/d"} {
			callers.Go(func() {
				value, err := leader.Apply(t.Context(), fsm.CreateVolume{User: fsm.Root, Path: path, Size: 1 << 30})
				if err != nil || value.(fsm.Volume).Path != path {
					t.Errorf("the creation of %s returns %v, %v", path, value, err)
				}
			})
			synctest.Wait()
		}
		if stored := leader.raft.LastIndex() - before; stored != 1 {
			t.Errorf("%d commands were stored at once, want 1", stored)
		}

		time.Sleep(leader.config.Timeout / batchesPerTimeout)
		synctest.Wait()
		if stored := leader.raft.LastIndex() - before; stored != 4 {
			t.Errorf("%d commands were stored while the followers are slow, want 4", stored)
		}

		for i := range stalled {
			stalled[i].Store(false)
		}
		callers.Wait()
	})
}
