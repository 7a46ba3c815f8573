package coordinator

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/google/uuid"

	"github.com/localsnap/localsnap/chunkserver/wire"
	"github.com/localsnap/localsnap/cluster/lease"
	"github.com/localsnap/localsnap/fsm"
	"github.com/localsnap/localsnap/internal/sleep"
)

const (
	// claimPause bounds how long a waiting claim takes to notice an expired lease or an ended
	// reservation. A release wakes it at once.
	claimPause = 100 * time.Millisecond

	// sourceTimeout bounds how long a pairing waits for the source to attach, as it does after a
	// change of leader or the end of its previous pair.
	sourceTimeout = 3 * time.Second
)

// pair applies a command that pairs a disk with source, once a gateway serves source.
func (gs *gateways) pair(ctx context.Context, user string, source uuid.UUID, command fsm.Command) (any, error) {
	deadline := time.Now().Add(sourceTimeout)
	for {
		err := gs.node.ReadLocal(func(state *fsm.State) error { return gs.checkSource(state, user, source) })
		if err == nil {
			return gs.node.Apply(ctx, command)
		}
		if !refused(err, fsm.BadStatus) || time.Now().After(deadline) {
			return nil, err
		}
		if sleep.For(ctx, claimPause/4) != nil {
			return nil, context.Cause(ctx) // the next leader may find the source attached
		}
	}
}

// pairWaiting pairs a waiting reservation with the one that it waits for.
func (gs *gateways) pairWaiting(ctx context.Context, c fsm.Pair, keyed keying) (any, error) {
	var r fsm.Reservation
	err := gs.node.Read(ctx, func(state *fsm.State) (err error) {
		r, err = state.Reservation(c.User, c.UUID)
		return err
	})
	if err != nil {
		return nil, err
	}
	return gs.pair(ctx, c.User, r.After, keyed(c))
}

// checkSource returns an error if the gateway of a disk could not hand its volume to a peer. It
// leaves all other refusals, and repeated commands, to the state machine.
func (gs *gateways) checkSource(state *fsm.State, user string, id uuid.UUID) error {
	source, err := state.Reservation(user, id)
	if err != nil || source.ReadOnly || source.Doubtful || source.Peer != uuid.Nil || source.After != uuid.Nil {
		return nil
	}
	a, attached := state.Writer(source.Volume)
	gs.mu.Lock()
	defer gs.mu.Unlock()
	if !attached || a.Reservation != id || !gs.lessor.Holds(time.Now(), a) || !gs.runs[a.Session].reported {
		return fsm.NotInUse(source)
	}
	return nil
}

// reservation returns the reservation that req names, if there is one.
func (g *gateway) reservation(req wire.Open) (r fsm.Reservation, ok bool) {
	id, err := uuid.Parse(req.Reservation)
	if err == nil {
		err = g.of.node.ReadLocal(func(state *fsm.State) (err error) {
			r, err = state.Reservation(fsm.Root, id)
			return err
		})
	}
	return r, err == nil
}

// keptElsewhere reports whether the disk of r may still be connected to the gateway that served it last.
// After a yield no attachment shows that, and a second guest must not get the volume beside the first.
func (g *gateway) keptElsewhere(ctx context.Context, r fsm.Reservation) bool {
	if r.Session == uuid.Nil || r.Gateway == g.Name {
		return false
	}
	g.of.mu.Lock()
	gone := g.of.lessor.Gone(time.Now(), lease.Gateway{Name: r.Gateway, Run: r.Session})
	g.of.mu.Unlock()
	if gone {
		return false
	}
	conn := g.of.holder(fsm.Attachment{Gateway: r.Gateway, Session: r.Session})
	if conn == nil {
		return true
	}
	ctx, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	keeps := false
	err := wire.Ask(ctx, conn, wire.KindKeeps, r.UUID, &keeps)
	return keeps || err != nil
}

// claimPaired attaches the volume for a paired disk, after its peer has yielded.
func (g *gateway) claimPaired(ctx context.Context, req wire.Open, r fsm.Reservation) (any, error) {
	if req.Idle {
		return nil, wire.ErrPaired
	}
	claim := g.enqueue(r)
	defer g.of.withdraw(claim)
	for {
		changed := g.of.nextChange()
		verdict, holder, err := g.of.decide(claim, r.UUID)
		switch {
		case err != nil:
			return nil, err
		case verdict == lease.Refuse:
			return nil, fmt.Errorf("%w: another gateway serves disk %s", wire.ErrOccupied, r.UUID)
		case verdict == lease.Ask:
			g.of.askToYield(ctx, claim, holder, false)
		case verdict == lease.Grant:
			value, err := g.claim(ctx, req)
			if !refused(err, fsm.Occupied) {
				return value, err
			}
		}
		select {
		case <-changed:
		case <-time.After(claimPause):
		case <-ctx.Done():
			return nil, fmt.Errorf("%w: the peer of disk %s has not yielded yet", wire.ErrOccupied, r.UUID)
		}
	}
}

// enqueue registers a claim of this gateway.
func (g *gateway) enqueue(r fsm.Reservation) *lease.Claim {
	g.of.mu.Lock()
	defer g.of.mu.Unlock()
	return g.of.lessor.Enqueue(r, g.Gateway)
}

func (gs *gateways) withdraw(claim *lease.Claim) {
	gs.mu.Lock()
	defer gs.mu.Unlock()
	gs.lessor.Withdraw(claim)
	gs.wakeClaimsLocked()
}

// decide returns the next step for a claim. It fails if the claim's reservation has ended.
func (gs *gateways) decide(claim *lease.Claim, id uuid.UUID) (verdict lease.Verdict, holder fsm.Attachment, err error) {
	copysets := gs.chunkservers.firstRange()
	err = gs.node.ReadLocal(func(state *fsm.State) error {
		if _, err := state.Reservation(fsm.Root, id); err != nil {
			return err
		}
		gs.mu.Lock()
		defer gs.mu.Unlock()
		var tasks []*lease.Errand
		verdict, holder, tasks = gs.lessor.Decide(time.Now(), state, copysets, claim)
		gs.begin(tasks)
		return nil
	})
	return verdict, holder, err
}

// askToYield asks the holder's gateway to yield. Without an answer, the next verdict is to ask again.
func (gs *gateways) askToYield(ctx context.Context, claim *lease.Claim, holder fsm.Attachment, move bool) {
	conn := gs.holder(holder)
	if conn == nil {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	err := wire.Ask(ctx, conn, wire.KindYield, wire.Yield{Attachment: holder.ID, Reservation: holder.Reservation.String(), Move: move}, nil)
	switch {
	case err == nil:
		claim.Agreed(holder)
	case errors.Is(err, wire.ErrNotExist):
		claim.Unknown(holder)
	}
}

// nextChange returns a channel that is closed when an attachment or a claim has ended.
func (gs *gateways) nextChange() <-chan struct{} {
	gs.mu.Lock()
	defer gs.mu.Unlock()
	if gs.changed == nil {
		gs.changed = make(chan struct{})
	}
	return gs.changed
}

// wakeClaims makes the waiting claims decide again.
func (gs *gateways) wakeClaims() {
	gs.mu.Lock()
	defer gs.mu.Unlock()
	gs.wakeClaimsLocked()
}

func (gs *gateways) wakeClaimsLocked() {
	if gs.changed != nil {
		close(gs.changed)
		gs.changed = nil
	}
}
