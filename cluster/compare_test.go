package cluster

import (
	"context"
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/localsnap/localsnap/chunkserver/inventory"
	"github.com/localsnap/localsnap/fsm"
)

// A member whose state has diverged detects it and stops.
func TestDifferentStateEndsMember(t *testing.T) {
	virtual(t, func(t *testing.T) {
		c := startTrio(t)
		c.put(1, "one")
		c.until("the upgrade", func() bool { return c.node[c.leader()].format() == fsm.Format })
		c.settled()
		c.until("an entry that is not a command", func() bool { return c.node[c.leader()].barrier(t.Context()) == nil })
		c.until("that entry to arrive", func() bool { return c.node[0].raft.LastIndex() > c.node[0].state.Applied() })
		c.stop(0)
		state, err := fsm.Open(statePath(c.config[0]))
		if err != nil {
			t.Fatal(err)
		}
		state.Apply([]fsm.LogEntry{{Index: state.Applied() + 1, Data: fsm.Encode(register(1, "another"), fsm.Format)}})
		if err := state.Close(); err != nil {
			t.Fatal(err)
		}
		c.start(0)
		clock := uint64(0)
		tick := func() {
			clock += uint64((10 * time.Minute).Microseconds())
			c.until("a tick", func() bool {
				return c.ask(func(ctx context.Context, leader *Node) error {
					_, err := leader.Apply(ctx, fsm.Tick{Clock: clock})
					return err
				}) == nil
			})
		}
		tick()
		n := c.node[0]
		if err := recv(t, n.Failed()); !strings.Contains(err.Error(), "differs from that of the majority") {
			t.Errorf("gave up because: %v", err)
		}
		if err := n.Close(); err != nil {
			t.Error(err)
		}
		c.node[0] = nil
		for _, other := range c.node[1:] {
			c.until("the others to know why", func() bool {
				return strings.Contains(other.Members(t.Context())[0].Fault, "differs from that of the majority")
			})
		}
		if err := c.refusedToOpen(0); !strings.Contains(err.Error(), "differs from that of the majority") {
			t.Error(err)
		}
		for _, d := range []*inventory.ServerDamage{c.node[1].Members(t.Context())[0].Damage, Diagnose(c.config[0], c.refusedToOpen(0))} {
			if d == nil || d.Dir != c.config[0].Dir || d.File != "" {
				t.Errorf("the disagreement is reported as %+v", d)
			}
		}

		// The others go on, also after another comparison.
		tick()
		c.has(1, "one")
		c.settled()
		for _, n := range c.node[1:] {
			c.until("both to be agreed", func() bool {
				seats := n.raftMembers()
				_, ok := n.compareDigests(n.poll(t.Context(), seats, time.Second, 0)).agreed(seats)
				return ok
			})
			if err := n.disk.err(); err != nil {
				t.Error(errors.New("a member like the others gave up: " + err.Error()))
			}
		}
	})
}
