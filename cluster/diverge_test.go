package cluster

import (
	"bytes"
	"context"
	"encoding/json"
	"net"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hashicorp/raft"

	"github.com/localsnap/localsnap/fsm"
	"github.com/localsnap/localsnap/integration/testkit/tier"
)

// forgingMachine applies another command in place of each one with the value "true", while it has a forgery.
type forgingMachine struct {
	raft.BatchingFSM
	forgery *atomic.Value // a string
}

func (m forgingMachine) ApplyBatch(logs []*raft.Log) []any {
	logs = slices.Clone(logs)
	for i, l := range logs {
		if forgery, _ := m.forgery.Load().(string); forgery != "" {
			forged := *l
			forged.Data = bytes.Replace(l.Data, []byte(`"true"`), []byte(`"`+forgery+`"`), 1)
			forged.Data = bytes.Replace(forged.Data, binaryText("true"), binaryText(forgery), 1)
			logs[i] = &forged
		}
	}
	return m.BatchingFSM.ApplyBatch(logs)
}

// binaryText returns a short text as a binary command has it.
func binaryText(text string) []byte { return append([]byte{byte(len(text))}, text...) }

// startForging starts a cluster whose members can be made to apply forged commands.
func startForging(t *testing.T) (c *trio, forgeries *[3]atomic.Value) {
	c, forgeries = newTrio(t), new([3]atomic.Value)
	for i := range c.config {
		c.config[i].machine = func(m raft.BatchingFSM) raft.BatchingFSM { return forgingMachine{m, &forgeries[i]} }
	}
	c.startAll()
	c.put(1, "before")
	time.Sleep(10 * time.Second) // the leader records the directories and the format
	return c, forgeries
}

// stopsAsDifferent checks that member i stops within 10 s, and that its advice takes no side.
func (c *trio) stopsAsDifferent(i int) {
	c.t.Helper()
	select {
	case err := <-c.node[i].Failed():
		checkAdvice(c.t, err, "differs from that of the majority")
	case <-time.After(10 * time.Second):
		c.t.Fatalf("%s still runs", c.config[i].ID)
	}
	c.stop(i)
}

func checkAdvice(t testing.TB, err error, fault string) {
	t.Helper()
	for _, want := range []string{fault, "cannot tell which", "discards the changes that only this server has", "discards the changes that only the others have"} {
		if !strings.Contains(err.Error(), want) {
			t.Errorf("the error lacks %q: %v", want, err)
		}
	}
	if strings.Contains(err.Error(), "complete") || len(err.Error()) > 1000 { // announceFailure sends no more
		t.Errorf("the error is %q", err)
	}
}

// allKeepRunning checks that no running member stops in the next minute.
func (c *trio) allKeepRunning() {
	c.t.Helper()
	time.Sleep(time.Minute)
	for _, n := range c.node {
		if n != nil && n.disk.err() != nil {
			c.t.Errorf("%s has stopped: %v", n.self.ID, n.disk.err())
		}
	}
}

// differing returns the IDs of the members that member i reports as different.
func (c *trio) differing(i int) (ids []string) {
	for _, m := range c.node[i].Members(c.t.Context()) {
		if strings.Contains(m.Fault, "differs") {
			ids = append(ids, m.ID)
		}
	}
	return ids
}

func TestMemberWithOtherCommandStops(t *testing.T) {
	t.Parallel()
	for name, offset := range map[string]int{"leader": 0, "follower": 1} {
		t.Run(name, func(t *testing.T) {
			virtual(t, func(t *testing.T) {
				c, forgeries := startForging(t)
				leader := c.leader()
				wrong := (leader + offset) % 3
				forgeries[wrong].Store("forged")
				c.put(1, "true")
				time.Sleep(c.node[leader].config.Timeout / 2) // the followers learn the commit index
				if got := c.differing(leader); !slices.Equal(got, []string{c.config[wrong].ID}) {
					t.Errorf("the leader blames %v, but %s differs", got, c.config[wrong].ID)
				}
				c.stopsAsDifferent(wrong)
				c.has(1, "true")
				c.allKeepRunning()
			})
		})
	}
}

// A member has applied a command where the others have an entry that is none, and nothing follows it.
func TestMemberWithExtraCommandStops(t *testing.T) {
	virtual(t, func(t *testing.T) {
		c, _ := startForging(t)
		leader := c.node[c.leader()]
		if err := leader.barrier(t.Context()); err != nil {
			t.Fatal(err)
		}
		wrong := (c.leader() + 1) % 3
		c.node[wrong].machine.recent.add([]*raft.Log{command(leader.raft.LastIndex(), register(1, "never committed"))})
		c.stopsAsDifferent(wrong)
		c.allKeepRunning()
	})
}

// Without a majority for another answer, no member can know that it is the one that differs.
func TestNoMajorityStopsNoMember(t *testing.T) {
	t.Run("one is down", func(t *testing.T) {
		virtual(t, func(t *testing.T) {
			c, forgeries := startForging(t)
			leader := c.leader()
			wrong, down := (leader+1)%3, (leader+2)%3
			c.stop(down)
			forgeries[wrong].Store("forged")
			c.put(1, "true")
			c.allKeepRunning()
			if got := c.differing(leader); !slices.Equal(got, []string{c.config[wrong].ID}) {
				t.Errorf("the leader reports a difference to %v", got)
			}
			c.start(down)
			c.until("the third member to catch up", func() bool { return c.node[down].state.Applied() == c.node[leader].state.Applied() })
			c.stopsAsDifferent(wrong)
		})
	})
	t.Run("all differ", func(t *testing.T) {
		virtual(t, func(t *testing.T) {
			c, forgeries := startForging(t)
			forgeries[0].Store("one")
			forgeries[1].Store("another")
			c.put(1, "true")
			c.allKeepRunning()
		})
	})
}

// olderConn removes the fields that version 0.6.0 lacks from the greeting, and so from the reply.
type olderConn struct {
	net.Conn
	greeted bool
}

func (c *olderConn) Write(p []byte) (int, error) {
	if c.greeted {
		return c.Conn.Write(p)
	}
	c.greeted = true
	var g greeting
	if err := json.Unmarshal(p[2:], &g); err != nil {
		return 0, err
	}
	g.Recent = span{}
	return len(p), send(c.Conn, g)
}

// The leader has diverged under version 0.6.0, whose members compare no commands. Its log has since been
// compacted, so only the digests can find that. They do so as soon as the upgrade ends.
func TestDigestsFindOldDivergence(t *testing.T) {
	tier.Full(t)
	virtual(t, func(t *testing.T) {
		c, forgeries := newTrio(t), new([3]atomic.Value)
		dialers := slices.Clone(c.config)
		for i := range c.config {
			c.config[i].format, c.config[i].SnapshotAfter = fsm.Format-1, 1
			c.config[i].machine = func(m raft.BatchingFSM) raft.BatchingFSM { return forgingMachine{m, &forgeries[i]} }
			c.config[i].Dial = func(ctx context.Context, to string) (net.Conn, error) {
				conn, err := dialers[i].Dial(ctx, to)
				if err != nil {
					return nil, err
				}
				return &olderConn{Conn: conn}, nil
			}
		}
		c.startAll()
		wrong := c.leader()
		forgeries[wrong].Store("forged")
		c.put(1, "true")
		c.allKeepRunning() // no answer is not a different answer
		c.snapshots()

		// The member that differs is upgraded first, and leads when the last one is.
		for _, i := range []int{wrong, (wrong + 1) % 3, (wrong + 2) % 3} {
			c.until("the member that differs to lead", func() bool {
				return c.node[c.leader()].Transfer(t.Context(), c.config[wrong].ID) == nil && c.leader() == wrong
			})
			c.stop(i)
			c.config[i].Dial, c.config[i].format = dialers[i].Dial, fsm.Format
			c.start(i)
		}
		c.stopsAsDifferent(wrong)
		c.has(1, "true")
		c.allKeepRunning()
	})
}

// countedDisk counts its writes, each of which is a flush.
type countedDisk struct {
	disk
	writes *atomic.Int64
}

func (d countedDisk) StoreLogs(l []*raft.Log) error {
	d.writes.Add(1)
	return d.disk.StoreLogs(l)
}

func (d countedDisk) Set(key, value []byte) error {
	d.writes.Add(1)
	return d.disk.Set(key, value)
}

// The comparisons cost an idle cluster neither a write nor a connection.
func TestIdleClusterRests(t *testing.T) {
	tier.Full(t)
	virtual(t, func(t *testing.T) {
		c := newTrio(t)
		var writes, dials atomic.Int64
		for i := range c.config {
			dial := c.config[i].Dial
			c.config[i].disk = func(d disk) disk { return countedDisk{d, &writes} }
			c.config[i].Dial = func(ctx context.Context, to string) (net.Conn, error) {
				dials.Add(1)
				return dial(ctx, to)
			}
		}
		c.startAll()
		c.put(1, "one")
		time.Sleep(10 * time.Second)
		writes.Store(0)
		dials.Store(0)
		time.Sleep(time.Minute)
		if writes.Load() > 0 || dials.Load() > 2 { // the leader may need a second connection to each follower
			t.Errorf("an idle minute has %d writes and %d new connections", writes.Load(), dials.Load())
		}
	})
}

// A member that version 0.6.0 has stopped shows the present advice.
func TestOldAdviceIsCorrected(t *testing.T) {
	virtual(t, func(t *testing.T) {
		for old, fault := range map[string]string{
			"the other servers have lost acknowledged changes and continue without them: they lack log entry 17. One of them may have " +
				"been started from an old copy of its directory. This server's directory is complete and has been preserved.": "lack log entry 17,",
			"the state of this server differs from that of the majority at log entry 18: its disk or memory may be faulty.": "before log entry 18.",
		} {
			c := newMembers(t, "a")
			c.start(0)
			if err := c.node[0].disk.Set(keyEnded, []byte(old)); err != nil {
				t.Fatal(err)
			}
			c.stop(0)
			checkAdvice(t, c.refusedToOpen(0), fault)
		}
	})
}
