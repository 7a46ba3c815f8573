package resync

import (
	"fmt"
	"maps"
	"slices"
	"sync"

	"github.com/localsnap/localsnap/chunkserver/chunk"
)

// headroomDivisor sets the headroom, 1/64 of the disk, that must remain after a resync if the disk
// has run full or the replica is missing more than that. Any other replica was down only briefly,
// and rejoins even on a nearly full disk.
const headroomDivisor = 64

// Room tracks a store's free space and the reservations of resyncs. It is safe for concurrent use.
type Room struct {
	minFree int

	mu       sync.Mutex
	used     uint64
	left     chunk.Room
	ranFull  bool // the store was full and has not regained its headroom
	claims   map[chunk.CopysetID]chunk.Room
	rejected map[chunk.CopysetID]Claim // rejected claims

	margin     uint64                   // see SetMargin
	ranLow     bool                     // the store was in its margin, and has not regained its headroom above that
	needMargin map[chunk.CopysetID]bool // the last claim fitted only with the margin
}

// NewRoom returns a Room for a store that counts as full when fewer than minFree bytes fit. It has no
// free space until Measured is called.
func NewRoom(minFree int) *Room {
	return &Room{
		minFree: minFree, claims: make(map[chunk.CopysetID]chunk.Room), rejected: make(map[chunk.CopysetID]Claim),
		needMargin: make(map[chunk.CopysetID]bool),
	}
}

// SetMargin sets the free space, in bytes, at which the store's margin begins, or 0 if it has none.
func (r *Room) SetMargin(margin uint64) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.margin = margin
}

// Measured records the store's used bytes and the space left for new data.
func (r *Room) Measured(used uint64, left chunk.Room) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.used, r.left = used, left
	switch {
	case left.Admit(r.minFree) != nil:
		r.ranFull = true
	case left.Admit(r.share()) == nil:
		r.ranFull = false
	}
	r.ranLow = left.Bytes < r.margin || r.ranLow && left.Bytes < r.margin+uint64(r.share())
}

// Left returns the space left for new data at the last measurement.
func (r *Room) Left() chunk.Room {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.left
}

// headroom returns the minimum number of bytes that must remain free after a resync.
func (r *Room) headroom() int { return 2 * r.minFree }

// share returns the larger headroom, in bytes (see headroomDivisor). mu must be held.
func (r *Room) share() int {
	return int(max(uint64(r.headroom()), (r.used+r.left.Bytes)/headroomDivisor))
}

// Claim reserves space for a replica's missing data, on top of other reservations. If it does not
// fit, Claim returns [chunk.ErrNoSpace] and the copyset is listed by Crowded. turned reports
// whether that listing changed.
//
// awaited means that writes are blocked until this replica is in sync. Space that the resync will
// free then counts as available and no headroom is required: a full replica is better than none.
func (r *Room) Claim(id chunk.CopysetID, c Claim, awaited bool) (turned bool, err error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	delete(r.claims, id)
	delete(r.needMargin, id)
	_, rejected := r.rejected[id]
	if err := r.holds(c, awaited); err != nil {
		r.rejected[id] = c
		return !rejected, fmt.Errorf("resync of copyset %d needs %d bytes and %d new files: %w", id, c.Need.Bytes, c.Need.Files, err)
	}
	if !r.staysOutsideMargin(c) {
		r.needMargin[id] = true
	}
	r.claims[id] = c.Need
	delete(r.rejected, id)
	return rejected, nil
}

// holds returns [chunk.ErrNoSpace] if a claim does not fit alongside the others. mu must be held.
func (r *Room) holds(c Claim, awaited bool) error {
	left, headroom := r.left, r.headroomAfter(c, r.ranFull)
	if awaited {
		left, headroom = left.With(chunk.Room{Bytes: c.Surplus}), r.minFree
	}
	return r.unclaimed(left).Without(c.Need).Admit(headroom)
}

// staysOutsideMargin reports whether a claim leaves its headroom above the margin. mu must be held.
func (r *Room) staysOutsideMargin(c Claim) bool {
	headroom := min(uint64(r.headroomAfter(c, r.ranLow)), r.margin/2) // or a very small drive would never have it
	return r.margin == 0 || r.unclaimed(r.left).Without(c.Need).Bytes >= r.margin+headroom
}

// headroomAfter returns the bytes that must remain after a claim. ranOut means that the store has lately lacked
// space. mu must be held.
func (r *Room) headroomAfter(c Claim, ranOut bool) int {
	if share := r.share(); ranOut || c.Need.Bytes > uint64(share) {
		return share
	}
	return r.headroom()
}

// unclaimed returns left without the reservations. mu must be held.
func (r *Room) unclaimed(left chunk.Room) chunk.Room {
	for _, claim := range r.claims {
		left = left.Without(claim)
	}
	return left
}

// NeedMargin returns the copysets whose resync fits only if it uses the margin. The leader decides whether they may.
func (r *Room) NeedMargin() []chunk.CopysetID {
	r.mu.Lock()
	defer r.mu.Unlock()
	return slices.Sorted(maps.Keys(r.needMargin))
}

// Came deducts n received bytes from a copyset's reservation.
func (r *Room) Came(id chunk.CopysetID, n int) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if claim, ok := r.claims[id]; ok {
		r.claims[id] = claim.Without(chunk.Room{Bytes: uint64(n)})
	}
}

// Claimed returns the number of reservations, and the bytes left in them.
func (r *Room) Claimed() (copysets int, bytes uint64) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, claim := range r.claims {
		bytes += claim.Bytes
	}
	return len(r.claims), bytes
}

// Release cancels the rest of a copyset's reservation.
func (r *Room) Release(id chunk.CopysetID) {
	r.mu.Lock()
	defer r.mu.Unlock()
	delete(r.claims, id)
	delete(r.needMargin, id)
}

// Crowded returns the copysets whose resync does not fit, and the subset that would fit without
// headroom.
func (r *Room) Crowded() (rejected, fitWithoutHeadroom []chunk.CopysetID) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for id, refused := range r.rejected {
		rejected = append(rejected, id)
		if r.holds(refused, true) == nil {
			fitWithoutHeadroom = append(fitWithoutHeadroom, id)
		}
	}
	slices.Sort(rejected)
	slices.Sort(fitWithoutHeadroom)
	return rejected, fitWithoutHeadroom
}

// Pressed reports whether a replica should free space and check again whether its resync fits.
// state is the local member's state in the copyset, or 0 if this chunkserver is not a member.
func (r *Room) Pressed(id chunk.CopysetID, state chunk.MemberState) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	switch state {
	case chunk.Syncing:
		return false
	case chunk.Out:
		delete(r.claims, id) // it may be out for long, so let others use the space
		_, rejected := r.rejected[id]
		return rejected || r.needMargin[id] || r.left.Bytes < r.margin || r.left.Admit(r.minFree) != nil
	}
	delete(r.needMargin, id)
	delete(r.claims, id)
	delete(r.rejected, id)
	return false
}
