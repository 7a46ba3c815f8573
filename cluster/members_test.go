package cluster

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/google/uuid"

	"github.com/localsnap/localsnap/fsm"
	"github.com/localsnap/localsnap/integration/testkit/tier"
)

// identify gives the cluster its id.
func (c *trio) identify() (id uuid.UUID) {
	c.t.Helper()
	c.until("the cluster's id", func() bool {
		value, err := c.node[c.leader()].Apply(c.t.Context(), fsm.InitCluster{Time: 1, Settings: fsm.DefaultSettings(uuid.New())})
		if err == nil {
			id = value.(fsm.Settings).Cluster
		}
		return err == nil
	})
	return id
}

// welcome starts a server that will join the cluster and returns its index.
func (c *trio) welcome(id string) int {
	c.t.Helper()
	cluster := c.identify()
	i := c.add(id, []Server{server(id)})
	c.config[i].Join = func() (uuid.UUID, error) { return cluster, nil }
	c.start(i)
	return i
}

// ask retries a membership change at the current leader until it succeeds or is rejected.
func (c *trio) ask(change func(ctx context.Context, leader *Node) error) (err error) {
	c.t.Helper()
	c.until("a change of the membership", func() bool {
		err = change(c.t.Context(), c.node[c.leader()])
		return !errors.Is(err, ErrNotLeader) && !errors.Is(err, ErrUnknown)
	})
	return err
}

func (c *trio) join(id string) {
	c.t.Helper()
	if err := c.ask(func(ctx context.Context, leader *Node) error { return leader.Join(ctx, server(id)) }); err != nil {
		c.t.Fatalf("join %s: %v", id, err)
	}
}

func (c *trio) remove(id string, dead bool) error {
	c.t.Helper()
	return c.ask(func(ctx context.Context, leader *Node) error { return leader.Remove(ctx, id, dead) })
}

// voters waits until the members are these, and all vote.
func (c *trio) voters(want ...string) {
	c.t.Helper()
	c.until(fmt.Sprintf("%q to vote", want), func() bool {
		var got []string
		for _, s := range c.node[c.leader()].raftMembers() {
			if s.votes() {
				got = append(got, string(s.ID))
			} else {
				got = append(got, string(s.ID)+"?")
			}
		}
		slices.Sort(got)
		return slices.Equal(got, want)
	})
}

// expelled waits until a removed member has stopped, and checks that its directory is
// rejected.
func (c *trio) expelled(i int) {
	c.t.Helper()
	n := c.node[i]
	if err := recv(c.t, n.Failed()); !errors.Is(err, ErrExpelled) {
		c.t.Errorf("%s fails with %v", n.self.ID, err)
	}
	c.stop(i)
	config := c.config[i]
	config.Listener = c.net.listen(n.self.Raft)
	if n, err := Open(config); !errors.Is(err, ErrExpelled) {
		c.t.Errorf("a removed member's directory: %v", err)
		if err == nil {
			n.Close()
		}
	}
}

func refused(t *testing.T, err error, why string) {
	t.Helper()
	if refusal := (*fsm.Error)(nil); !errors.As(err, &refusal) || !strings.Contains(err.Error(), why) {
		t.Errorf("%v, want a refusal with %q", err, why)
	}
}

// A cluster grows from one member and shrinks to another.
func TestGrowAndShrink(t *testing.T) {
	virtual(t, func(t *testing.T) {
		c := newMembers(t, "a")
		c.config[0].SnapshotAfter = 4
		c.startAll()
		for i := range uint64(10) {
			c.put(i, fmt.Sprint(i))
		}
		c.snapshots()
		for _, id := range []string{"b", "c"} {
			c.welcome(id)
			c.join(id)
			c.join(id) // asked again
		}
		c.voters("a", "b", "c")
		c.settled()
		c.put(10, "10")
		for i, id := range []string{"a", "b"} {
			if err := c.remove(id, false); err != nil {
				t.Errorf("%s leaves: %v", id, err)
			}
			if err := c.remove(id, false); err != nil {
				t.Errorf("%s leaves, asked again: %v", id, err)
			}
			c.expelled(i)
			c.put(11+uint64(i), "without "+id)
		}
		c.voters("c")
		refused(t, c.node[2].Remove(t.Context(), "c", false), "the last voter")
		refused(t, c.node[2].Remove(t.Context(), "c", true), "not dead")
		for i := range uint64(11) {
			c.has(i, fmt.Sprint(i))
		}
	})
}

func TestJoinAndLeaveWaitForNoTick(t *testing.T) {
	virtual(t, func(t *testing.T) {
		const tick = 50 * time.Millisecond // the shortest: an idle leader repeats its commit index
		c := startTrio(t)
		c.welcome("d")
		leader := c.node[c.leader()]

		c.join("d")
		time.Sleep(tick / 2)
		if d, _ := leader.raftMember("d"); !d.votes() {
			t.Error("the new server is no voter yet")
		}

		began := time.Now()
		if err := leader.Remove(t.Context(), "d", false); err != nil || time.Since(began) > tick/2 {
			t.Errorf("the removal returned %v after %v", err, time.Since(began))
		}
		c.expelled(3)
	})
}

// A server that crashes while joining does no harm, and resumes when it restarts.
func TestJoinerDies(t *testing.T) {
	virtual(t, func(t *testing.T) {
		c := startTrio(t)
		d := c.welcome("d")
		c.join("d")
		c.kill(d)
		c.put(1, "one")
		c.start(d)
		c.voters("a", "b", "c", "d")
		c.settled()
	})
}

// The next leader completes a join that the previous one started.
func TestLeaderDiesDuringJoin(t *testing.T) {
	virtual(t, func(t *testing.T) {
		c := startTrio(t)
		c.welcome("d")
		c.join("d")
		leader := c.leader()
		c.kill(leader)
		c.put(1, "one")
		c.start(leader)
		c.voters("a", "b", "c", "d")
		c.settled()
	})
}

// A joining server gets no vote while another member is down, because its failure would then cost
// the quorum.
func TestNoVoteWhileAnotherIsDead(t *testing.T) {
	virtual(t, func(t *testing.T) {
		c := startTrio(t)
		dead := (c.leader() + 1) % 3
		c.kill(dead)
		joiner := c.welcome("d")
		c.join("d")
		c.settled()
		promote := func() error {
			return c.ask(func(ctx context.Context, leader *Node) error { return leader.promote(ctx, "d") })
		}
		err := promote()
		for err != nil && strings.Contains(err.Error(), "must catch up first") { // the leader goes on to note things
			err = promote()
		}
		refused(t, err, "only 2 of 3 voters respond, and the new quorum is 3")
		c.kill(joiner)
		c.put(1, "one")
		c.start(joiner)
		c.start(dead)
		c.voters("a", "b", "c", "d")
	})
}

func TestReplaceDeadMember(t *testing.T) {
	virtual(t, func(t *testing.T) {
		c := startTrio(t)
		c.voters("a", "b", "c")
		dead := (c.leader() + 1) % 3
		id := c.config[dead].ID
		refused(t, c.remove(id, true), "not dead")
		c.kill(dead)
		refused(t, c.remove(id, false), "does not respond")
		other := c.config[(dead+1)%3].ID
		if c.node[(dead+1)%3].self.ID == c.config[c.leader()].ID {
			other = c.config[(dead+2)%3].ID
		}
		refused(t, c.remove(other, false), "only 1 of 2 voters would respond")
		refused(t, c.remove(c.config[c.leader()].ID, false), "lose its quorum of 2")
		if err := c.remove(id, true); err != nil {
			t.Fatal(err)
		}
		c.welcome("d")
		c.join("d")
		c.put(1, "one")
		c.settled()

		c.start(dead) // its machine is back
		c.expelled(dead)
	})
}

// A member that lost its directory has lost its votes and acknowledged entries, so it must not
// participate.
func TestLostDirectory(t *testing.T) {
	virtual(t, func(t *testing.T) {
		c := startTrio(t)
		c.identify()
		c.until("all to be known", func() bool {
			return len(c.node[c.leader()].roster().Directories) == 3
		})
		c.settled()
		leader := c.leader()
		lost, other := (leader+1)%3, (leader+2)%3
		c.until("the roster to be kept", func() bool {
			data, _ := c.node[leader].disk.Get(keyRoster)
			return strings.Contains(string(data), c.node[lost].directory.String())
		})
		for i := range c.node {
			c.kill(i)
		}
		if err := errors.Join(os.RemoveAll(c.config[lost].Dir), os.Remove(filepath.Join(c.config[leader].Dir, "fsm.db"))); err != nil {
			t.Fatal(err)
		}
		c.start(lost)
		c.start(leader)
		for _, to := range c.node[leader].raftMembers() {
			if string(to.ID) == c.config[lost].ID {
				if _, err := c.node[leader].probe(t.Context(), to); err == nil || !strings.Contains(err.Error(), errDirectory.Error()) {
					t.Errorf("the emptied member is called: %v", err)
				}
			}
		}
		c.start(other)
		c.expelled(lost)

		refused(t, c.remove(c.config[lost].ID, false), "does not respond")
		if err := c.remove(c.config[lost].ID, true); err != nil {
			t.Fatal(err)
		}
		again := c.welcome(c.config[lost].ID)
		c.join(c.config[again].ID)
		c.voters("a", "b", "c")
	})
}

// Members with different protocol versions report the mismatch.
func TestOtherProtocol(t *testing.T) {
	virtual(t, func(t *testing.T) {
		c := startTrio(t)
		conn, err := c.net.dialer("b:1")(t.Context(), "a:1")
		if err != nil {
			t.Fatal(err)
		}
		defer conn.Close()
		if err := send(conn, greeting{Protocol: protocol + 1, ID: "b", To: "a"}); err != nil {
			t.Fatal(err)
		}
		var r reply
		if err := receive(conn, &r); err != nil || !strings.Contains(r.Refusal, "it speaks protocol 2, and this server speaks 1") {
			t.Errorf("a greeting of another version: %+v, %v", r, err)
		}
		if err := c.node[0].check("b", reply{Protocol: protocol + 1}); err == nil || !strings.Contains(err.Error(), "protocol 2") {
			t.Errorf("a reply of another version: %v", err)
		}
	})
}

// Servers of different clusters reject each other.
func TestForeignCluster(t *testing.T) {
	virtual(t, func(t *testing.T) {
		c, foreign := startTrio(t), newMembers(t, "d")
		foreign.net = c.net
		foreign.config[0].Dial = c.net.dialer("d:1")
		foreign.startAll()
		foreign.identify()
		c.identify()
		leader := c.node[c.leader()]
		refused(t, leader.Join(t.Context(), server("d")), "belongs to cluster "+foreign.node[0].Cluster().String())
		refused(t, leader.Join(t.Context(), server("e")), "cannot admit server e")

		fresh := newMembers(t, "f", "g")
		fresh.net = c.net
		fresh.start(0)
		refused(t, leader.Join(t.Context(), server("f")), "is not waiting to join")
	})
}

// movedTo are servers at a port of their own.
func movedTo(port string, ids ...string) (servers []Server) {
	for _, id := range ids {
		servers = append(servers, located(id, id+":"+port))
	}
	return servers
}

// at waits until users are sent to where members are now.
func (c *trio) at(members ...Server) {
	c.t.Helper()
	c.until("the new addresses to be known", func() bool {
		known := c.node[c.leader()].Servers()
		return !slices.ContainsFunc(members, func(s Server) bool { return !slices.Contains(known, s) })
	})
}

// noted waits until all members have noted where they are.
func (c *trio) noted(members ...Server) {
	c.t.Helper()
	c.until("the new addresses to be noted", func() bool {
		return !slices.ContainsFunc(c.node, func(n *Node) bool {
			return slices.ContainsFunc(members, func(s Server) bool {
				at, _ := n.raftMember(s.ID)
				return string(at.Address) != s.Raft
			})
		})
	})
}

// A member that restarts at a new address is found without reconfiguring the others.
func TestMemberMoves(t *testing.T) {
	virtual(t, func(t *testing.T) {
		c := startTrio(t)
		moved := (c.leader() + 1) % 3
		id := c.config[moved].ID
		c.kill(moved)
		c.config[moved].Servers = movedTo("9", id)
		c.start(moved)
		c.at(located(id, id+":9"))
		c.noted(located(id, id+":9"))
		c.voters("a", "b", "c")
		c.put(1, "one")
		c.settled()
	})
}

// All members move at once. They find each other from incomplete or outdated flags, and later
// without flags.
func TestAllMembersMove(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	for name, flags := range map[string]struct {
		servers [3][]Server // of a, b and c
		near    []string    // of b and c
	}{
		"all are named":          {[3][]Server{movedTo("9", "a", "b", "c"), movedTo("9", "a", "b", "c"), movedTo("9", "a", "b", "c")}, nil},
		"two know one":           {[3][]Server{movedTo("9", "a"), movedTo("9", "b"), movedTo("9", "c")}, []string{"a:9"}},
		"one names an old place": {[3][]Server{append(movedTo("9", "a", "c"), server("b")), movedTo("9", "a", "b", "c"), movedTo("9", "b", "c")}, nil},
		"one names others wrong": {[3][]Server{append(movedTo("9", "a"), located("b", "c:9"), located("c", "b:9")), movedTo("9", "a", "b", "c"), movedTo("9", "a", "b", "c")}, nil},
	} {
		t.Run(name, func(t *testing.T) {
			virtual(t, func(t *testing.T) {
				c := startTrio(t)
				c.identify()
				c.put(1, "one")
				c.settled()
				for i := range c.node {
					c.stop(i)
					c.config[i].Servers = flags.servers[i]
					if i > 0 {
						c.config[i].Near = flags.near
					}
				}
				c.startAll()
				c.noted(movedTo("9", "a", "b", "c")...)
				c.voters("a", "b", "c")
				c.has(1, "one")
				c.settled()
				for i := range c.node {
					c.stop(i)
					c.config[i].Servers, c.config[i].Near = movedTo("9", c.config[i].ID), nil
				}
				c.startAll()
				c.put(2, "two")
				c.settled()
			})
		})
	}
}

// Members that take over each other's addresses are not confused.
func TestMembersTakeEachOthersPlaces(t *testing.T) {
	t.Parallel()
	for name, to := range map[string][3]string{"a chain": {"b:1", "c:1", "d:1"}, "a circle": {"b:1", "c:1", "a:1"}} {
		t.Run(name, func(t *testing.T) {
			virtual(t, func(t *testing.T) {
				c := startTrio(t)
				c.identify()
				c.put(1, "one")
				c.settled()
				var flags []Server
				for i := range c.node {
					c.stop(i)
					flags = append(flags, located(c.config[i].ID, to[i]))
				}
				for i := range c.node {
					c.config[i].Servers = flags
				}
				c.startAll()
				c.has(1, "one")
				c.put(2, "two")
				c.settled()
				c.at(flags...)
				for i := range c.node {
					c.stop(i)
					c.config[i].Servers = flags[i : i+1]
				}
				c.startAll()
				c.has(2, "two")
			})
		})
	}
}

// Another cluster with the same member IDs now runs at the old addresses. Its servers do not become
// members.
func TestStrangersAtOldPlaces(t *testing.T) {
	virtual(t, func(t *testing.T) {
		c := startTrio(t)
		id := c.identify()
		c.until("all to be known", func() bool { return len(c.node[c.leader()].roster().Directories) == 3 })
		c.put(1, "one")
		c.settled()
		for i := range c.node {
			c.stop(i)
			c.config[i].Servers = append(movedTo("9", c.config[i].ID), slices.DeleteFunc([]Server{server("a"), server("b"), server("c")}, func(s Server) bool {
				return s.ID == c.config[i].ID
			})...)
			c.config[i].Near = []string{"b:9", "d:1"}
		}
		others := newTrio(t)
		others.net = c.net
		for i := range others.config {
			others.config[i].Dial = c.net.dialer(others.config[i].ID + ":1")
		}
		others.startAll()
		others.put(1, "other")
		c.startAll()
		c.at(movedTo("9", "a", "b", "c")...)
		c.has(1, "one")
		others.has(1, "other")
		if c.identify() != id || others.identify() == id {
			t.Error("the clusters have got mixed up")
		}
	})
}

func TestTransfer(t *testing.T) {
	virtual(t, func(t *testing.T) {
		c := startTrio(t)
		for range 3 {
			next := c.config[(c.leader()+1)%3].ID
			if err := c.ask(func(ctx context.Context, leader *Node) error { return leader.Transfer(ctx, next) }); err != nil {
				t.Error(err)
			}
			c.until(next+" to lead", func() bool { return c.config[c.leader()].ID == next })
		}
		leader := c.node[c.leader()]
		refused(t, leader.Transfer(t.Context(), "z"), "z is not a responding voter")
	})
}

func TestMembers(t *testing.T) {
	virtual(t, func(t *testing.T) {
		c := newTrio(t)
		for i := range c.config {
			c.config[i].Version = "v" + c.config[i].ID
		}
		c.startAll()
		c.put(1, "one")
		c.settled()
		leader := c.leader()
		dead := (leader + 1) % 3
		c.kill(dead)
		time.Sleep(time.Millisecond) // otherwise no virtual time has passed since the last heartbeat
		members := c.node[leader].Members(t.Context())
		if len(members) != 3 {
			t.Fatalf("%d members", len(members))
		}
		for i, m := range members {
			if m.Server != server(c.config[i].ID) || !m.Voter || m.Leader != (i == leader) || (m.Health == nil) != (i == dead) {
				t.Errorf("%+v", m)
			}
			if m.Health != nil && (m.Health.Version != "v"+m.ID || m.Health.Applied == 0 || (m.Health.Silent == 0) != m.Leader) {
				t.Errorf("%s: %+v", m.ID, m.Health)
			}
		}
	})
}

func TestSilenceIsNoLongerThanTheProcess(t *testing.T) {
	virtual(t, func(t *testing.T) {
		c := newTrio(t)
		c.start(0) // and there is no leader
		if silent := c.node[0].health().Silent; silent > time.Minute {
			t.Errorf("nothing heard for %v", silent)
		}
	})
}
