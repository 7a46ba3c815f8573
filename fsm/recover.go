package fsm

import (
	"cmp"

	"github.com/google/uuid"
)

// maxRanges bounds the ranges of a lineage. Each rollback to a snapshot that
// was taken after a rollback adds one, and every operation carries views.
const maxRanges = 256

// Recover makes the content of a volume that of its snapshot, which is named by
// UUID, or else by Path and Name. Its value is the Task.
type Recover struct {
	User        string
	Time        uint64
	Snapshot    uuid.UUID
	Path        string
	Name        string
	Destination string // if set, the path of the volume, to be compared
	Lazy        bool   // only remembered: it is done at once
	UUID        uuid.UUID

	// Undo is how long what the volume was stays as a snapshot, in microseconds: 0 for not at
	// all, nil for as long as usual.
	Undo  *uint64 `json:",omitempty" since:"5"`
	Clock uint64  `json:",omitempty" since:"5"` // the leader's reading
}

const (
	// usualUndo is a day, in microseconds.
	usualUndo = 24 * 3600 * 1_000_000
	// maxUndo is how many snapshots of a volume stay for the sake of rollbacks. Whoever rolls
	// back every minute needs the room.
	maxUndo = 8
	// busyUndo is how long one that is in use stays before it is looked at again.
	busyUndo = 3600 * 1_000_000
	// maxEndedUndo bounds the snapshots that one Tick deletes.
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
	if t, ok := load[Task](s, v.Recovered[:]); ok && t.Source == n.UUID.String() && t.User == c.User && t.Lazy == c.Lazy {
		return s.follow(t), nil
	}
	if err := s.canRecover(c, v, n); err != nil {
		return nil, err
	}
	undo := s.keepUndo(c, v, n)
	v = s.volume(v.ID)
	v.Seq++
	v.Lineage, v.Size = n.Lineage.Rollback(v.Seq), n.Size
	v.Garbage, v.Recovered, v.Mark = s.index, c.UUID, ""
	s.change(&v)
	if s.Format() >= 5 {
		v.Saved = n.UUID
	}
	put(s, v)
	return s.record(Task{
		UUID: c.UUID, User: c.User, Type: TaskRecover, Source: n.UUID.String(), FromSnapshot: true,
		Destination: v.Path, Volume: v.ID, Time: c.Time, Lazy: c.Lazy, Undo: undo,
	}), nil
}

// keepUndo keeps what a volume is before it is rolled back to a snapshot, and returns the name of the snapshot that has
// it. Where there is no room for a snapshot, the rollback has to do without.
func (s *State) keepUndo(c Recover, v Volume, to Snapshot) (name string) {
	last := uint64(usualUndo)
	if c.Undo != nil {
		last = *c.Undo
	}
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
	if s.canFreeze(v, id, ByRollback) != nil {
		return ""
	}
	n := s.freeze(v, Snapshot{UUID: id, Name: s.momentName(v, c.Time), Time: c.Time, MadeBy: ByRollback, Until: until})
	had := s.madeBy(v, ByRollback)
	for _, older := range had[min(maxUndo, len(had)):] {
		if s.spare(older) {
			s.deleteSnapshot(older)
		}
	}
	return n.Name
}

// endUndo deletes the snapshots whose time is over by the state's clock.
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
		if s.spare(n) {
			s.deleteSnapshot(n)
			continue
		}
		n.Until = clock + busyUndo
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

// recoverable returns the snapshot, if it exists and belongs to the user, as
// does the destination.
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
	return n, refuse(Unsupported, "snapshot %s belongs to %s: only that can be recovered from it", n.UUID, n.Path)
}

// canRecover refuses what the state of the volume and its snapshot forbids.
func (s *State) canRecover(c Recover, v Volume, n Snapshot) error {
	if n.Status != SnapshotDone {
		return refuse(InvalidSnapshot, "snapshot %s of %s is being deleted", n.Name, v.Path)
	}
	if v.Trash != nil {
		return refuse(BadStatus, "%s is deleted", v.Path)
	}
	if err := s.idle(v); err != nil {
		return err
	}
	if len(n.Lineage) >= maxRanges {
		return refuse(Unsupported, "snapshot %s of %s has %d rollbacks behind it: copy the volume", n.Name, v.Path, len(n.Lineage)-1)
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
