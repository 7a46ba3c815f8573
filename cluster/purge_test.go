package cluster

import (
	"context"
	"errors"
	"fmt"
	"net"
	"sync/atomic"
	"testing"
	"time"

	"github.com/google/uuid"
	"github.com/hashicorp/raft"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/fsm"
	"github.com/localsnap/localsnap/integration/mutants"
	"github.com/localsnap/localsnap/internal/sleep"
)

// A purgeRig is a cluster with the volume /v, which has the snapshot keep.
type purgeRig struct {
	*trio
	lead   *Node
	volume chunk.VolumeID
}

func startPurgeRig(c *trio) purgeRig {
	c.startAll()
	c.until("the format", func() bool { return c.node[c.leader()].format() == fsm.Format })
	c.identify()
	r := purgeRig{trio: c, lead: c.node[c.leader()]}
	r.volume = r.do(fsm.CreateVolume{User: fsm.Root, Path: "/v", Size: 1 << 30}).(fsm.Volume).ID
	r.snapshot("keep")
	c.settled()
	return r
}

func (r purgeRig) do(c fsm.Command) any {
	value, err := r.lead.Apply(r.t.Context(), c)
	if err != nil {
		r.t.Fatalf("%T: %v", c, err)
	}
	return value
}

func (r purgeRig) snapshot(name string) {
	r.do(fsm.CreateSnapshot{User: fsm.Root, Path: "/v", Name: name, UUID: uuid.New()})
}

// order returns the leader's current order for /v.
func (r purgeRig) order() (order fsm.PurgeOrder) {
	r.lead.view(func(s *fsm.State) {
		job, _ := s.Purge(r.volume) // no voter confirms the zero job
		order = job.Order(s.RangeOf(job.Volume))
	})
	return order
}

func (r purgeRig) confirm(order fsm.PurgeOrder) error {
	return r.lead.ConfirmPurge(r.t.Context(), order)
}

// diverge applies a command to the state of one member, in the place of a barrier.
func (r purgeRig) diverge(n *Node, c fsm.Command) {
	r.until("a barrier", func() bool { return r.lead.barrier(r.t.Context()) == nil })
	if result := n.state.Apply([]fsm.LogEntry{{Index: n.state.Applied() + 1, Data: fsm.Encode(c, fsm.Format)}})[0]; result.Err != nil {
		r.t.Fatal(result.Err)
	}
	r.put(1, "a command that all members apply")
}

// awaitDisagreement waits until a member has stopped because its state differs.
func (r purgeRig) awaitDisagreement(n *Node) {
	if err := recv(r.t, n.Failed()); !errors.As(err, new(disagreement)) {
		r.t.Errorf("%s has stopped with: %v", n.self.ID, err)
	}
}

func TestWrongLeaderCannotPurge(t *testing.T) {
	virtual(t, func(t *testing.T) {
		r := startPurgeRig(newTrio(t))
		correct := r.order()
		r.diverge(r.lead, fsm.DeleteSnapshot{User: fsm.Root, Path: "/v", Name: "keep"})
		before, began := r.lead.raft.LastIndex(), time.Now()

		for range 3 {
			if err := r.confirm(r.order()); !errors.Is(err, errPurgeDisputed) {
				t.Fatalf("a purge of the snapshot's data: %v", err)
			}
		}
		if err := r.confirm(correct); err != nil {
			t.Errorf("another purge: %v", err)
		}
		if entries, took := r.lead.raft.LastIndex()-before, time.Since(began); entries != 1 || took > time.Second {
			t.Errorf("the disputes took %v and %d comparisons, want one", took, entries)
		}
		r.awaitDisagreement(r.lead)
	})
}

func TestWrongFollowerBlocksNoPurge(t *testing.T) {
	virtual(t, func(t *testing.T) {
		r := startPurgeRig(newTrio(t))
		wrong := r.node[(r.leader()+1)%3]
		r.lead.purges.confirmer.Store(new(raft.ServerID(wrong.self.ID)))
		r.diverge(wrong, fsm.Rename{User: fsm.Root, Path: "/v", Destination: "/w"})
		r.snapshot("only on the others")

		if err := r.confirm(r.order()); err != nil {
			t.Error(err)
		}
		r.awaitDisagreement(wrong)
	})
}

// A laggard is a state machine that waits before each batch.
type laggard struct {
	raft.BatchingFSM
	delay *atomic.Int64
}

func (l laggard) ApplyBatch(logs []*raft.Log) []any {
	sleep.For(context.Background(), time.Duration(l.delay.Load()))
	return l.BatchingFSM.ApplyBatch(logs)
}

// The only other voter is seconds behind, and the volume changes all the time.
func TestBusyVolumeIsPurgedDespiteLag(t *testing.T) {
	virtual(t, func(t *testing.T) {
		c := newMembers(t, "a", "b")
		var delays [2]atomic.Int64
		for i := range c.config {
			c.config[i].machine = func(m raft.BatchingFSM) raft.BatchingFSM { return laggard{m, &delays[i]} }
		}
		r := startPurgeRig(c)
		delay := &delays[1-c.leader()]
		delay.Store(int64(3 * time.Second))
		r.snapshot("first")

		order, result := r.order(), make(chan error, 1)
		go func() { result <- r.confirm(order) }()
		r.until("an answer", func() bool {
			r.snapshot(fmt.Sprint("s", r.lead.state.Applied()))
			return len(result) > 0
		})
		delay.Store(0)
		if err := <-result; err != nil {
			t.Errorf("while the voter is behind: %v", err)
		}

		r.settled()
		if err := r.confirm(order); err != nil {
			t.Errorf("when the voter is ahead: %v", err)
		}
		if r.lead.purges.compared.Load() != nil {
			t.Error("lag has started a comparison")
		}
	})
}

// The follower must neither wait for the leader's next request, nor poll its own state. Virtual time passes only in such waits.
func TestPurgeAfterDeletionWaitsForNoTimer(t *testing.T) {
	virtual(t, func(t *testing.T) {
		r := startPurgeRig(newTrio(t))
		r.do(fsm.DeleteSnapshot{User: fsm.Root, Path: "/v", Name: "keep"})

		began := time.Now()
		if err := r.confirm(r.order()); err != nil || time.Since(began) > 0 {
			t.Errorf("the confirmation returned %v after %v", err, time.Since(began))
		}
	})
}

func TestPurgeNeedsAnotherVoter(t *testing.T) {
	for name, c := range map[string]struct {
		ids     []string
		checked bool
	}{
		"one voter":  {[]string{"a"}, false},
		"two voters": {[]string{"a", "b"}, true},
	} {
		t.Run(name, func(t *testing.T) {
			virtual(t, func(t *testing.T) {
				r := startPurgeRig(newMembers(t, c.ids...))
				if err := r.confirm(fsm.PurgeOrder{Volume: r.volume, UpTo: chunk.MaxSeq}); (err != nil) != c.checked {
					t.Errorf("a wrong order: %v", err)
				}
			})
		})
	}
}

// A voter that stops answering delays one purge. The others need no wait, connection or log entry.
// Without any voter, no purge is confirmed.
func TestPurgesWhileVotersFail(t *testing.T) {
	virtual(t, func(t *testing.T) {
		c := newTrio(t)
		var dials atomic.Int64
		for i, config := range c.config {
			c.config[i].Dial = func(ctx context.Context, address string) (net.Conn, error) {
				dials.Add(1)
				return config.Dial(ctx, address)
			}
		}
		r := startPurgeRig(c)
		leader, order := r.leader(), r.order()
		confirm := func(times int) {
			for range times {
				if err := r.confirm(order); err != nil {
					t.Fatal(err)
				}
			}
		}
		confirm(1)
		r.net.sever(server(string(*r.lead.purges.confirmer.Load())).Raft, true)
		confirm(1)

		const purges = 200
		entry, dialed, began := r.lead.raft.LastIndex(), dials.Load(), time.Now()
		confirm(purges)
		if dialed = dials.Load() - dialed; dialed > purges/10 || r.lead.raft.LastIndex() != entry || time.Since(began) > 0 {
			t.Errorf("%d purges took %v, %d dials and %d entries", purges, time.Since(began), dialed, r.lead.raft.LastIndex()-entry)
		}

		r.kill((leader + 1) % 3)
		r.kill((leader + 2) % 3)
		if r.confirm(order) == nil {
			t.Error("the leader has confirmed its own purge")
		}
	})
}

func TestPurgeMutants(t *testing.T) {
	const lag, failing = "TestBusyVolumeIsPurgedDespiteLag", "TestPurgesWhileVotersFail"
	const wrong, file = "TestWrongLeaderCannotPurge", "purge.go"
	mutants.Hunt{}.Catch(t, []mutants.Mutant{
		{Name: "voter confirms everything", By: wrong, File: file, Old: "Confirmed: objection == nil", New: "Confirmed: true"},
		{Name: "dispute starts no comparison", By: wrong, File: file, Old: "n.startComparison(ctx, q.Order, dispute)", New: ""},
		{Name: "each dispute starts a comparison", By: wrong, File: file, Old: "time.Since(*last) < disputePeriod", New: "false"},
		{Name: "one objection is a veto", By: "TestWrongFollowerBlocksNoPurge", File: file, Old: "errs = append(errs, dispute)", New: "return dispute"},
		{Name: "lag is a dispute", By: lag, File: file, Old: "case answer.Applied < q.Entry:", New: "case false:"},
		{Name: "question is not repeated", By: lag, File: file, Old: "if refused ||", New: "if refused || true ||"},
		{Name: "silence confirms", By: failing, File: file, Old: "errs = append(errs, err)", New: ""},
		{Name: "dead voter is asked first", By: failing, File: file, Old: "voters[0], voters[i] = voters[i], voters[0]", New: ""},
		{Name: "each question dials", By: failing, File: "purgeconn.go", Old: "n.purges.idle.put(voter.ID, conn)", New: "conn.Close()"},
	})
}

// BenchmarkConfirmPurge compares a confirmation with a command, of which each purge needs at least two.
func BenchmarkConfirmPurge(b *testing.B) {
	r := startPurgeRig(newTrio(b))
	order := r.order()
	b.Run("confirmation", func(b *testing.B) {
		for b.Loop() {
			if err := r.confirm(order); err != nil {
				b.Fatal(err)
			}
		}
	})
	b.Run("command", func(b *testing.B) {
		for b.Loop() {
			r.do(fsm.PurgeDone{Volume: r.volume})
		}
	})
}
