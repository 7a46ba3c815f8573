package fsm

import (
	"cmp"
	"time"

	"github.com/google/uuid"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/internal/quote"
)

// resetFormat is the first format with ResetClone. From it on, every clone records Origin.Volume and Expiry.Lost.
const resetFormat = 18

// ResetClone starts a clone over. It is a [Delete] and a lazy [Clone] in one command, so the old clone moves to
// /RecycleBin, and the new one has another ID. Its value is the Task of the new clone.
//
// The new clone gets the settings of the old one. The command refuses a clone with a setting or a role that the new one
// would lose. The owner needs the right to the source, even if Root sends the command.
type ResetClone struct {
	User   string
	Time   uint64
	Path   string
	Volume chunk.VolumeID // the FirstID of the old clone; it is required, so that a repeat cannot discard the new one
	UUID   uuid.UUID      // for the task
	Clock  uint64         // the leader's reading of the cluster clock

	// At most one of these selects the source. The default is the snapshot from which the old clone was created.
	Newest   bool          `json:",omitempty"` // the newest image of that snapshot's volume, as with Clone.Image
	Snapshot uuid.UUID     `json:",omitzero"`
	To       NamedSnapshot `json:",omitzero"`

	Note *RecordEvents `json:",omitempty"` // as in Delete
}

// A NamedSnapshot identifies a snapshot by the path of its volume and by its name.
type NamedSnapshot struct{ Path, Name string }

func (c ResetClone) apply(s *State) (any, error) {
	old, err := c.target(s)
	if err != nil {
		return nil, err
	}
	clock := max(s.Clock(), c.Clock)
	if err := old.checkResettable(clock); err != nil {
		return nil, err
	}

	clone, err := c.replacement(s, old)
	if err != nil {
		return nil, err
	}

	// The deletion can make the old clone linger, and the quota must not count both clones then.
	overQuota := s.checkQuota(old.User, clone.Size-old.Size)
	note := s.noteUnlessRoutine(c.Note, c.Path)

	if err := c.deletion().delete(s); err != nil {
		return nil, err
	}
	if err := old.checkNoLostClient(clock); err != nil { // after the deletion, which names the obstacles that last
		return nil, err
	}

	task, err := clone.createNew(s, c.User, old.Schedule.restarted(c.Time, clock), func(string, uint64) error { return overQuota })
	if err != nil {
		return nil, err
	}

	err = s.inherit(s.volume(task.(Task).Volume), old)
	return task, s.noteSuccess(note, err)
}

func (c ResetClone) check() error {
	byUUID, byName := c.Snapshot != uuid.Nil, c.To != NamedSnapshot{}
	named := byUUID || byName
	switch {
	case c.Volume == 0:
		return refuse(InvalidArgument, "a reset requires the ID of the clone")
	case byUUID && byName, named && c.Newest:
		return refuse(InvalidArgument, "a reset has only one source: name a snapshot, or select the newest image")
	case byName:
		return cmp.Or(checkUUID(c.UUID), checkPath(c.To.Path), checkSnapshot(c.To.Name))
	}
	return checkUUID(c.UUID)
}

// target returns the clone that c replaces.
func (c ResetClone) target(s *State) (Volume, error) {
	if err := c.check(); err != nil {
		return Volume{}, err
	}
	return s.expectedVolume(c.User, c.Path, c.Volume)
}

func (c ResetClone) deletion() Delete {
	return Delete{User: c.User, Time: c.Time, Path: c.Path, Clock: c.Clock, Volume: c.Volume}
}

// checkResettable returns an error if v is no clone, or if a new clone could not take its place.
func (v Volume) checkResettable(clock uint64) error {
	if err := cmp.Or(v.checkUnprotected("reset"), v.checkNotFlattening()); err != nil {
		return err
	}

	switch {
	case v.Origin == nil:
		return refuse(Unsupported, "%s was not created as a clone, so it cannot be reset: roll it back with localsnap snapshot rollback", v.Path)
	case v.Expiry.Private:
		return refuse(BadStatus, "%s is the private copy of a job, so it cannot be reset: start a new job", v.Path)
	case v.Image.On:
		return v.checkOrdinary("be reset")
	case v.Restored.State == Standby:
		return refuse(BadStatus, "%s is a standby volume, so it cannot be reset: only its source's backups change it", v.Path)
	case v.PersistentVolume != nil:
		return refuse(BadStatus, "%s belongs to a Kubernetes claim, so it cannot be reset: create a new claim from the snapshot", v.Path)
	case v.Group != "":
		return refuse(BadStatus, "%s is in group %s, so it cannot be reset: first run localsnap group remove %s", v.Path, v.Group, quote.Argument(v.Path))
	case v.Move != nil:
		return refuse(BadStatus, "%s is moving to another pool, so it cannot be reset: first run localsnap volume move %s --cancel", v.Path, quote.Argument(v.Path))
	case v.Deleting:
		return refuse(BadStatus, "the deletion of %s is pending, so it cannot be reset: first run localsnap volume restore %s", v.Path, quote.Argument(v.Path))
	case v.Expiry.At != 0 && v.Expiry.At <= clock:
		return refuse(BadStatus, "%s has expired, so it cannot be reset: first renew it with localsnap clone expire %s --in DURATION", v.Path, quote.Argument(v.Path))
	}
	return nil
}

// checkNoLostClient returns an error while a lost client of v may reconnect. That client would open the new clone by its
// path, and continue to write as if it had the old content.
func (v Volume) checkNoLostClient(clock uint64) error {
	left := v.Expiry.reconnectTimeLeft(clock)
	if left == 0 {
		return nil
	}

	wait := duration(left).Truncate(time.Second) + time.Second
	return refuse(Occupied, "a client of %s has lost its connection, and may reconnect: stop that client, and repeat localsnap clone reset in %v", v.Path, wait)
}

// replacement returns the command that creates the new clone.
func (c ResetClone) replacement(s *State, old Volume) (clone Clone, err error) {
	clone = Clone{
		User: old.User, Time: c.Time, Clock: c.Clock, UUID: c.UUID, Lazy: true,
		Destination: old.Path, Pool: old.Pool, ReadOnly: old.ReadOnly, Label: old.Label,
		Snapshot: c.Snapshot, Path: c.To.Path, Name: c.To.Name, Image: c.Newest,
	}
	switch {
	case c.Newest:
		clone.Path, err = s.pathOfSource(old)
	case clone.TakesSnapshot():
		clone.Snapshot, err = s.originalSnapshot(old)
	}
	if err != nil {
		return clone, err
	}

	source, snap, err := s.source(clone)
	if err != nil {
		return clone, err
	}
	switch {
	case source.ID == old.ID:
		return clone, refuse(Unsupported, "%s cannot be reset to its own snapshot: roll it back with localsnap snapshot rollback", old.Path)
	case !snap.offeredTo(old.User):
		return clone, refuse(NotOwner, "that snapshot is not shared with %s, the owner of %s: the snapshot's owner must first run localsnap snapshot share", old.User, old.Path)
	}

	clone.Size = max(old.Size, snap.Size)
	return clone, nil
}

// originalSnapshot returns the snapshot from which v was cloned, if the owner of v may still clone it.
func (s *State) originalSnapshot(v Volume) (uuid.UUID, error) {
	id, err := uuid.Parse(v.Origin.Source)
	if err != nil {
		return id, errNoSource(v, "was cloned from the current content of a volume, and not from a snapshot")
	}

	// Both faults have one message, because a former guest must not learn whether the snapshot still exists.
	n, err := s.SnapshotByUUID(Root, id, "")
	live := err == nil && n.Status == SnapshotDone && s.volume(n.Volume).Trash == nil
	if !live || !n.offeredTo(v.User) {
		return id, errNoSource(v, "was cloned from a snapshot that is deleted or no longer shared")
	}
	return id, nil
}

// offeredTo reports whether a user owns n or is its guest.
func (n Snapshot) offeredTo(user string) bool { return owns(user, n.User) || n.Share.includes(user) }

// pathOfSource returns the present path of the volume from which v was cloned, if the owner of v may know it.
func (s *State) pathOfSource(v Volume) (string, error) {
	source, found := s.sourceVolume(v)
	live := found && source.Trash == nil && !source.Purging
	visible := owns(v.User, source.User) || len(s.sharedIDs(v.User, source)) > 0
	if !live || !visible {
		return "", errNoSource(v, "was cloned from a volume that is deleted, unknown or no longer shared")
	}
	return source.Path, nil
}

// sourceVolume returns the volume from which v was cloned. A clone from before resetFormat may know only the snapshot.
func (s *State) sourceVolume(v Volume) (source Volume, found bool) {
	if v.Origin.Volume != 0 {
		source, err := s.VolumeByFirstID(v.Origin.Volume)
		return source, err == nil
	}

	id, err := uuid.Parse(v.Origin.Source)
	if err != nil { // a clone of current content, whose hidden snapshot lasts until the flatten
		id = v.Parent
	}
	n, found := load[Snapshot](s, id[:])
	if !found {
		return source, false
	}
	return s.volume(n.Volume), true
}

func errNoSource(v Volume, fault string) error {
	return refuse(BadStatus, "%s %s: name a source with localsnap clone reset %s --to VOLUME@SNAPSHOT", v.Path, fault, quote.Argument(v.Path))
}

// restarted returns the schedule for a volume that has no scheduled snapshot yet. Its first run is due immediately.
// It returns nil if d is nil.
func (d *Schedule) restarted(wall, clock uint64) *Schedule {
	if d == nil {
		return nil
	}
	return new(Schedule{Every: d.Every, Keep: d.Keep, At: d.At}.dueAt(wall, clock))
}

// inherit gives the new clone v those settings of old that a Clone cannot express. It refuses another encryption.
func (s *State) inherit(v, old Volume) error {
	switch {
	case old.Encrypted && !v.Encrypted:
		return refuse(Unsupported, "%s is encrypted, but the source of the reset is not: choose an encrypted snapshot", old.Path)
	case v.Encrypted && !old.Encrypted:
		return refuse(Unsupported, "%s is not encrypted, but the source of the reset is: choose a snapshot without encryption", old.Path)
	}

	v.Expiry = Expiry{At: old.Expiry.At, Disposable: old.Expiry.Disposable}
	v.BackupAge = old.BackupAge
	put(s, v)
	s.setLimit(v, stricterLimit(v.Limit, old.Limit), stricterLimit(v.BindingLimit(), old.BindingLimit()))
	return nil
}
