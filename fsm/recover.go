package fsm

import (
	"cmp"

	"github.com/google/uuid"

	"github.com/localsnap/localsnap/chunkserver/chunk"
)

// maxRanges is the maximum number of ranges in a lineage, which every chunk operation carries. Each
// rollback to a snapshot that was taken after a rollback adds one range, until lineage.go merges it.
const maxRanges = 256

// Recover rolls a volume back to the snapshot identified by Snapshot, or else by Path and Name. Its
// value is the Task.
type Recover struct {
	User        string
	Time        uint64
	Snapshot    uuid.UUID
	Path        string
	Name        string
	Destination string // optional: the volume that the snapshot must belong to
	Lazy        bool   // only recorded in the task; a rollback is always immediate
	UUID        uuid.UUID

	// Undo is how long the previous content is kept as a snapshot, in microseconds. Zero keeps
	// none, and nil means one day.
	Undo  *uint64 `json:",omitempty" since:"5,drop"`
	Clock uint64  `json:",omitempty" since:"5,drop"` // the leader's reading of the cluster clock

	Volume chunk.VolumeID `json:",omitempty" since:"11,drop"` // as in Delete

	ByAdmin bool `json:",omitempty" since:"12,drop"` // see [ByAdmin]
}

const (
	// defaultUndo is one day, in microseconds.
	defaultUndo = 24 * 3600 * 1_000_000
	// maxUndo is the number of undo snapshots kept per volume. It bounds the space that frequent
	// rollbacks use.
	maxUndo = 8
	// undoRetry is the delay before an expired undo snapshot that is in use is checked again.
	undoRetry = 3600 * 1_000_000
	// maxEndedUndo is the maximum number of undo snapshots that one Tick expires.
	maxEndedUndo = 100
)

func (c Recover) apply(s *State) (any, error) {
	if err := c.check(); err != nil {
		return nil, err
	}
	n, err := s.recoverable(c)
	if err != nil {
		return nil, err
	}
	v := s.volume(n.Volume)
	if err := v.checkExpected(c.Volume); err != nil {
		return nil, err
	}
	if t, ok := s.recovered(c, v, n); ok {
		return t, nil
	}
	if err := s.canRecover(c, v, n, s.checkIdle); err != nil {
		return nil, err
	}
	return s.rollBack(c, v, n), nil
}

// recovered detects a repeated command: it returns the task that has rolled v back to n.
func (s *State) recovered(c Recover, v Volume, n Snapshot) (Task, bool) {
	t, ok := load[Task](s, v.Recovered[:])
	if !ok || t.Source != n.UUID.String() || t.User != c.User || t.Lazy != c.Lazy {
		return Task{}, false
	}
	return s.withStatus(t), true
}

// rollBack executes a rollback that canRecover has allowed.
func (s *State) rollBack(c Recover, v Volume, n Snapshot) Task {
	base := s.mergeGaps(v, n.Lineage) // first, so that it is what canRecover has checked
	undo := s.keepUndo(c, v, n)
	v = s.volume(v.ID)
	s.rewind(&v, n, base)
	v.Recovered = c.UUID
	put(s, v)
	return s.record(Task{
		UUID: c.UUID, User: c.User, Type: TaskRecover, Source: n.UUID.String(), FromSnapshot: true,
		Destination: v.Path, Volume: v.ID, Time: c.Time, Lazy: c.Lazy, Undo: undo,
	})
}

// rewind gives the head of v the content of n. base is the lineage of n after mergeGaps. The caller stores v.
func (s *State) rewind(v *Volume, n Snapshot, base chunk.Lineage) {
	abandoned := v.Lineage.Freeze(v.Seq)
	v.Seq++
	v.Lineage, v.Size, v.Encrypted = base.Rollback(v.Seq), n.Size, n.Encrypted
	if len(base) < len(n.Lineage) {
		v.Merged = v.Seq
	}

	v.Recovered, v.Mark = uuid.Nil, ""
	s.addGarbage(v, difference(abandoned, n.Lineage)...)
	s.markChanged(v)
	s.noteRewind(v)
	if s.Format() >= 5 {
		v.Saved = n.UUID
	}
}

// keepUndo preserves the content of v before a rollback and returns the name of the snapshot that
// holds it. If no snapshot can be taken, it returns "" and the rollback proceeds without one.
func (s *State) keepUndo(c Recover, v Volume, to Snapshot) (name string) {
	last := undoTime(c.Undo)
	if s.Format() < 5 || last == 0 || v.Saved == to.UUID {
		return ""
	}
	until := max(s.Clock(), c.Clock) + last
	saved, ok := load[Snapshot](s, v.Saved[:])
	switch {
	case ok && saved.Status == SnapshotDone && saved.MadeBy == ByUser:
		return saved.Name
	case ok && saved.Status == SnapshotDone && saved.MadeBy == ByRollback:
		saved.Until = max(saved.Until, until)
		put(s, saved)
		return saved.Name
	}
	id := uuid.NewSHA1(c.UUID, []byte("undo"))
	if s.canKeepUndo(v, id) != nil {
		return ""
	}
	name = s.timestampName(c.Time, v)
	s.freezeUndo(v, Snapshot{UUID: id, Name: name, Time: c.Time, Until: until})
	return name
}

// canKeepUndo is canFreeze for an undo snapshot. That is also taken of a head with a mismatch, because it may have the
// only copy of the newest writes.
func (s *State) canKeepUndo(v Volume, id uuid.UUID) error {
	v.Mismatch = ""
	return s.canFreeze(v, id, ByRollback)
}

// undoTime returns the value of Recover.Undo, or its default.
func undoTime(given *uint64) uint64 {
	if given == nil {
		return defaultUndo
	}
	return *given
}

// freezeUndo stores the undo snapshot n, and deletes those beyond maxUndo.
func (s *State) freezeUndo(v Volume, n Snapshot) {
	n.MadeBy = ByRollback
	s.freeze(v, n)
	for _, older := range s.surplusUndo(v) {
		if s.unused(older) {
			s.deleteSnapshot(older)
		}
	}
}

// endUndo deletes the undo snapshots that have expired on the cluster clock.
func (s *State) endUndo() {
	clock := s.Clock()
	var ended []uuid.UUID
	s.scan(byEnd, "", "", func(key, id []byte) bool {
		if fromNumber(key) > clock {
			return false
		}
		ended = append(ended, uuid.UUID(id))
		return len(ended) < maxEndedUndo
	})
	for _, id := range ended {
		n := s.snapshot(id)
		if s.unused(n) && s.tryStep("expire snapshot", n.Path+"@"+n.Name, func() { s.deleteSnapshot(n) }) {
			continue
		}
		n.Until = clock + undoRetry
		put(s, n)
	}
}

func (c Recover) check() error {
	err := cmp.Or(checkUser(c.User), checkUUID(c.UUID), checkGiven(c.Destination, checkPath))
	if c.Snapshot == uuid.Nil {
		err = cmp.Or(err, checkPath(c.Path), checkSnapshot(c.Name))
	}
	return err
}

// recoverable returns the snapshot that c names, after checking that it and the destination exist,
// match, and belong to the user.
func (s *State) recoverable(c Recover) (n Snapshot, err error) {
	if c.Destination != "" {
		if _, ok := s.lookup(c.Destination); !ok {
			return n, refuse(NotExist, "%s does not exist", c.Destination)
		}
	}
	if c.Snapshot != uuid.Nil {
		n, err = s.SnapshotByUUID(c.User, c.Snapshot, "")
	} else {
		n, err = s.Snapshot(c.User, c.Path, c.Name)
	}
	if err != nil || c.Destination == "" || c.Destination == n.Path {
		return n, err
	}
	if _, err := s.File(c.User, c.Destination); err != nil {
		return n, err
	}
	return n, refuse(Unsupported, "snapshot %s belongs to %s and cannot roll back another volume", n.UUID, n.Path)
}

// CheckRecover returns the error that a rollback to a snapshot would return once the volume is neither
// attached nor reserved.
func (s *State) CheckRecover(user, path, name string) error {
	n, err := s.Snapshot(user, path, name)
	if err != nil {
		return err
	}
	return s.canRecover(Recover{}, s.volume(n.Volume), n, Volume.checkNotFlattening)
}

// canRecover returns an error if the state of the volume or snapshot, or a quota, forbids the
// rollback.
func (s *State) canRecover(c Recover, v Volume, n Snapshot, checkIdle func(Volume) error) error {
	if err := n.checkDone(); err != nil {
		return err
	}
	if v.Trash != nil {
		return refuse(BadStatus, "%s is deleted", v.Path)
	}
	if err := cmp.Or(v.checkOrdinary("be rolled back"), n.checkConfirmed()); err != nil {
		return err
	}
	// A failover must be able to discard an interrupted update.
	discardsUpdate := v.Restored.State == Standby && v.Mark == Restoring && n.UUID == v.Restored.Snapshot
	exempt := c.ByAdmin && discardsUpdate
	if err := v.checkUnprotected("rolled back"); err != nil && !exempt {
		return err
	}
	if err := v.checkCurrent(); err != nil {
		return err
	}
	if err := checkIdle(v); err != nil {
		return err
	}
	if err := s.checkRollbacks(v, n); err != nil {
		return err
	}
	if _, ok := load[Task](s, c.UUID[:]); ok {
		return refuse(Exists, "another task has the UUID %s", c.UUID)
	}
	if s.Format() >= 6 && n.Size > v.Size {
		if err := s.checkSizeQuota(v.User, n.Size-v.Size); err != nil {
			return err
		}
	}
	if c.Undo == nil || *c.Undo > 0 {
		// Dropping the undo snapshot instead would lose data that the user expects to keep.
		if err := s.checkSystemQuota(v, ByRollback); err != nil {
			return refuse(OverQuota, "%v; a rollback without an undo snapshot is still possible", err)
		}
	}
	return nil
}

// checkRollbacks returns an error if a rollback of v to n would make its lineage too long.
func (s *State) checkRollbacks(v Volume, n Snapshot) error {
	if len(n.Lineage) >= maxRanges && len(s.mergeGaps(v, n.Lineage)) >= maxRanges {
		return refuse(Unsupported, "snapshot %s of %s descends from %d rollbacks, which is the limit: "+
			"delete the old snapshots that were taken on abandoned branches and wait for their purge, or copy the volume", n.Name, v.Path, len(n.Lineage)-1)
	}
	return nil
}
