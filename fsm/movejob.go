package fsm

import (
	"cmp"
	"fmt"

	"github.com/dustin/go-humanize/english"
	"github.com/google/uuid"

	"github.com/localsnap/localsnap/chunkserver/chunk"
)

// MoveJob records who runs a move, and how far it has come. It is zero before format 9.
//
// A node claims a move under a lease, which each RenewMove extends. Once the lease has lapsed, any node can
// claim the move. The lease only avoids duplicate work, because each claim fences the previous mover. It can
// therefore rely on the wall clock.
type MoveJob struct {
	ByNodes bool `json:",omitempty"` // nodes may claim the move; otherwise a command runs it
	Fill    bool `json:",omitempty"` // the copy may fill the pool

	Node    string `json:",omitempty"` // the node that has claimed the move last
	Updated uint64 `json:",omitempty"` // wall clock of the mover's last report; 0 if there is no mover
	Lapses  int    `json:",omitempty"` // leases that have lapsed since the copy last advanced
	Lapsed  bool   `json:",omitempty"` // the move has failed because of those leases; since format 13

	MoveProgress
	MoveEnd
}

// MoveProgress is what a mover reports about its work.
type MoveProgress struct {
	Total, Done uint64 `json:",omitempty"` // bytes to copy and compare
	Note        string `json:",omitempty"` // the latest message for the operator
}

// MoveEnd says why a move has ended before its swap. Only BeginMove resumes such a move.
type MoveEnd struct {
	Stopped bool   `json:",omitempty"`
	Failure string `json:",omitempty"` // why the move has failed; empty if the operator has stopped the move
	Differs bool   `json:",omitempty"` // the failure is a wrong copy
}

// MoveState is the state of an unfinished move.
type MoveState string

// The states of an unfinished move.
const (
	MoveQueued  MoveState = "queued"
	MoveRunning MoveState = "running"
	MoveStopped MoveState = "stopped"
	MoveFailed  MoveState = "failed"
)

// MoveState returns the state of a move at a time of the wall clock. It is empty before format 9.
func (s *State) MoveState(m *Move, now uint64) MoveState {
	switch j := m.Job; {
	case s.Format() < 9:
		return ""
	case j.Failure != "":
		return MoveFailed
	case j.Stopped, m.Revived != s.Revived():
		return MoveStopped
	case j.Updated != 0 && distance(j.Updated, now) < runLease:
		return MoveRunning
	case j.ByNodes:
		return MoveQueued
	}
	return MoveStopped
}

func (m *Move) jobEntries(id chunk.VolumeID) (entries []indexEntry) {
	if m.Mover != uuid.Nil {
		entries = append(entries, indexEntry{byMover, string(m.Mover[:]), number(id), ""})
	}
	if m.Job.ByNodes && !m.Job.Stopped {
		entries = append(entries, indexEntry{byQueue, "", number(id), ""})
	}
	return entries
}

// findMove returns the first volume in a group of an index whose move satisfies a condition. Before format 10, it
// examines all moves instead.
func (s *State) findMove(i index, group string, matches func(Volume) bool) (found Volume, ok bool) {
	if !s.hasIndex(i) {
		i, group = byMove, moving
	}
	s.scan(i, group, "", func(key, _ []byte) bool {
		if v := s.volume(chunk.VolumeID(fromNumber(key))); v.Move != nil && matches(v) {
			found, ok = v, true
		}
		return !ok
	})
	return found, ok
}

// NextMove returns the first volume whose move waits for a node.
func (s *State) NextMove(now uint64) (Volume, bool) {
	return s.findMove(byQueue, "", func(v Volume) bool { return !v.Superseded() && s.MoveState(v.Move, now) == MoveQueued })
}

func metaMoving(pool string) string { return "moving/" + pool }

// MovingTo returns a cheap upper estimate of the bytes that unfinished moves have yet to write to a pool. It counts
// the whole recorded size of each move that was not stopped. It returns false before format 10.
func (s *State) MovingTo(pool string) (bytes uint64, known bool) {
	return s.meta(metaMoving(pool)), s.Format() >= 10
}

// size returns the bytes that the job copies, at most. Total also counts their comparison.
func (j MoveJob) size() uint64 { return j.Total / 2 }

// joins reports whether c asks the nodes for a move that they have been asked for already.
func (c BeginMove) joins(s *State, m *Move) bool {
	state := s.MoveState(m, c.Time)
	sameLimit := m.Job.Fill || !c.Fill
	return c.ByNodes && m.Job.ByNodes && sameLimit && (state == MoveQueued || state == MoveRunning)
}

// job returns the job that c starts.
func (c BeginMove) job() MoveJob {
	j := MoveJob{ByNodes: c.ByNodes, Fill: c.Fill, MoveProgress: MoveProgress{Total: c.Total}}
	if !c.ByNodes {
		j.Updated = c.Time
	}
	return j
}

// ClaimMove gives a node the lease of the first move that waits for one, and fences the previous mover. Its
// value is the Volume, which is zero if no move waits.
type ClaimMove struct {
	Node  string
	Mover uuid.UUID
	Time  uint64 // microseconds since the epoch
}

func (c ClaimMove) apply(s *State) (any, error) {
	if err := cmp.Or(checkName(c.Node), checkUUID(c.Mover)); err != nil {
		return nil, err
	}
	if v, repeated := s.findMove(byMover, string(c.Mover[:]), func(v Volume) bool { return v.Move.Mover == c.Mover }); repeated {
		return v, nil
	}
	v, waits := s.NextMove(c.Time)
	if !waits {
		return Volume{}, nil
	}
	j := &v.Move.Job
	if j.Updated != 0 {
		j.Lapses++
	}
	if j.Lapses >= maxAttempts { // the move may be what makes the nodes crash
		j.MoveEnd = MoveEnd{Stopped: true, Failure: fmt.Sprintf("its node has stopped responding %s, last %s", english.Plural(j.Lapses, "time", ""), j.Node)}
		j.Lapsed = s.Format() >= wordingFormat
		s.replaceMover(v, uuid.Nil)
		return Volume{}, nil
	}
	j.Node, j.Updated = c.Node, c.Time
	s.replaceMover(v, c.Mover)
	return v, nil
}

// StopMove fences the mover, and keeps the copy. Without MoveEnd.Stopped it only ends the lease, so that another
// node continues at once. It has no effect if the move has ended, or has another mover than a given one.
type StopMove struct {
	Target chunk.VolumeID
	Mover  uuid.UUID // uuid.Nil for any
	MoveEnd
}

func (c StopMove) apply(s *State) (any, error) {
	target, _ := s.VolumeByID(c.Target)
	v, unfinished := s.sourceOf(target)
	if !unfinished || v.Move.Job.Stopped || c.Mover != uuid.Nil && c.Mover != v.Move.Mover {
		return nil, nil
	}
	c.Failure = clip(c.Failure)
	j := &v.Move.Job
	j.MoveEnd, j.Updated, j.Note = c.MoveEnd, 0, ""
	s.replaceMover(v, uuid.Nil)
	return nil, nil
}

// renew extends the lease, and records the mover's report.
func (j *MoveJob) renew(now uint64, p MoveProgress) {
	if p.Done > j.Done {
		j.Lapses = 0
	}
	p.Note = clip(p.Note)
	j.Updated, j.MoveProgress = now, p
}

// announceMove records the event that v has moved to a pool.
func (s *State) announceMove(v Volume, pool string, now uint64) {
	severity := Note
	if s.Format() < 10 {
		severity = Warning
	}
	s.recordEvents("", Event{
		Key: moveEventKey, Severity: severity, What: fmt.Sprintf("%.400s has moved to pool %s", v.Path, pool), Time: now,
		Why: "Earlier metadata backups do not know of this move.", Do: "make a new one: localsnap cluster backup FILE",
		Topic: s.topic("moved", v.Path, pool),
	})
}
