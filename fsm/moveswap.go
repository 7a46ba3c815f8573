package fsm

import (
	"fmt"
	"strings"

	"github.com/google/uuid"

	"github.com/localsnap/localsnap/chunkserver/chunk"
)

// SwapMove replaces the source of a move with its target, and starts to purge the old data. The command is
// Stale if the mover must copy another round, and Occupied if [State.CheckPause] fails.
type SwapMove struct {
	MoveRun
	Time  uint64 `json:",omitempty" since:"9,drop"` // when the move ends, in microseconds since the epoch; 0 records no event
	Pause uint64 `json:",omitempty" since:"9,drop"` // see Volume.Pause
}

// CheckPause returns an Occupied error if something other than its writer would prevent the swap of v.
func (s *State) CheckPause(v Volume) error {
	if err := s.checkMovable(v); err != nil {
		return refuse(Occupied, "%v", err)
	}
	var readers []string
	for _, a := range s.AttachmentsOf(v.ID) {
		if a.Snapshot != uuid.Nil {
			readers = append(readers, fmt.Sprintf("%s reads %s@%s", s.clientOf(a), v.Path, s.snapshot(a.Snapshot).Name))
		} else if a.ReadOnly {
			readers = append(readers, fmt.Sprintf("%s reads %s", s.clientOf(a), v.Path))
		}
	}
	if len(readers) > 0 {
		return refuse(Occupied, "%s", abridge(readers))
	}
	return nil
}

// clientOf describes the client of an attachment.
func (s *State) clientOf(a Attachment) string {
	if r, ok := load[Reservation](s, a.Reservation[:]); ok {
		return "a disk on " + r.Machine
	}
	for _, n := range s.NodeRecords() {
		if n.Gateway == a.Gateway {
			return "an NBD client on node " + n.Name
		}
	}
	return "an NBD client of gateway " + a.Gateway
}

// abridge joins the first few items of a list.
func abridge(items []string) string { return abridgeFirst(items, len(items)) }

// maxAbridged is the number of items that abridge shows.
const maxAbridged = 5

// abridgeFirst is abridge for a list of count items, of which the caller has at least those that are shown.
func abridgeFirst(items []string, count int) string {
	if count <= maxAbridged {
		return strings.Join(items, ", ")
	}
	return fmt.Sprintf("%s and %d more", strings.Join(items[:maxAbridged], ", "), count-maxAbridged)
}

func (c SwapMove) apply(s *State) (any, error) {
	target, _ := s.VolumeByID(c.Target)
	if target.First != 0 {
		return nil, nil // repeated
	}
	v, err := s.MoveSource(c.MoveRun)
	if err != nil {
		return nil, err
	}
	if err := s.CheckPause(v); err != nil {
		return nil, err
	}
	// A writer, a resize, a rollback and a newer snapshot all change Saved.
	saved, _ := load[Snapshot](s, v.Saved[:])
	if saved.UUID == uuid.Nil || saved.Seq != v.Move.Copied {
		return nil, refuse(Stale, "%s has changed since its last copied snapshot", v.Path)
	}
	// A rollback to the copied snapshot can restore Saved, and leave newer snapshots behind.
	if live := s.liveSnapshots(v); len(live) > 0 && live[len(live)-1].seq > v.Move.Copied {
		return nil, refuse(Stale, "%s has snapshots that are not copied yet", v.Path)
	}
	if _, _, pending := s.nextStep(v); pending || v.Move.Step != (MoveStep{}) {
		return nil, refuse(Stale, "the copy of %s has not been compared yet", v.Path)
	}
	if c.Time != 0 {
		s.announceMove(v, target.Pool, c.Time)
	}
	v.Pause = c.Pause
	s.replace(v, target)
	return nil, nil
}

// replace gives v the ID and the placement of to, and leaves a record under the old ID for the purge. v
// must have neither attachments nor clones.
func (s *State) replace(v, to Volume) {
	for _, n := range s.snapshotsOf(v) {
		n.Volume = to.ID
		if n.Status != SnapshotDeleting {
			put(s, n)
		} else {
			remove(s, n)
		}
	}
	for _, id := range s.uuids(byReservation, number(v.ID)) {
		r := indexed[Reservation](s, id[:]) // its snapshot already names to, which has no record during an adoption
		r.Volume = to.ID
		put(s, r)
	}
	for _, t := range s.tasksAt(v.Path) {
		if t.Volume == v.ID {
			t.Volume = to.ID
			put(s, t)
		}
	}
	remove(s, v) // takes its size off its owner's account
	s.startPurge(Volume{
		ID: v.ID, First: v.First, User: Root, Size: v.Size, Layout: v.Layout, Pool: v.Pool, Range: v.Range, Root: v.Root,
		Seq: v.Seq, Lineage: v.Lineage, Parent: v.Parent,
		Tombstone: chunk.Tombstone{Volume: v.ID, Successor: to.ID, Range: s.RangeOf(to)},
	})

	v.First, v.Replaces = v.FirstID(), v.ID
	v.ID, v.Root, v.Pool, v.Range = to.ID, to.ID, to.Pool, to.Range
	v.Move, v.Tombstone = nil, chunk.Tombstone{}
	v.dropParent()
	s.addGarbage(&v, allLayers)
	put(s, v)
	s.restage(v)
	s.pruneMoveSnapshots(v.ID)
}

// dropParent records that v stores all its data itself. The caller must release the parent.
func (v *Volume) dropParent() {
	v.Parent, v.Flattening, v.Progress = uuid.Nil, false, 100
	if v.Trash != nil {
		v.Trash.Task = nil
	}
}
