package lease

import (
	"slices"
	"time"

	"github.com/google/uuid"

	"github.com/localsnap/localsnap/fsm"
)

// The two disks of a pair (see fsm.Pair) share one attachment. A disk that has a request claims it,
// and waits at the leader. The leader asks the peer's gateway to yield: to complete its requests and
// release the attachment. Nothing is fenced unless that gateway's lease expires.
//
// # Invariants
//
//   - A claim never ends the peer's attachment while its lease lasts, even if both disks use the
//     same gateway.
//   - Claims are granted in the order of their arrival, so a disk that has yielded cannot overtake
//     the one that asked. Only pending claims count, and a new leader knows of none.

// Claim is a paired disk's pending request for its volume.
type Claim struct {
	reservation fsm.Reservation
	by          Gateway
	asked       uint64 // the attachment whose gateway has agreed to yield
	unknown     uint64 // the attachment that its gateway does not know
}

// Verdict is what the leader must do next for a Claim.
type Verdict int

const (
	Wait   Verdict = iota // decide again when an attachment or claim has ended, or after a pause
	Grant                 // apply fsm.Claim
	Ask                   // ask the holder's gateway to yield, and record its answer in the Claim
	Refuse                // another gateway serves the same disk
)

// Enqueue registers a claim. The caller must call Withdraw when it is granted or abandoned.
func (l *Lessor) Enqueue(r fsm.Reservation, by Gateway) *Claim {
	c := &Claim{reservation: r, by: by}
	l.claims[r.Volume] = append(l.claims[r.Volume], c)
	return c
}

// Withdraw removes a claim.
func (l *Lessor) Withdraw(c *Claim) {
	id := c.reservation.Volume
	l.claims[id] = slices.DeleteFunc(l.claims[id], func(other *Claim) bool { return other == c })
	if len(l.claims[id]) == 0 {
		delete(l.claims, id)
	}
}

// Agreed records that the holder's gateway will release the attachment.
func (c *Claim) Agreed(holder fsm.Attachment) { c.asked = holder.ID }

// Unknown records that the holder's gateway does not have the attachment.
func (c *Claim) Unknown(holder fsm.Attachment) { c.unknown = holder.ID }

// Decide returns the next step for a claim, the attachment that is in its way, and the tasks that
// end that attachment if no live disk uses it. copysets is the size of the first range.
func (l *Lessor) Decide(now time.Time, state *fsm.State, copysets int, c *Claim) (Verdict, fsm.Attachment, []*Errand) {
	volume := c.reservation.Volume
	first := l.claims[volume][0] == c
	holder, occupied := state.Writer(volume)
	switch {
	case !occupied && first:
		return Grant, holder, nil
	case !occupied:
		return Wait, holder, nil
	case holder.Reservation == c.reservation.UUID:
		tasks, soon := l.Vacate(now, state, copysets, volume, c.by)
		if !soon {
			return Refuse, holder, tasks
		}
		return Wait, holder, tasks
	case holder.ID == c.unknown:
		l.Disown(holder.ID)
	}
	// Without a gateway, Vacate ends only an attachment whose lease or reservation has ended.
	tasks, soon := l.Vacate(now, state, copysets, volume, Gateway{Run: uuid.Max})
	if !soon && holder.ID != c.asked {
		return Ask, holder, tasks
	}
	return Wait, holder, tasks
}
