package cluster

import (
	"context"
	"flag"
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
	"time"
)

var churns = flag.Int("churns", 1, "random stories of members that come, go and die")

// Under random joins, removals and failures that leave a quorum, no acknowledged command is lost
// and the cluster recovers.
func TestChurn(t *testing.T) {
	t.Parallel()
	for range *churns {
		seed := *seed
		if seed == 0 {
			seed = uint64(time.Now().UnixNano())
		}
		t.Run(fmt.Sprint("seed ", seed), func(t *testing.T) { churn(t, rand.New(rand.NewPCG(seed, 0)), 12) })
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
		running := slices.DeleteFunc(slices.Clone(seats), func(s raftMember) bool {
			return !s.votes() || c.node[c.place(string(s.ID))] == nil
		})
		voters := len(slices.DeleteFunc(slices.Clone(seats), func(s raftMember) bool { return !s.votes() }))
		spare := len(running) - (voters/2 + 1) // how many may die
		switch what := r.IntN(6); {
		case c.node[i] == nil && what < 3:
			t.Logf("%s is back", id)
			c.start(i)
		case c.node[i] == nil:
			t.Logf("%s is removed, dead: %v", id, c.remove(id, true))
		case what == 0 && (spare > 0 || !s.votes()):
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

// place returns where a member is.
func (c *trio) place(id string) int {
	return slices.IndexFunc(c.config, func(config Config) bool { return config.ID == id })
}
