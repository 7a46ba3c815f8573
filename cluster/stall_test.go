package cluster

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/hashicorp/raft"
)

// A stallingDisk is a faulty disk whose compactions hang too.
type stallingDisk struct{ *faulty }

func (d stallingDisk) DeleteRange(first, last uint64) error {
	return errors.Join(d.fault(), d.disk.DeleteRange(first, last))
}

// A stallRig is a cluster whose disks can hang. Its members are numbered from the first leader on.
type stallRig struct {
	*trio
	t     *testing.T
	disks []*faulty
	first int    // the place of the first leader
	term  uint64 // its term
}

// withStallRig runs a test in virtual time, with the default timeouts and an idle cluster.
func withStallRig(t *testing.T, size int, test func(*testing.T, *stallRig)) {
	virtual(t, func(t *testing.T) {
		r := &stallRig{trio: newMembers(t, []string{"a", "b", "c", "d", "e"}[:size]...), t: t, disks: make([]*faulty, size)}
		for i := range r.config {
			r.config[i].Timeout, r.config[i].DiskTimeout, r.config[i].SnapshotAfter = 0, 0, 1
			r.config[i].disk = func(d disk) disk {
				r.disks[i] = &faulty{disk: d}
				return stallingDisk{r.disks[i]}
			}
		}
		r.startAll()
		r.put(1, "one")
		time.Sleep(5 * time.Second) // the leader records the directories and the format
		r.first = r.leader()
		r.term = r.member(0).raft.CurrentTerm()
		test(t, r)
	})
}

func (r *stallRig) place(number int) int    { return (r.first + number) % len(r.node) }
func (r *stallRig) member(number int) *Node { return r.node[r.place(number)] }

// hang makes the disks of some members hang until the call of thaw.
func (r *stallRig) hang(numbers ...int) (thaw func()) {
	hang := make(chan struct{})
	for _, number := range numbers {
		r.disks[r.place(number)].set(nil, hang)
	}
	return sync.OnceFunc(func() { close(hang) })
}

// apply starts a command at the first leader, and returns a channel for its error.
func (r *stallRig) apply() <-chan error {
	result := make(chan error, 1)
	go func() {
		_, err := r.member(0).Apply(r.t.Context(), register(1, "two"))
		result <- err
	}()
	return result
}

// awaitSuccessor waits until the first leader names another one, and checks that this one commits.
func (r *stallRig) awaitSuccessor() {
	r.t.Helper()
	var next Server
	r.until("a successor", func() bool {
		next, _ = r.member(0).Leader()
		return next.ID != "" && next.ID != r.member(0).self.ID
	})

	i := slices.IndexFunc(r.config, func(c Config) bool { return c.ID == next.ID })
	if _, err := r.node[i].Apply(r.t.Context(), register(2, "after")); err != nil {
		r.t.Errorf("a command at the successor: %v", err)
	}
}

// checkRefusesAtOnce checks that a member rejects commands and reads without waiting for its disk.
func checkRefusesAtOnce(t *testing.T, n *Node) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), time.Millisecond)
	defer cancel()
	if _, err := n.Apply(ctx, register(1, "refused")); !errors.Is(err, ErrNotLeader) {
		t.Errorf("a command returns %v", err)
	}
	if _, err := get(ctx, n, 1); !errors.Is(err, ErrNotLeader) {
		t.Errorf("a read returns %v", err)
	}
	if leader, _ := n.Leader(); leader.ID == n.self.ID || n.Status().State == "leader" {
		t.Errorf("%s claims to lead", n.self.ID)
	}
}

func TestLeaderWithHungDiskResigns(t *testing.T) {
	t.Parallel()
	for name, test := range map[string]struct {
		size  int
		hung  []int
		write func(*Node) // starts the first write that hangs; nil for a command
	}{
		"a pending entry":              {3, []int{0}, nil},
		"a change of the membership":   {3, []int{0}, func(n *Node) { n.raft.AddNonvoter("x", "x:1", 0, 0) }}, // it blocks the main loop
		"a compaction":                 {3, []int{0}, func(n *Node) { n.raft.Snapshot() }},
		"five servers":                 {5, []int{0}, nil},
		"two of five servers together": {5, []int{0, 1}, nil},
	} {
		t.Run(name, func(t *testing.T) {
			withStallRig(t, test.size, func(t *testing.T, r *stallRig) {
				n := r.member(0)
				term := recv(t, startDuty(t.Context(), t, n).terms)
				committed := n.raft.CommitIndex()
				thaw, began := r.hang(test.hung...), time.Now()
				defer thaw()
				if test.write != nil {
					test.write(n)
					r.until("the write", func() bool { return n.disk.progress().writing })
				}

				if err := recv(t, r.apply()); !errors.Is(err, ErrUnknown) || errors.Is(err, ErrNotLeader) {
					t.Errorf("the command in flight returns %v", err)
				}
				recv(t, term.Done())
				if took := time.Since(began); took < 2*time.Second || took > 2500*time.Millisecond {
					t.Errorf("the leader has resigned after %v", took)
				}
				if cause := context.Cause(term); cause != errStalled {
					t.Errorf("the term has ended with %v", cause)
				}
				checkRefusesAtOnce(t, n)

				r.awaitSuccessor()
				if n.raft.CommitIndex() != committed {
					t.Error("the member has committed an entry that its disk lacks")
				}

				thaw()
				r.settled()
				r.until("the member to lead again", func() bool {
					return r.node[r.leader()].Transfer(t.Context(), n.self.ID) == nil && r.leader() == r.first
				})
				r.put(3, "again")
			})
		})
	}
}

func TestStallsCauseNoElection(t *testing.T) {
	t.Parallel()
	// stall holds up a command at the leader for some time.
	stall := func(r *stallRig, d time.Duration, numbers ...int) {
		time.AfterFunc(d, r.hang(numbers...))
		if err := recv(r.t, r.apply()); err != nil {
			r.t.Error(err)
		}
	}

	for name, test := range map[string]struct {
		size int
		run  func(*stallRig)
	}{
		"short stalls of the leader": {3, func(r *stallRig) {
			for range 5 {
				stall(r, 1900*time.Millisecond, 0)
			}
		}},
		"all disks": {3, func(r *stallRig) { stall(r, 8*time.Second, 0, 1, 2) }},
		"the leader recovers last": {3, func(r *stallRig) {
			time.AfterFunc(6*time.Second, r.hang(1, 2))
			stall(r, 7*time.Second, 0)
		}},
		"the followers stall after they have acknowledged": {3, func(r *stallRig) {
			time.AfterFunc(time.Second, func() { time.AfterFunc(5*time.Second, r.hang(1, 2)) })
			stall(r, 6*time.Second, 0)
		}},
		"all disks during a synchronous write": {3, func(r *stallRig) {
			time.AfterFunc(5*time.Second, r.hang(0, 1, 2))
			if err := r.member(0).guards.Wait(r.member(0).raft.AddNonvoter("x", "x:1", 0, 0)); err != nil {
				r.t.Error(err)
			}
		}},
		"a follower is down":          {3, func(r *stallRig) { r.kill(r.place(1)); stall(r, 8*time.Second, 0) }},
		"two of five are unavailable": {5, func(r *stallRig) { r.kill(r.place(1)); stall(r, 8*time.Second, 0, 2) }},
		"a sole voter":                {1, func(r *stallRig) { stall(r, 8*time.Second, 0) }},
	} {
		t.Run(name, func(t *testing.T) {
			withStallRig(t, test.size, func(t *testing.T, r *stallRig) {
				test.run(r)
				time.Sleep(2 * time.Second)
				if n := r.member(0); !n.guards.Leads() || n.raft.CurrentTerm() != r.term {
					t.Errorf("the leader of term %d is now %+v", r.term, n.Status())
				}
			})
		})
	}
}

// The others elect a successor while the leader's main loop waits for its disk. The leader cannot reach them.
func TestDeposedLeaderWithHungDisk(t *testing.T) {
	withStallRig(t, 3, func(t *testing.T, r *stallRig) {
		n := r.member(0)
		term := recv(t, startDuty(t.Context(), t, n).terms)
		defer r.hang(0)()
		n.raft.AddNonvoter("x", "x:1", 0, 0)
		r.until("the write", func() bool { return n.disk.progress().writing })
		applied := r.apply()

		r.net.sever(n.self.Raft, true)
		r.net.mu.Lock()
		for _, other := range []*Node{r.member(1), r.member(2)} {
			delete(r.net.cut, [2]string{other.self.Raft, n.self.Raft})
		}
		r.net.mu.Unlock()
		r.awaitSuccessor()

		recv(t, term.Done())
		if err := recv(t, applied); !errors.Is(err, ErrUnknown) || n.disk.err() != nil {
			t.Errorf("the command returns %v, and the disk %v", err, n.disk.err())
		}
	})
}

// The follower's main loop waits for its disk, and its API must still find the leader.
func TestFollowerWithHungDisk(t *testing.T) {
	withStallRig(t, 3, func(t *testing.T, r *stallRig) {
		hung, next := r.member(1), r.member(2)
		defer r.hang(1)()
		if err := recv(t, r.apply()); err != nil {
			t.Fatal(err)
		}
		r.until("the write", func() bool { return hung.disk.progress().writing })
		checkRefusesAtOnce(t, hung)

		r.until("the leader to stop counting the follower", func() bool { return r.catchingUp(1) })
		if err := r.member(0).Transfer(t.Context(), next.self.ID); err != nil && !errors.Is(err, ErrUnknown) {
			t.Fatal(err)
		}
		r.until("the follower to name the new leader", func() bool {
			leader, _ := hung.Leader()
			return leader.ID == next.self.ID
		})
		if err := hung.disk.err(); err != nil {
			t.Errorf("the follower has failed first: %v", err)
		}
	})
}

// A full disk fails the write, so the leader stops at once.
func TestLeaderWithFullDisk(t *testing.T) {
	withStallRig(t, 3, func(t *testing.T, r *stallRig) {
		n := r.member(0)
		r.disks[r.first].set(fmt.Errorf("write: %w", syscall.ENOSPC), nil)
		began, applied := time.Now(), r.apply()
		recv(t, n.disk.broken)
		checkRefusesAtOnce(t, n)
		if err := recv(t, applied); !errors.Is(err, ErrUnknown) || time.Since(began) > time.Second {
			t.Errorf("the command in flight returns %v after %v", err, time.Since(began))
		}

		r.kill(r.first)
		r.put(2, "after")
	})
}

// catchingUp reports whether the first leader lists a member as catching up.
func (r *stallRig) catchingUp(number int) bool {
	return r.member(0).Members(r.t.Context())[r.place(number)].CatchingUp
}

// After 12 s of failures, Raft's replication to the member sleeps for about 10 s. The member has missed no entry.
func TestReturnedVoterCatchesUp(t *testing.T) {
	withStallRig(t, 3, func(t *testing.T, r *stallRig) {
		r.stop(r.place(1))
		time.Sleep(13 * time.Second)
		r.start(r.place(1))
		r.until("a heartbeat", func() bool { return r.member(1).hasFollowed() })
		if !r.catchingUp(1) || r.catchingUp(0) || r.catchingUp(2) {
			t.Errorf("the members are %+v", r.member(0).Members(t.Context()))
		}

		// As soon as the member counts, another one may fail.
		r.until("the member to catch up", func() bool { return !r.catchingUp(1) })
		r.kill(r.place(2))
		began := time.Now()
		if err := recv(t, r.apply()); err != nil || time.Since(began) > time.Second {
			t.Errorf("a command returns %v after %v", err, time.Since(began))
		}
		if state := r.member(0).raft.State(); state != raft.Leader {
			t.Errorf("the leader is now %v", state)
		}
	})
}

// hasFollowed reports whether this member has heard from a leader or a candidate since it was opened.
func (n *Node) hasFollowed() bool { return !n.raft.LastContact().IsZero() }
