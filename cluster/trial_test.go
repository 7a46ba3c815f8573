package cluster

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/uuid"
	"github.com/hashicorp/raft"

	"github.com/localsnap/localsnap/fsm"
	"github.com/localsnap/localsnap/integration/testkit/testseed"
	"github.com/localsnap/localsnap/integration/testkit/tier"
	"github.com/localsnap/localsnap/internal/sleep"
	"github.com/localsnap/localsnap/internal/timebudget"
)

var (
	trialSeed  = testseed.Flag("raft.seed", "seed of the first run of TestRandomFaults")
	trialRuns  = flag.Uint64("raft.runs", shortSeries, "number of runs of TestRandomFaults")
	trialDebug = flag.Bool("raft.debug", false, "add the Raft library's messages to the events of a failed run")
)

// TestRandomFaults runs three or five real members in virtual time, under faults of single messages, disks,
// processes and the power, while clients write and operators change the cluster. referee_test.go has the invariants.
//
// A seed selects the kinds and rates of the faults. It does not fix the order of goroutines or the library's
// timers, so a failure prints the run's events, and may need many runs of its seed (-count) to recur.
func TestRandomFaults(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	var total tally
	runs := 0 // -run may select fewer than -raft.runs
	for i := range *trialRuns {
		seed := *trialSeed + i
		t.Run(fmt.Sprint("seed ", seed), func(t *testing.T) {
			runs++
			synctest.Test(t, func(t *testing.T) { total.add(runTrial(t, seed)) })
		})
	}
	t.Logf("%d runs: %v", runs, total)
	for series, events := range expectedEvents {
		for _, event := range events {
			if runs >= series && total[event] == 0 {
				t.Errorf("no run has had %s", event)
			}
		}
	}
}

// These are numbers of runs.
const shortSeries, longSeries = 24, 200

// expectedEvents must all occur in a series of at least that many runs, or the faults no longer reach what they
// are meant for. Each event of the short series occurs in most of the runs with power failures.
var expectedEvents = map[int][]string{
	shortSeries: {"power failures", "old sectors", "new sectors", "vanished entries"},
	longSeries: {
		"writes", "reads", "elections", "lost requests", "lost replies", "duplicates", "pauses", "crashes", "restarts",
		"truncations", "installed snapshots", "transfers", "joins", "removals", "moves", "rebuilds", "refused files",
		"blackouts", "vanished entries that a follower has", "surviving entries", "resignations", "fatal hangs",
		"bad copies in a journal",
	},
}

const (
	faultTime = 15 * time.Second // for which the faults of a run last

	// recoveryTime bounds each step of the recovery. After failures, the library's replication sleeps for up
	// to 10.24 s. The rest is for requests that time out, and for an election.
	recoveryTime = 20 * time.Second
)

// A trial is one run of TestRandomFaults.
type trial struct {
	*referee
	t       *testing.T
	seed    uint64
	net     *flakyNetwork
	keep    uint64 // Config.SnapshotAfter
	cluster uuid.UUID

	faults    context.Context // ends with the faults
	life      context.Context // ends with the run
	actors    sync.WaitGroup  // clients, operators and the sources of faults
	processes sync.WaitGroup

	mu      sync.Mutex
	members []*trialMember
}

func runTrial(t *testing.T, seed uint64) tally {
	r := rand.New(rand.NewPCG(seed, 0))
	faults, endFaults := context.WithCancel(t.Context())
	life, endLife := context.WithCancel(t.Context())
	tr := &trial{referee: newReferee(), t: t, seed: seed, faults: faults, life: life, keep: pick[uint64](r, 1, 4, 8192)}
	tr.net = newFlakyNetwork(faults, tr.referee, rand.New(rand.NewPCG(seed, 1)))
	defer tr.report(t, seed)
	defer tr.net.copies.Wait()
	defer tr.processes.Wait()
	defer endLife()
	defer endFaults()

	if tr.found(pick(r, 3, 3, 5)) {
		tr.startClients(r)
		tr.startFaults(r)
		tr.startOperators(r)
		time.Sleep(faultTime)
		endFaults()
		tr.event("the faults end")
		tr.checkRecovery()
		tr.actors.Wait()
	}
	return tr.counts
}

// electionTimeout is the default in a fifth of the runs. The others have a shorter one, so that their faults cause
// more elections, truncations and installed snapshots.
func (tr *trial) electionTimeout() time.Duration {
	if tr.seed%5 == 0 {
		return timebudget.ElectionTimeout
	}
	return 400 * time.Millisecond
}

func pick[T any](r *rand.Rand, of ...T) T { return of[r.IntN(len(of))] }

// atMost returns a random duration from 0 to d.
func atMost(r *rand.Rand, d time.Duration) time.Duration {
	return time.Duration(r.Int64N(int64(d) + 1))
}

// found starts a new cluster, and reports whether it serves.
func (tr *trial) found(size int) bool {
	for range size {
		tr.newMember(false)
	}
	for _, m := range tr.all() {
		tr.processes.Go(m.run)
	}
	tr.cluster = uuid.New()
	return tr.await("the cluster starts", func() error {
		return tr.atLeader(func(ctx context.Context, n *Node) error {
			_, err := n.Apply(ctx, fsm.InitCluster{Time: 1, Settings: fsm.DefaultSettings(tr.cluster)})
			return err
		})
	})
}

func (tr *trial) all() []*trialMember {
	tr.mu.Lock()
	defer tr.mu.Unlock()
	return slices.Clone(tr.members)
}

// nodes returns the members that run.
func (tr *trial) nodes() (nodes []*Node) {
	for _, m := range tr.all() {
		if n := m.node.Load(); n != nil {
			nodes = append(nodes, n)
		}
	}
	return nodes
}

// leaders returns the members that take themselves for the leader.
func (tr *trial) leaders() []*Node {
	return slices.DeleteFunc(tr.nodes(), func(n *Node) bool { return n.raft.State() != raft.Leader })
}

// every calls fn at random intervals with the given mean, until the faults end.
func (tr *trial) every(r *rand.Rand, mean time.Duration, fn func(*rand.Rand)) {
	own := rand.New(rand.NewPCG(tr.seed, r.Uint64()))
	tr.actors.Go(func() {
		for sleep.For(tr.faults, atMost(own, 2*mean)) == nil {
			fn(own)
		}
	})
}

// request calls fn in the background at each member that takes itself for the leader.
func (tr *trial) request(fn func(context.Context, *Node)) {
	for _, n := range tr.leaders() {
		tr.actors.Go(func() {
			ctx, cancel := context.WithTimeout(tr.life, 3*time.Second)
			defer cancel()
			fn(ctx, n)
		})
	}
}

// startClients starts writers and readers. In a third of the runs, the writers avoid a paused leader. Its reads
// would otherwise wait for those writes, and so could never be stale.
func (tr *trial) startClients(r *rand.Rand) {
	avoids := func(n *Node) bool { return tr.seed%3 == 0 && tr.net.pausedFor(n.self.ID) > 0 }
	tr.every(r, pick(r, 100*time.Millisecond, 300*time.Millisecond), func(*rand.Rand) {
		tr.request(func(ctx context.Context, n *Node) {
			if !avoids(n) {
				_ = tr.write(ctx, n)
			}
		})
	})
	tr.every(r, 200*time.Millisecond, func(*rand.Rand) {
		tr.request(func(ctx context.Context, n *Node) { _ = tr.read(ctx, n) })
	})
}

// startFaults starts the faults of the network, and a random choice of the others.
func (tr *trial) startFaults(r *rand.Rand) {
	climate := newClimate(r)
	changes := pick(r, 400*time.Millisecond, 1500*time.Millisecond)
	if tr.seed%6 == 1 { // the network must leave a leader in place for long enough to resign
		changes = 6 * time.Second
	}
	tr.every(r, changes, func(r *rand.Rand) {
		isolated := ""
		if leaders := tr.leaders(); len(leaders) > 0 && r.IntN(3) == 0 {
			isolated = leaders[0].self.ID
		} else if r.IntN(4) == 0 {
			isolated = pick(r, tr.all()...).id
		}
		tr.net.change(climate, isolated)
	})
	for _, fault := range []struct {
		mean   time.Duration
		strike func(*trialMember, *rand.Rand)
	}{
		{500 * time.Millisecond, (*trialMember).slowDisk},
		{2 * time.Second, (*trialMember).pause},
		{2 * time.Second, (*trialMember).planCrash},
		{3 * time.Second, (*trialMember).planRestart},
		{3 * time.Second, (*trialMember).planFlip},
		{3 * time.Second, (*trialMember).planDamage},
	} {
		if r.IntN(2) == 0 {
			tr.every(r, fault.mean, func(r *rand.Rand) { fault.strike(pick(r, tr.all()...), r) })
		}
	}
	if tr.seed%3 != 0 { // not at random, so that each short series has hanging disks
		tr.every(r, 3*time.Second, tr.hangDisk)
	}
	if tr.seed%2 == 0 { // not at random, so that each short series has power failures
		tr.every(r, pick(r, time.Second, 2*time.Second), tr.planPowerFailure)
	}
}

// hangDisk makes the disk of a member hang. In half of the cases it is that of a leader.
func (tr *trial) hangDisk(r *rand.Rand) {
	m := pick(r, tr.all()...)
	if leaders := tr.leaders(); len(leaders) > 0 && r.IntN(2) == 0 {
		members := tr.all()
		m = members[slices.IndexFunc(members, func(m *trialMember) bool { return m.id == leaders[0].self.ID })]
	}
	m.hangDisk(pick(r, time.Second, 4*time.Second, 6*time.Second, 12*time.Second))
}

// startOperators starts a random choice of snapshots, transfers, joins and removals.
func (tr *trial) startOperators(r *rand.Rand) {
	operate := func(kind, id string, fn func(*Node, context.Context) error) {
		tr.request(func(ctx context.Context, n *Node) {
			err := fn(n, ctx)
			tr.event("%s: %q at %s returns %v", kind, id, n.self.ID, err)
			if err == nil {
				tr.count(kind)
			}
		})
	}
	if tr.keep < 8192 { // the library itself looks for a reason to take one only every 30 to 60 s
		tr.every(r, pick(r, 400*time.Millisecond, 1500*time.Millisecond), func(r *rand.Rand) {
			if n := pick(r, tr.all()...).node.Load(); n != nil {
				tr.actors.Go(func() { n.raft.Snapshot() })
			}
		})
	}
	if r.IntN(2) == 0 {
		tr.every(r, pick(r, 300*time.Millisecond, 1500*time.Millisecond), func(r *rand.Rand) {
			id := pick(r, "", pick(r, tr.all()...).id)
			operate("transfers", id, func(n *Node, ctx context.Context) error { return n.Transfer(ctx, id) })
		})
	}
	if r.IntN(3) > 0 {
		return
	}
	joiners := []*trialMember{tr.newMember(true), tr.newMember(true)}
	for _, m := range joiners {
		tr.processes.Go(m.run)
	}
	tr.every(r, time.Second, func(r *rand.Rand) {
		joiner := pick(r, joiners...).server()
		operate("joins", joiner.ID, func(n *Node, ctx context.Context) error { return n.Join(ctx, joiner) })
	})
	tr.every(r, 1500*time.Millisecond, func(r *rand.Rand) {
		id, dead := pick(r, tr.all()...).id, r.IntN(3) == 0
		operate("removals", id, func(n *Node, ctx context.Context) error {
			if len(n.raftMembers()) <= 2 {
				return errors.New("too few members")
			}
			return n.Remove(ctx, id, dead)
		})
	})
}

// atLeader calls fn at a member that takes itself for the leader.
func (tr *trial) atLeader(fn func(context.Context, *Node) error) error {
	leaders := tr.leaders()
	if len(leaders) == 0 {
		return errors.New("no leader")
	}
	ctx, cancel := context.WithTimeout(tr.life, 2*time.Second)
	defer cancel()
	return fn(ctx, leaders[0])
}

// await repeats try until it succeeds, and reports whether it did so within recoveryTime.
func (tr *trial) await(what string, try func() error) bool {
	for end := time.Now().Add(recoveryTime); ; time.Sleep(50 * time.Millisecond) {
		err := try()
		if err == nil {
			return true
		}
		if time.Now().After(end) {
			for _, n := range tr.nodes() {
				tr.event("%s is %+v with the members %v", n.self.ID, n.Status(), n.raftMembers())
			}
			tr.violated("%s only after more than %v: %v", what, recoveryTime, err)
			return false
		}
	}
}

// checkRecovery checks the cluster after the faults have ended.
func (tr *trial) checkRecovery() {
	if !tr.await("a write succeeds", func() error { return tr.atLeader(tr.write) }) {
		return
	}
	var members []raftMember
	converged := tr.await("all members have the same state", func() error {
		return tr.atLeader(func(ctx context.Context, leader *Node) error {
			members = leader.raftMembers()
			return errors.Join(tr.read(ctx, leader), tr.repeatJoins(ctx, leader), tr.compareStates(leader, members))
		})
	})
	for _, m := range members {
		if converged && m.votes() {
			converged = tr.await(string(m.ID)+" leads", func() error { return tr.atLeader(tr.servesAt(string(m.ID))) })
		}
	}
}

// repeatJoins asks the leader again to admit a member that has moved before it received any entry. Such a member knows
// no peer to which it could announce its address. A real server makes this request at each start (package role).
func (tr *trial) repeatJoins(ctx context.Context, leader *Node) error {
	for _, n := range tr.nodes() {
		listed, admitted := leader.raftMember(n.self.ID)
		moved := admitted && string(listed.Address) != n.self.Raft
		if moved && len(n.raftMembers()) == 0 {
			tr.count("repeated joins")
			return leader.Join(ctx, n.self)
		}
	}
	return nil
}

// compareStates returns an error unless all members run, and have the leader's state. Like the periodic
// digest, it stops a member whose state is corrupt.
func (tr *trial) compareStates(leader *Node, members []raftMember) error {
	want, err := leader.state.Digest()
	if err != nil {
		return leader.stateError(err)
	}
	nodes := tr.nodes()
	for _, m := range members {
		i := slices.IndexFunc(nodes, func(n *Node) bool { return n.self.ID == string(m.ID) })
		if i < 0 {
			return fmt.Errorf("%s does not run", m.ID)
		}
		if nodes[i].state.Applied() != want.Index {
			return fmt.Errorf("%s is at entry %d of %d", m.ID, nodes[i].state.Applied(), want.Index)
		}
		if got, err := nodes[i].state.Digest(); got != want {
			return fmt.Errorf("%s has the digest %v, %v, and the leader %v", m.ID, got, nodes[i].stateError(err), want)
		}
	}
	return nil
}

// servesAt returns a step that hands the leadership to a voter, and succeeds once that voter has served a
// write and a read. A removal that was requested during the faults may still take effect.
func (tr *trial) servesAt(id string) func(context.Context, *Node) error {
	return func(ctx context.Context, leader *Node) error {
		if _, member := leader.raftMember(id); !member {
			return nil
		}
		if leader.self.ID != id {
			return errors.Join(fmt.Errorf("%s leads", leader.self.ID), leader.Transfer(ctx, id))
		}
		return errors.Join(tr.write(ctx, leader), tr.read(ctx, leader))
	}
}
