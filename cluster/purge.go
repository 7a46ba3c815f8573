package cluster

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"

	"github.com/localsnap/localsnap/fsm"
	"github.com/localsnap/localsnap/internal/sleep"
)

// The leader derives a purge from its own state, and the purge frees blocks on all replicas. So that one wrong
// state cannot destroy data, another voter first checks the purge against its own state. The check takes one round
// trip on a connection that stays open (purgeconn.go), and no log entry.

const (
	// purgePatience is how long the leader repeats one question. It does not derive a new order meanwhile,
	// because a voter that lags constantly would never reach the latest order of a busy volume.
	purgePatience = time.Minute
	// disputePeriod is the least time between two comparisons that disputed purges start. Each reads the whole state.
	disputePeriod = time.Minute
)

var (
	errPurgeDisputed = errors.New("the servers disagree, and are comparing their states: run localsnap doctor")
	errOrderOutdated = errors.New("the volume was rolled back meanwhile")
	errVoterLags     = errors.New("has not applied the latest changes yet")
)

// A purgeQuestion asks a voter to check an order.
type purgeQuestion struct {
	Order fsm.PurgeOrder
	Entry uint64 // the order derives from no later log entry
}

// A purgeAnswer is the reply to a purgeQuestion.
type purgeAnswer struct {
	Confirmed bool
	Objection string `json:",omitempty"` // why it is not Confirmed
	Outdated  bool   `json:",omitempty"` // the order is too old to be checked, which is no disagreement
	Applied   uint64 // the last entry of the state that was used
}

// purgeChecks is the state that the calls of ConfirmPurge share.
type purgeChecks struct {
	idle      purgeConns
	confirmer atomic.Pointer[raft.ServerID] // the voter that has confirmed the latest order
	compared  atomic.Pointer[time.Time]     // when a dispute has last started a comparison
}

// ConfirmPurge returns nil once another voter has confirmed an order that the caller has derived from this
// member's state. A cluster with a single voter needs no confirmation.
//
// ConfirmPurge waits for voters that lag or are unreachable. If a voter objects, the members compare their
// states. After an error, the caller must free no block, and can try again later.
func (n *Node) ConfirmPurge(ctx context.Context, order fsm.PurgeOrder) error {
	q := purgeQuestion{Order: order}
	err := n.Peek(func(s *fsm.State) error {
		q.Entry = s.Last().Index
		return nil
	})
	if err != nil {
		return err
	}

	ctx, cancel := context.WithTimeout(ctx, purgePatience)
	defer cancel()
	for {
		err := n.askVoters(ctx, q)
		if err == nil {
			return nil
		}
		refused := errors.Is(err, errPurgeDisputed) && !errors.Is(err, errVoterLags)
		if refused || err == errOrderOutdated || sleep.For(ctx, n.config.Timeout/4) != nil {
			return fmt.Errorf("no other server has confirmed the purge of volume %d: %w", order.Volume, err)
		}
	}
}

// askVoters asks one voter after the other, and returns nil if one confirms the order, or if there is none.
// It starts with the latest confirmer, so that a voter that is down or slow does not delay every purge.
func (n *Node) askVoters(ctx context.Context, q purgeQuestion) error {
	voters := n.successors("")
	if latest := n.purges.confirmer.Load(); latest != nil {
		if i := slices.IndexFunc(voters, func(s raft.Server) bool { return s.ID == *latest }); i > 0 {
			voters[0], voters[i] = voters[i], voters[0]
		}
	}

	var errs []error
	for _, voter := range voters {
		n.guards.ShareCommit(voter.ID)
		answer, err := n.askVoter(ctx, raftMember(voter), q)
		switch {
		case err != nil:
			errs = append(errs, err)
		case answer.Confirmed:
			n.purges.confirmer.Store(&voter.ID)
			return nil
		case answer.Outdated:
			return errOrderOutdated
		case answer.Applied < q.Entry:
			errs = append(errs, fmt.Errorf("server %s %w", voter.ID, errVoterLags))
		default:
			dispute := fmt.Errorf("server %s objects that %s; %w", voter.ID, answer.Objection, errPurgeDisputed)
			n.startComparison(ctx, q.Order, dispute)
			errs = append(errs, dispute)
		}
	}
	return errors.Join(errs...)
}

// startComparison makes the members compare their digests (compare.go), at most once in disputePeriod.
func (n *Node) startComparison(ctx context.Context, order fsm.PurgeOrder, dispute error) {
	last := n.purges.compared.Load()
	recent := last != nil && time.Since(*last) < disputePeriod
	if recent || !n.purges.compared.CompareAndSwap(last, new(time.Now())) {
		return
	}

	n.config.Log.Error("cluster: a purge is disputed", "volume", order.Volume, "err", dispute)
	if _, err := n.Apply(ctx, fsm.CompareStates{}); err != nil {
		n.purges.compared.Store(last) // the next dispute tries again
	}
}

// answerPurge checks an order. A follower learns of a commit later than the leader, so it waits briefly for the
// question's entry before it objects.
func (n *Node) answerPurge(q purgeQuestion) (purgeAnswer, error) {
	answer, err := n.checkPurge(q.Order)
	if err != nil || answer.Confirmed {
		return answer, err
	}

	ctx, cancel := context.WithTimeout(n.stream.ctx, n.config.Timeout)
	defer cancel()
	n.machine.awaitEntry(ctx, q.Entry)
	return n.checkPurge(q.Order)
}

// checkPurge checks an order against this member's current state.
func (n *Node) checkPurge(order fsm.PurgeOrder) (answer purgeAnswer, err error) {
	err = n.ReadLocal(func(s *fsm.State) error {
		objection := s.CheckPurge(order)
		answer = purgeAnswer{Confirmed: objection == nil, Applied: s.Last().Index}
		if objection != nil {
			answer.Objection = faultText(objection)
		}
		if refusal, ok := errors.AsType[*fsm.Error](objection); ok {
			answer.Outdated = refusal.Kind == fsm.Stale
		}
		return nil
	})
	return answer, err
}
