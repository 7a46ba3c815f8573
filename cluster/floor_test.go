package cluster

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/localsnap/localsnap/fsm"
	"github.com/localsnap/localsnap/integration/testkit/tier"
)

// startOldTrio starts three members that support only a format below the floor.
func startOldTrio(t *testing.T) *trio {
	c := newTrio(t)
	for i := range c.config {
		c.config[i].format = FloorFormat - 1
	}
	c.startAll()
	c.put(1, "one")
	c.settled()
	return c
}

// restartWith restarts a member as a version that supports a format.
func (c *trio) restartWith(i int, format uint64) {
	c.stop(i)
	c.config[i].format = format
	c.start(i)
}

func TestQuorumRaisesTheFormatToTheFloor(t *testing.T) {
	tier.Full(t)
	virtual(t, func(t *testing.T) {
		c := startOldTrio(t)
		for i := range c.config {
			c.stop(i)
			c.config[i].format = fsm.Format
		}

		c.start(0)
		c.start(1)
		c.until("both members to serve", func() bool { return c.node[0].Serves() && c.node[1].Serves() })
		<-time.After(time.Minute)
		if format := c.node[c.leader()].format(); format != FloorFormat {
			t.Errorf("with a dead member, the format is %d", format)
		}

		c.start(2)
		c.until("the newest format", func() bool { return c.node[2].format() == fsm.Format })
	})
}

func TestOneNewMemberChangesNothingInAnOldCluster(t *testing.T) {
	tier.Full(t)
	virtual(t, func(t *testing.T) {
		c := startOldTrio(t)
		c.restartWith(0, fsm.Format)
		c.put(2, "two")

		ctx, cancel := context.WithTimeout(t.Context(), patience)
		defer cancel()
		var reason error
		c.node[0].AwaitFormat(ctx, func(err error) { reason = err; cancel() })
		if !errors.Is(reason, ErrTooOld) || c.node[0].Serves() {
			t.Errorf("the new member serves: %t; its reason is %v", c.node[0].Serves(), reason)
		}

		// Its log is now longer than that of the only other running member, so no other one could win an election.
		c.stop(1)
		c.put(3, "three")
		c.stop(2)
		c.start(1)
		<-time.After(time.Minute)
		if c.node[0].guards.Leads() || c.node[0].format() >= FloorFormat {
			t.Fatalf("the new member leads: %t; its format is %d", c.node[0].guards.Leads(), c.node[0].format())
		}

		c.restartWith(0, FloorFormat-1)
		c.put(4, "four")
	})
}
