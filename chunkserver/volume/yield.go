package volume

import (
	"context"
	"fmt"

	"github.com/localsnap/localsnap/chunkserver/wire"
)

// Wanted returns a context that ends when the peer of a paired disk wants the volume. The disk
// should then call Yield.
func (v *Volume) Wanted() context.Context { return v.wanted }

// Yield is Close for a paired disk. It also waits for the end of a group snapshot's hush, because
// the peer would acknowledge writes during it.
func (v *Volume) Yield(ctx context.Context) error {
	v.attachment.currentHush().wait(ctx)
	return v.Close(ctx)
}

// currentHush returns the hush that is in effect, or nil.
func (a *attachment) currentHush() *hush {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.hushed
}

// yield passes the leader's request on to the disk. It replies at once; the release follows.
//
// Unlike find, it considers only the Opens of the same disk. The claim of a peer on this gateway
// is an Open too, and is waiting for this reply.
func (l leaderCalls) yield(r *wire.Request) {
	var req wire.Yield
	if _, err := r.Decode(l.s.ctx, &req); err != nil {
		r.Refuse(err)
		return
	}
	for _, v := range l.s.tracked() {
		if v.attachment.id == req.Attachment {
			v.want(yieldCause(req))
			r.Reply(nil, nil)
			return
		}
	}
	kind := wire.ErrNotExist
	if l.s.countClaims(req.Reservation, 0) > 0 {
		kind = wire.ErrUnavailable
	}
	r.Refuse(fmt.Errorf("%w: attachment %d does not belong to this session", kind, req.Attachment))
}

// yieldCause returns the error of the writes that wait for space when the leader asks for a yield.
func yieldCause(req wire.Yield) error {
	if req.Move {
		return ErrYielding
	}
	return errHandedOver
}

// countClaims adds n to the number of Opens in flight for a reservation, and returns the sum.
func (s *Session) countClaims(reservation string, n int) int {
	return s.count(s.claims, reservation, n)
}

// Keep records that a disk is connected, until release is called. A disk that has yielded has no
// attachment, so only this keeps the leader from serving its reservation through another gateway.
func (s *Session) Keep(reservation string) (release func()) {
	s.count(s.kept, reservation, 1)
	return func() { s.count(s.kept, reservation, -1) }
}

// keeps handles wire.KindKeeps.
func (s *Session) keeps(_ context.Context, reservation string) (bool, error) {
	return s.count(s.kept, reservation, 0) > 0, nil
}

// count adds n to a reservation's entry in one of the session's maps, and returns the sum.
func (s *Session) count(counts map[string]int, reservation string, n int) int {
	s.mu.Lock()
	defer s.mu.Unlock()
	n += counts[reservation]
	counts[reservation] = n
	if n == 0 {
		delete(counts, reservation)
	}
	return n
}
