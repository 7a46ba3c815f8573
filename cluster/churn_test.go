package cluster

import (
	"context"
	"flag"
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
	"testing/synctest"
)

var churns = flag.Int("churns", 1, "random stories of members that come, go and die")

// Under random joins, removals and failures that leave a quorum, no acknowledged command is lost
// and the cluster recovers.
func TestChurn(t *testing.T) {
	t.Parallel()
	for i := range uint64(*churns) {
		seed := *seed + i
		t.Run(fmt.Sprint("seed ", seed), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) { churn(t, rand.New(rand.NewPCG(seed, 0)), 12) })
		})
	}
}

func churn(t *testing.T, r *rand.Rand, steps int) {
	c := newMembers(t, "m0", "m1", "m2")
	for i := range c.config {
		c.config[i].SnapshotAfter = 4
	}
	c.startAll()
	for step := range steps {
		c.put(uint64(step), fmt.Sprint(step))
		seats := c.node[c.leader()].raftMembers()
		s := seats[r.IntN(len(seats))]
		id := string(s.ID)
		i := c.place(id)
		switch what := r.IntN(6); {
		case c.node[i] == nil && what < 3:
			t.Logf("%s is back", id)
			c.start(i)
		case c.node[i] == nil:
			t.Logf("%s is removed, dead: %v", id, c.remove(id, true))
		case what == 0 && c.survives(seats, id):
			c.settled() // see Limits
			t.Logf("%s dies", id)
			c.kill(i)
		case what == 1:
			err := c.remove(id, false)
			t.Logf("%s leaves: %v", id, err)
			if err == nil {
				c.expelled(i)
			}
		case what == 2:
			t.Logf("%s is to lead: %v", id, c.ask(func(ctx context.Context, leader *Node) error { return leader.Transfer(ctx, id) }))
		case len(seats) < 5:
			id := fmt.Sprint("m", len(c.node))
			t.Logf("%s joins", id)
			c.config[c.welcome(id)].SnapshotAfter = 4
			c.join(id)
		}
	}
	for _, s := range c.node[c.leader()].raftMembers() {
		if i := c.place(string(s.ID)); c.node[i] == nil {
			c.start(i)
		}
	}
	for step := range steps {
		c.has(uint64(step), fmt.Sprint(step))
	}
	c.settled()
}

// survives reports whether a quorum remains if the victim dies. A dead nonvoter counts against the
// quorum, because the leader may already have decided to promote it.
func (c *trio) survives(seats []raftMember, victim string) bool {
	alive, dead := 0, 0
	for _, s := range seats {
		if id := string(s.ID); id == victim || c.node[c.place(id)] == nil {
			dead++
		} else if s.votes() {
			alive++
		}
	}
	return alive > dead
}

// place returns where a member is.
func (c *trio) place(id string) int {
	return slices.IndexFunc(c.config, func(config Config) bool { return config.ID == id })
}
