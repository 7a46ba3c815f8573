package cluster

import (
	"fmt"
	"io"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hashicorp/raft"

	"github.com/localsnap/localsnap/fsm"
	"github.com/localsnap/localsnap/integration/testkit/tier"
)

func TestSnapshotThreshold(t *testing.T) {
	const base, mib = 8192, 1 << 20
	for _, c := range []struct{ pages, tree, commands, lag, want uint64 }{
		{0, 0, 0, 0, base},
		{128 * mib, 128 * mib, 0, base, base},
		{1024 * mib, 0, 20 * mib, 0, 8 * base},
		{8192 * mib, 0, 20 * mib, 0, 16 * base},
		{8192 * mib, 0, 128 * mib, 0, base},

		{0, 0, 0, base + 1, 8 * base},
		{128 * mib, 128 * mib, 0, base + 1, 8 * 4 * base},
		{8192 * mib, 0, 128 * mib, base + 1, base},
	} {
		if got := snapshotThreshold(base, fsm.StateSize{Pages: c.pages, Tree: c.tree}, c.commands, c.lag); got != c.want {
			t.Errorf("%+v: got %d entries", c, got)
		}
	}
}

// A slowLoader takes as long for a snapshot as a member with millions of records.
type slowLoader struct {
	raft.BatchingFSM
	installs *atomic.Int32
}

func (m slowLoader) Restore(r io.ReadCloser) error {
	m.installs.Add(1)
	<-time.After(2 * time.Minute)
	return m.BatchingFSM.Restore(r)
}

// The leader would take several snapshots while the member installs one.
func TestMemberCatchesUpWithABusyLeader(t *testing.T) {
	tier.Full(t)
	virtual(t, func(t *testing.T) {
		c, installs := newTrio(t), new(atomic.Int32)
		for i := range c.config {
			c.config[i].SnapshotAfter = 32
			c.config[i].machine = func(m raft.BatchingFSM) raft.BatchingFSM { return slowLoader{m, installs} }
		}
		c.startAll()
		c.put(0, "first")

		change := time.Tick(time.Second)
		changeFor := func(seconds int) {
			for i := range seconds {
				<-change
				c.put(1, fmt.Sprint(i))
			}
		}
		late := (c.leader() + 1) % len(c.node)
		c.stop(late)
		changeFor(120)
		c.start(late)
		changeFor(200)

		lag := c.node[c.leader()].state.Applied() - c.node[late].state.Applied()
		if installs.Load() != 1 || lag > 5 {
			t.Errorf("the member has begun to install %d snapshots, and lacks %d entries", installs.Load(), lag)
		}
	})
}
