package cluster

import (
	"fmt"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hashicorp/raft"
)

// delayedLog is a disk whose appends take a time that the test can change.
type delayedLog struct {
	disk
	delay *atomic.Int64
}

func (d delayedLog) StoreLogs(l []*raft.Log) error {
	time.Sleep(time.Duration(d.delay.Load()))
	return d.disk.StoreLogs(l)
}

// Each write takes two election timeouts.
func TestSlowDisksCauseNoElection(t *testing.T) {
	t.Parallel()
	for slow := 1; slow <= 3; slow++ {
		t.Run(fmt.Sprint(slow, " slow disks"), func(t *testing.T) {
			virtual(t, func(t *testing.T) {
				c, delays := newTrio(t), new([3]atomic.Int64)
				for i := range c.config {
					c.config[i].disk = func(d disk) disk { return delayedLog{d, &delays[i]} }
				}
				c.startAll()
				first := c.leader()
				leader := c.node[first]
				term := leader.raft.CurrentTerm()
				for i := range slow {
					delays[(first+1+i)%3].Store(int64(5 * leader.config.Timeout))
				}
				for key := range uint64(5) {
					if _, err := leader.Apply(t.Context(), register(key, "slow")); err != nil {
						t.Fatal(err)
					}
					time.Sleep(time.Second)
				}
				for _, n := range c.node {
					if got := n.raft.CurrentTerm(); got != term {
						t.Errorf("%s has gone from term %d to %d", n.self.ID, term, got)
					}
				}
			})
		})
	}
}

// The leader's write overlaps with those of its followers. The test's network takes no time.
func TestCommandWaitsForOneWrite(t *testing.T) {
	virtual(t, func(t *testing.T) {
		const write = 10 * time.Millisecond
		c, delay := newTrio(t), new(atomic.Int64)
		for i := range c.config {
			c.config[i].disk = func(d disk) disk { return delayedLog{d, delay} }
		}
		c.startAll()
		time.Sleep(10 * time.Second) // the leader records the directories and the format
		leader := c.node[c.leader()]
		delay.Store(int64(write))

		began := time.Now()
		if _, err := leader.Apply(t.Context(), register(1, "one")); err != nil {
			t.Fatal(err)
		}
		if took := time.Since(began); took != write {
			t.Errorf("the command took %v, and one write takes %v", took, write)
		}
	})
}
