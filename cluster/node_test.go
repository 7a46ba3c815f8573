package cluster

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/hashicorp/raft"

	"github.com/localsnap/localsnap/fsm"
)

func TestLeaderServes(t *testing.T) {
	virtual(t, func(t *testing.T) {
		c := startTrio(t)
		leader := c.node[c.leader()]
		ctx := t.Context()

		value, err := leader.Apply(ctx, register(1, "one"))
		if cs, ok := value.(fsm.Chunkserver); err != nil || !ok || cs.Address != "one" {
			t.Errorf("Apply = %#v, %v", value, err)
		}
		if got, err := get(ctx, leader, 1); err != nil || got != "one" {
			t.Errorf("Read = %q, %v", got, err)
		}
		_, err = leader.Apply(ctx, register(2, ""))
		if refusal, ok := err.(*fsm.Error); !ok || refusal.Kind != fsm.InvalidArgument {
			t.Errorf("Apply of an invalid command: %#v, want the *fsm.Error itself", err)
		}
		asked := errors.New("asked")
		if err := leader.Read(ctx, func(*fsm.State) error { return asked }); err != asked {
			t.Errorf("Read = %v, want the callback's error", err)
		}
		c.settled()
	})
}

func TestFollowerRefuses(t *testing.T) {
	virtual(t, func(t *testing.T) {
		c := startTrio(t)
		leader := c.leader()
		c.put(1, "one")
		for i, n := range c.node {
			if s, ok := n.Leader(); !ok || s != c.config[0].Servers[leader] {
				t.Errorf("%s takes %v for the leader", n.Self().ID, s)
			}
			if i == leader {
				continue
			}
			if _, err := n.Apply(t.Context(), register(1, "two")); !errors.Is(err, ErrNotLeader) || errors.Is(err, ErrUnknown) {
				t.Errorf("Apply at a follower: %v", err)
			}
			if _, err := get(t.Context(), n, 1); !errors.Is(err, ErrNotLeader) {
				t.Errorf("Read at a follower: %v", err)
			}
			c.until("the follower's own state", func() (found bool) {
				if err := n.ReadLocal(func(s *fsm.State) error { found = values(s)[1] == "one"; return nil }); err != nil {
					t.Fatal(err)
				}
				return found
			})
		}
	})
}

// Every acknowledged command is there after its leader has died.
func TestLeaderDies(t *testing.T) {
	virtual(t, func(t *testing.T) {
		c := startTrio(t)
		want := make(map[uint64]string)
		for round := range uint64(3) {
			for i := range uint64(5) {
				k, v := round*5+i, fmt.Sprint(round, i)
				c.put(k, v)
				want[k] = v
			}
			leader := c.leader()
			c.kill(leader)
			start := time.Now()
			c.leader()
			t.Logf("replaced after %v", time.Since(start).Round(time.Millisecond))
			c.until("an answer", func() bool {
				return c.node[c.leader()].Read(t.Context(), func(s *fsm.State) error {
					if diff := cmp.Diff(want, values(s)); diff != "" {
						t.Errorf("after %s died (-acknowledged +found):\n%s", c.config[leader].ID, diff)
					}
					return nil
				}) == nil
			})
			c.start(leader)
		}
		c.settled()
	})
}

// A leader without a quorum acknowledges no writes and serves no reads. A pending command is either
// applied or dropped.
func TestPartitionedLeader(t *testing.T) {
	virtual(t, func(t *testing.T) {
		c := startTrio(t)
		c.put(1, "before")
		old := c.leader()
		deposed := c.node[old]
		c.net.sever(deposed.self.Raft, true)

		ctx, cancel := context.WithTimeout(t.Context(), patience)
		defer cancel()
		if _, err := deposed.Apply(ctx, register(2, "lost")); !errors.Is(err, ErrUnknown) || errors.Is(err, ErrNotLeader) || ctx.Err() != nil {
			t.Errorf("Apply without a majority: %v", err)
		}
		if v, err := get(ctx, deposed, 1); !errors.Is(err, ErrNotLeader) || errors.Is(err, ErrUnknown) || ctx.Err() != nil {
			t.Errorf("Read without a majority: %q, %v", v, err)
		}
		c.node[old] = nil // the others' leader is meant
		c.put(1, "after")
		c.node[old] = deposed
		if v, err := get(ctx, deposed, 1); err == nil {
			t.Errorf("the deposed leader answers %q", v)
		}
		c.net.heal()
		c.settled()
		if v, err := get(ctx, c.node[c.leader()], 1); err != nil || v != "after" {
			t.Errorf("after the partition: %q, %v", v, err)
		}
		if v, err := get(ctx, c.node[c.leader()], 2); err != nil || v != "" {
			t.Errorf("the deposed leader's uncommitted write is visible: %q, %v", v, err)
		}
	})
}

// A paused leader receives replies to its earlier heartbeats. They must not validate a later read.
func TestPausedLeader(t *testing.T) {
	virtual(t, func(t *testing.T) {
		c := newTrio(t)
		c.config[0].ElectionTimeout, c.config[0].Timeout = patience, patience // the pause: it does not notice that time passes
		c.startAll()
		paused := c.node[0]
		c.until("a to lead", func() bool {
			other := c.node[c.leader()]
			return other == paused || other.raft.LeadershipTransferToServer("a", "a:1").Error() == nil && paused.raft.State() == raft.Leader
		})
		c.put(1, "before")

		release := c.net.hold(paused.self.Raft)
		defer release()
		c.net.sever(paused.self.Raft, false)
		c.node[0] = nil
		c.put(1, "after")
		c.node[0] = paused
		if paused.raft.State() != raft.Leader {
			t.Fatal("the paused leader has heard of the other")
		}

		type answer struct {
			value string
			err   error
		}
		answers := make(chan answer)
		go func() {
			v, err := get(t.Context(), paused, 1)
			answers <- answer{v, err}
		}()
		c.until("the question", func() bool { return len(paused.slots) > 0 })
		release()
		c.net.heal()
		if a := recv(t, answers); a.err == nil && a.value != "after" || a.err != nil && !errors.Is(a.err, ErrNotLeader) {
			t.Errorf("the paused leader answers %q, %v", a.value, a.err)
		}
	})
}

func TestContextEnds(t *testing.T) {
	virtual(t, func(t *testing.T) {
		c := newTrio(t)
		for i := range c.config {
			c.config[i].ElectionTimeout = 2 * time.Second // a leader without a majority waits so long
		}
		c.startAll()
		leader := c.node[c.leader()]
		c.settled()
		c.until("earlier requests to be over", func() bool { return len(leader.slots) == 0 })
		c.net.sever(leader.self.Raft, true)

		// ending returns a context that ends when the leader has taken one more request in.
		ending := func() context.Context {
			ctx, end := context.WithCancel(t.Context())
			before := len(leader.slots)
			go func() {
				defer end()
				for len(leader.slots) == before && t.Context().Err() == nil {
					time.Sleep(time.Millisecond)
				}
			}()
			return ctx
		}
		ctx := ending()
		if _, err := leader.Apply(ctx, register(1, "one")); !errors.Is(err, ErrUnknown) || !errors.Is(err, context.Canceled) {
			t.Errorf("Apply that is given up: %v", err)
		}
		if _, err := leader.Apply(ctx, register(1, "one")); errors.Is(err, ErrUnknown) || !errors.Is(err, context.Canceled) {
			t.Errorf("Apply that was given up before: %v", err)
		}
		ended, end := context.WithCancelCause(t.Context())
		end(errLost)
		if _, err := leader.Apply(ended, register(1, "one")); errors.Is(err, ErrUnknown) || !errors.Is(err, ErrNotLeader) {
			t.Errorf("Apply in a term that is over: %v", err)
		}
		if _, err := get(ending(), leader, 1); errors.Is(err, ErrUnknown) || !errors.Is(err, context.Canceled) {
			t.Errorf("Read that is given up: %v", err)
		}
	})
}

func TestRequestsAreBounded(t *testing.T) {
	virtual(t, func(t *testing.T) {
		c := startTrio(t)
		leader := c.node[c.leader()]
		for range cap(leader.slots) {
			leader.slots <- struct{}{}
		}
		ctx, cancel := context.WithTimeout(t.Context(), 20*time.Millisecond)
		defer cancel()
		if _, err := leader.Apply(ctx, register(1, "one")); errors.Is(err, ErrUnknown) || !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("Apply while as many wait: %v", err)
		}
		for range cap(leader.slots) {
			<-leader.slots
		}
		c.put(1, "one")
	})
}

func TestOutcomes(t *testing.T) {
	virtual(t, func(t *testing.T) {
		for _, test := range []struct{ err, want error }{
			{nil, nil},
			{raft.ErrNotLeader, ErrNotLeader},
			{raft.ErrLeadershipTransferInProgress, ErrNotLeader},
			{raft.ErrLeadershipLost, ErrUnknown},
			{raft.ErrRaftShutdown, ErrUnknown}, // also of what is committed
			{errors.New("disk"), ErrUnknown},
		} {
			got := outcome(test.err)
			for _, kind := range []error{ErrNotLeader, ErrUnknown} {
				if errors.Is(got, kind) != (kind == test.want) {
					t.Errorf("outcome(%v) = %v, want %v", test.err, got, test.want)
				}
			}
			if !errors.Is(got, test.err) {
				t.Errorf("outcome(%v) = %v hides it", test.err, got)
			}
		}
	})
}

// A leader that yields completes pending requests, rejects new ones, and follows the next leader.
func TestYield(t *testing.T) {
	virtual(t, func(t *testing.T) {
		c := startTrio(t)
		n := c.node[c.leader()]
		ctx, cancel := context.WithCancel(t.Context())
		d := startDuty(ctx, t, n)
		term := recv(t, d.terms) // under which a leader does its work
		var users sync.WaitGroup
		for user := range uint64(8) {
			users.Go(func() {
				for {
					_, err := n.Apply(term, register(user, "one"))
					if errors.Is(err, ErrNotLeader) {
						return
					}
					if err != nil {
						t.Error(err)
						return
					}
				}
			})
		}
		promptly(t, "Yield", n.Yield)
		promptly(t, "refusing", users.Wait)
		d.wait()
		cancel()
		c.until("another leader", func() bool {
			s, ok := n.Leader()
			return ok && s.ID != n.Self().ID
		})
		for i, other := range c.node {
			if s, ok := n.Leader(); ok && c.config[i].ID == s.ID {
				c.until("the next leader to serve", func() bool {
					_, err := other.Apply(t.Context(), register(1, "two"))
					return err == nil
				})
			}
		}
		c.until("the old one to follow", func() bool {
			var got string
			err := n.ReadLocal(func(s *fsm.State) error { got = values(s)[1]; return nil })
			return err == nil && got == "two"
		})
	})
}

// A leader that yields waits for a disk that takes longer than an election.
func TestYieldOnSlowDisk(t *testing.T) {
	virtual(t, func(t *testing.T) {
		c, slow := newMembers(t, "a"), new(faulty)
		c.config[0].ElectionTimeout, c.config[0].Timeout = 20*time.Millisecond, 20*time.Millisecond
		c.config[0].disk = func(d disk) disk { slow.disk = d; return slow }
		c.startAll()
		n := c.node[c.leader()]
		d := startDuty(t.Context(), t, n)
		term, hang := recv(t, d.terms), make(chan struct{})
		slow.set(nil, hang)
		var yielding sync.WaitGroup
		_, err := n.submit(term, untracked, func() raft.Future { // the request is in flight by now
			yielding.Go(n.Yield)
			time.AfterFunc(20*n.config.Timeout, func() { close(hang) })
			return n.raft.Barrier(0)
		})
		if err != nil {
			t.Errorf("a request that waited for the disk: %v", err)
		}
		promptly(t, "Yield", yielding.Wait)
		d.wait()
	})
}

func TestClose(t *testing.T) {
	t.Parallel()
	t.Run("hands over", func(t *testing.T) {
		virtual(t, func(t *testing.T) {
			c := newTrio(t)
			for i := range c.config {
				c.config[i].ElectionTimeout = 2 * time.Second // longer than the test waits, so no election starts by itself
			}
			c.startAll()
			c.stop(c.leader())
			if !slices.ContainsFunc(c.node, func(n *Node) bool { return n != nil && n.raft.State() != raft.Follower }) {
				t.Error("the leader closed without transferring leadership")
			}
			c.leader()
		})
	})
	t.Run("without a majority", func(t *testing.T) {
		virtual(t, func(t *testing.T) {
			c := startTrio(t)
			leader := c.leader()
			n := c.node[leader]
			for i := range c.node {
				if i != leader {
					c.kill(i)
				}
			}
			applied := make(chan error)
			go func() {
				_, err := n.Apply(t.Context(), register(1, "one"))
				applied <- err
			}()
			promptly(t, "Close", func() { c.stop(leader) })
			if err := recv(t, applied); !errors.Is(err, ErrUnknown) && !errors.Is(err, ErrNotLeader) {
				t.Errorf("Apply while closing: %v", err)
			}
			if _, err := n.Apply(t.Context(), register(1, "one")); !errors.Is(err, ErrNotLeader) {
				t.Errorf("Apply after Close: %v", err)
			}
			if err := n.Close(); err != nil {
				t.Errorf("second Close: %v", err)
			}
		})
	})
}
