package role

import (
	"os"
	"slices"
	"testing"
	"time"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/fsm"
	"github.com/localsnap/localsnap/integration/testkit/tier"
)

// Under continuous writes a fourth chunkserver joins and the second is drained and removed, with a
// leader failover during each. All data ends up in three identical replicas.
func TestChunkserversJoinAndLeave(t *testing.T) {
	tier.Full(t)
	virtual(t, func(t *testing.T) {
		f := startFleet(t, nil)
		w := f.startWriter()

		f.chunkservers = append(f.chunkservers, nil)
		f.startChunkserver(3)
		f.await("a part of the fourth one's share", func() bool { n, _ := f.share(4); return n > 12 })
		f.failLeader()
		f.await("equal shares", func() bool {
			for id := range chunk.ChunkserverID(4) {
				if members, primaries := f.share(id + 1); members != 48 || primaries < 15 || primaries > 17 {
					return false
				}
			}
			return true
		})
		t.Logf("one joined: longest write %v", w.goOn())

		f.drain(2)
		f.await("the list to tell who drains", func() bool { // a leader that has just begun has yet to hear of those that run
			second := f.list()[1]
			return second.Connected && second.Draining
		})
		f.await("a part of its copies to have moved", func() bool { n, _ := f.share(2); return n < 36 })
		if f.users.RemoveChunkserver(t.Context(), client.RemoveChunkserverRequest{ID: 2}) == nil {
			t.Error("a chunkserver that has copies is forgotten")
		}
		f.failLeader()
		f.await("the chunkserver to be empty", func() bool { n, _ := f.share(2); return n == 0 })
		f.stop(&f.chunkservers[1])
		f.await("the chunkserver to be forgotten", func() bool {
			return f.users.RemoveChunkserver(t.Context(), client.RemoveChunkserverRequest{ID: 2}) == nil
		})
		f.await("a list of the three others", func() bool {
			fleet := f.list()
			return len(fleet) == 3 && !slices.ContainsFunc(fleet, func(c client.Chunkserver) bool { return !c.Connected || c.Copysets != 64 })
		})
		t.Logf("one left: longest write %v", w.goOn())
		w.finish()
	})
}

// A chunkserver stays down and its replicas are rebuilt elsewhere, under writes and a leader
// failover. When it returns, it gets its share again.
func TestAChunkserverThatStaysAwayIsReplaced(t *testing.T) {
	tier.Full(t)
	virtual(t, func(t *testing.T) {
		f := startFleetWith(t, Server{ReplaceAfter: 3 * time.Second}, nil)
		w := f.startWriter()
		f.chunkservers = append(f.chunkservers, nil)
		f.startChunkserver(3)
		f.await("a share of the fourth one", func() bool { n, _ := f.share(4); return n > 0 })
		w.goOn()

		f.stop(&f.chunkservers[0])
		f.await("some of its copies to be replaced", func() bool { n, _ := f.share(1); return n < 40 })
		f.failLeader()
		f.await("three copies of all without it", func() bool {
			return f.every(func(set chunk.Copyset) bool { return whole(set) && set.Member(1) == nil })
		})
		w.goOn()
		f.startChunkserver(0)
		f.await("its share", func() bool {
			n, _ := f.share(1)
			return n == 48 && f.every(whole)
		})
		w.goOn()
		w.finish()
	})
}

// A failed disk is replaced as the manual describes. The new chunkserver at the old address gets
// the replicas, and the old one is removed.
func TestADeadDiskIsReplaced(t *testing.T) {
	tier.Full(t)
	virtual(t, func(t *testing.T) {
		f := startFleet(t, nil)
		w := f.startWriter()
		f.stop(&f.chunkservers[1])
		if err := os.RemoveAll(f.chunkserverDir(1)); err != nil {
			t.Fatal(err)
		}
		f.startChunkserver(1)
		f.await("the new one to be listed", func() bool {
			fleet := f.list()
			return len(fleet) == 4 && !fleet[1].Connected && fleet[3].Connected
		})
		f.drain(2)
		f.await("the new one to have its copies", func() bool {
			n, _ := f.share(4)
			return n == 64 && f.every(whole)
		})
		if err := f.users.RemoveChunkserver(t.Context(), client.RemoveChunkserverRequest{ID: 2}); err != nil {
			t.Error(err)
		}
		t.Logf("a disk was replaced: longest write %v", w.goOn())
		w.finish()
	})
}

// Chunkservers on two more hosts join a single-host cluster, under writes and a leader failover.
// Each host gets a replica of everything, so losing the first host does not block I/O.
func TestCopiesAreKeptOnDifferentMachines(t *testing.T) {
	tier.Full(t)
	virtual(t, func(t *testing.T) {
		f := startFleet(t, nil)
		w := f.startWriter()
		f.hosts = map[int]string{3: "b", 4: "c"}
		f.chunkservers = append(f.chunkservers, nil, nil)
		f.startChunkserver(3)
		f.awaitRegistered(4)
		f.startChunkserver(4)
		f.await("some copies to be moved", func() bool { n, _ := f.share(5); return n > 12 })
		f.failLeader()
		f.await("a copy of everything on each machine", func() bool {
			b, _ := f.share(4)
			c, _ := f.share(5)
			return b == 64 && c == 64 && f.every(whole)
		})
		t.Logf("moved: longest write %v", w.goOn())
		f.await("every host to be reported", func() bool { // a new leader has not heard of them yet
			fleet := f.list()
			first, last := fleet[0], fleet[4]
			return first.Host == "127.0.0.1" && first.Boot != "" && last.Connected && last.Host == "c" && last.Boot == ""
		})
		for i := range devChunkservers {
			f.stop(&f.chunkservers[i])
		}
		t.Logf("a machine is gone: longest write %v", w.goOn())
		for i := range devChunkservers {
			f.startChunkserver(i)
		}
		w.finish()
	})
}

// Leaders change so often that none sees a chunkserver's full downtime. Its replicas are still
// rebuilt, and the API reports when.
func TestLeadersThatChangeOftenReplaceAChunkserver(t *testing.T) {
	tier.Full(t)
	virtual(t, func(t *testing.T) {
		const after = 4 * time.Second
		f := startFleetWith(t, Server{ReplaceAfter: after, Patience: time.Second}, nil)
		f.chunkservers = append(f.chunkservers, nil)
		f.startChunkserver(3)
		f.await("shares", func() bool { n, _ := f.share(4); return n == 48 })
		clock := func() (shown time.Duration) {
			f.servers[f.leader()].server.node.ReadLocal(func(s *fsm.State) error {
				shown = time.Duration(s.Clock()) * time.Microsecond
				return nil
			})
			return shown
		}
		f.await("a clock", func() bool { return clock() > 0 })
		f.stop(&f.chunkservers[0])
		began := clock()
		for leaders := 0; ; leaders++ {
			f.await("the absence to be told", func() bool {
				reply, err := f.users.ListChunkservers(t.Context(), client.ListChunkserversRequest{})
				if err != nil || reply.Chunkservers[0].Connected {
					return false
				}
				lost := reply.Chunkservers[0]
				wait := time.Duration(lost.Away+lost.ReplacedIn) * time.Microsecond
				return wait.Round(time.Millisecond) == after || wait > after && lost.ReplacedIn == 0
			})
			if n, _ := f.share(1); n < 48 {
				t.Logf("replaced by leader %d", leaders+1)
				break
			}
			if clock() > began+3*after {
				t.Fatalf("%d leaders replaced nothing in %v", leaders, clock()-began)
			}
			term := clock()
			f.await("a leader to lead for a while", func() bool { return clock() > term+after/4 })
			f.await("another leader", func() bool { return f.servers[f.leader()].server.node.Transfer(t.Context(), "") == nil })
		}
	})
}

// Two of three chunkservers fail in turn, so writes block. When the second stays down too, a new
// chunkserver is rebuilt from the last replica and writes resume.
func TestTheLastCopyIsCopied(t *testing.T) {
	tier.Full(t)
	virtual(t, func(t *testing.T) {
		f := startFleetWith(t, Server{ReplaceAfter: 2 * time.Second}, nil)
		w := f.startWriter()
		f.stop(&f.chunkservers[0])
		f.await("the copysets to go on without the first", func() bool {
			return f.every(func(set chunk.Copyset) bool { return set.Member(1).State != chunk.InSync })
		})
		w.goOn()
		f.stop(&f.chunkservers[1])
		f.chunkservers = append(f.chunkservers, nil)
		f.startChunkserver(3)
		t.Logf("two were lost, and one joined: longest write %v", w.goOn())
		f.startChunkserver(0)
		f.awaitWhole()
		w.finish()
	})
}

// After many kinds of changes, verification finds all replicas identical, including those of a
// chunkserver that was down.
func TestCopiesAreIdentical(t *testing.T) {
	virtual(t, func(t *testing.T) {
		v := startViews(t)
		v.create("/v", 1)
		v.fill("/v", 0, 8, 1)
		v.snapshot("/v", "s")
		v.stop(&v.chunkservers[1])
		v.fill("/v", 4, 8, 2)
		v.clone("/v", "s", "/c")
		v.fill("/c", 2, 2, 3)
		v.snapshot("/v", "t")
		v.deleteSnapshot("/v", "t")
		v.startChunkserver(1)
		v.flatten("/c")
		v.awaitIdentical()
	})
}

// whole reports whether a copyset has three members in sync and no others.
func whole(set chunk.Copyset) bool {
	return len(set.Members) == 3 && !slices.ContainsFunc(set.Members, func(m chunk.Member) bool { return m.State != chunk.InSync })
}

// every reports whether all copysets are as the caller wants them. It is false until a new cluster has created them.
func (f *fleet) every(wanted func(chunk.Copyset) bool) bool {
	f.t.Helper()
	sets := f.copysets()
	return len(sets) > 0 && !slices.ContainsFunc(sets, func(set chunk.Copyset) bool { return !wanted(set) })
}

// awaitWhole waits until there are three copies of everything, and all count.
func (f *fleet) awaitWhole() {
	f.t.Helper()
	f.await("three copies of all", func() bool { return f.every(whole) })
}

// awaitIdentical waits until all copies are, of three of everything.
func (f *fleet) awaitIdentical() {
	f.t.Helper()
	f.await("all copies to be identical", func() bool {
		reply, err := f.users.ListCopysets(f.t.Context(), client.ListCopysetsRequest{Verify: true})
		return err == nil && !slices.ContainsFunc(reply.Copysets, func(c client.Copyset) bool {
			return c.Copies != client.CopiesIdentical || len(c.Members) != 3
		})
	})
}

// share is of how many copysets a chunkserver is a member, and of how many the
// primary.
func (f *fleet) share(id chunk.ChunkserverID) (members, primaries int) {
	for _, set := range f.copysets() {
		if set.Member(id) != nil {
			members++
		}
		if set.Primary == id {
			primaries++
		}
	}
	return members, primaries
}

// list returns the chunkservers as the API reports them.
func (f *fleet) list() []client.Chunkserver {
	f.t.Helper()
	reply, err := f.users.ListChunkservers(f.t.Context(), client.ListChunkserversRequest{})
	if err != nil {
		f.t.Fatal(err)
	}
	return reply.Chunkservers
}

// drain has a chunkserver's copies moved to others.
func (f *fleet) drain(id uint64) {
	f.t.Helper()
	if err := f.users.DrainChunkserver(f.t.Context(), client.DrainChunkserverRequest{ID: id}); err != nil {
		f.t.Fatal(err)
	}
}

// failLeader has another server lead.
func (f *fleet) failLeader() {
	f.t.Helper()
	leader := f.leader()
	f.stop(&f.servers[leader])
	f.startServer(leader)
}
