package fsm

import (
	"cmp"
	"slices"

	"github.com/google/uuid"
	"github.com/localsnap/localsnap/chunkserver/chunk"
)

// A standby volume follows the backups of a source volume, usually of another cluster. A client
// applies each backup as an update:
//
//	CreateStandby, or Reserve   excludes other writers
//	BeginUpdate                 marks the volume as Restoring
//	(writes)
//	CommitUpdate                takes a snapshot, clears the mark and ends the reservation
//
// The volume is therefore either marked or complete, and a rollback to Restored.Snapshot discards an
// interrupted update. ActivateStandby puts the volume into service. Until then its schedule does not
// run, and quotas do not limit what Root does to it, because the source may be over quota too.
//
// The members of a group must not end up with different updates. Their CommitUpdate only stages the
// update: the volume stays marked, and Restored.Snapshot stays the same. One CommitStaged then completes
// the updates of all of them.

// Restored links a volume to the source whose backups it was restored from.
type Restored struct {
	State   RestoreState
	Cluster string // ID of the source's cluster
	Source  string // ID of the source, as the API reports it

	// Snapshot holds the last completed update, and Time is the time of the backup that it applied.
	// Snapshot is uuid.Nil before the first update, and may refer to a deleted snapshot. Time is 0 if
	// the backup was of another source.
	Snapshot uuid.UUID `json:",omitzero"`
	Time     uint64    `json:",omitempty"`

	// ImageTime is the time of the image that the last update has restored, or 0 if that update has named none.
	ImageTime uint64 `json:",omitempty"`

	Staged uuid.UUID `json:",omitzero"` // snapshot of an update that awaits CommitStaged

	ReadOnly bool `json:",omitempty"` // the volume becomes read-only when it is activated
	Deleting bool `json:",omitempty"` // the source's deletion is deferred; see ActivateStandby

	SourceDeleted bool `json:",omitempty"` // see SetSourceDeleted
}

// RestoreState is the state of a restored volume. It is empty for other volumes.
type RestoreState string

const (
	Standby    RestoreState = "standby"
	Active     RestoreState = "active"
	FailedOver RestoreState = "failed-over" // like Active, but an update needs BeginUpdate.Overwrite
)

const (
	// standbyHold is the owner of the hold on the snapshot of a standby volume's last update.
	standbyHold = "standby"
	// updateRetention is how long that snapshot outlives the activation, in microseconds.
	updateRetention = 7 * 24 * 3600 * 1_000_000
)

// changeStandby names the commands of this file in the refusal for a protected volume.
const changeStandby = "change its standby state"

// CreateStandby creates a standby volume that is marked as Restoring, and reserves it. Its value is
// the Reservation.
type CreateStandby struct {
	Reserve Reserve // User, Time and Path also apply to the volume
	Owner   string  // must be the user, unless that is Root
	Cluster string
	Source  string

	// The volume is a lazy clone of the snapshot Parent, if that is set, and otherwise empty.
	Parent uuid.UUID
	Size   uint64 // bytes
	Layout chunk.Layout
	Pool   string

	// FromShare is Volume.FromShare of the source. It has an effect only for Root, which needs no share.
	FromShare bool `json:",omitempty" since:"12,drop"`
}

// BeginUpdate makes a reserved volume a standby volume, marks it as Restoring, and grows it to at
// least Size bytes.
type BeginUpdate struct {
	User        string
	Reservation uuid.UUID
	Cluster     string
	Source      string
	Size        uint64
	Overwrite   bool // the volume has content of its own, which the client has saved in a snapshot

	ByAdmin bool `json:",omitempty" since:"12,drop"` // see [ByAdmin]
}

// CommitUpdate completes an update after the client has disconnected. Its value is the Snapshot.
type CommitUpdate struct {
	User        string
	Reservation uuid.UUID
	Time        uint64 // of the backup; also becomes the time of the snapshot
	Size        uint64 // of the backup; the client has zeroed the volume beyond it
	ReadOnly    bool   // see Restored
	Encrypted   bool   `json:",omitempty" since:"7,drop"`  // of the backup
	Deleting    bool   `json:",omitempty" since:"12,drop"` // see Restored
	ImageTime   uint64 `json:",omitempty" since:"14,drop"` // see Restored

	// Base means that the backup is of an earlier snapshot, from which clones will be created. The
	// volume then stays marked. With a Name, the snapshot is a user snapshot. An earlier user snapshot
	// of that name is renamed after its time.
	Base bool
	Name string

	// Stage leaves the update incomplete until a CommitStaged. It has no effect with Base.
	Stage bool `json:",omitempty" since:"7,drop"`

	ByAdmin bool `json:",omitempty" since:"12,drop"` // see [ByAdmin]
}

// CommitStaged completes the staged updates that have these snapshots, or none of them.
type CommitStaged struct {
	User      string
	Snapshots []uuid.UUID

	ByAdmin bool `json:",omitempty" since:"12,drop"` // see [ByAdmin]
}

// SetSourceDeleted records whether the source of a standby volume is deleted. A failover has no repository from which
// it could learn that. The next update or the activation ends the record.
type SetSourceDeleted struct {
	User    string
	Path    string
	Deleted bool

	ByAdmin bool `json:",omitempty"` // see [ByAdmin]
}

func (c SetSourceDeleted) apply(s *State) (any, error) {
	v, err := s.liveVolume(c.User, c.Path)
	if err != nil {
		return nil, err
	}
	if v.Restored.State != Standby {
		return nil, refuse(BadStatus, "%s is not a standby volume", v.Path)
	}
	if err := v.checkMayChange(c.ByAdmin, changeStandby); err != nil {
		return nil, err
	}

	v.Restored.SourceDeleted = c.Deleted
	put(s, v)
	return nil, nil
}

// OnlyUpdatesWrite reports whether v accepts no writers except its updates. Any other write would stop the updates,
// and a failover would then serve old data.
func (s *State) OnlyUpdatesWrite(v Volume) bool {
	return v.Restored.State == Standby && s.Format() >= 18
}

// standbyRefusal returns the error for such a writer.
func (s *State) standbyRefusal(v Volume) error {
	snapshot := "one of its snapshots"
	if n, ok := s.lastUpdate(v.Restored); ok {
		snapshot = "its snapshot " + v.Path + "@" + n.Name
	}
	return refuse(Unsupported, "%s is a standby volume, and a write would stop its updates: attach or clone %s, or put it into service with localsnap backup failover", v.Path, snapshot)
}

// quotaCheck is [State.checkQuota], or a substitute for a volume that is exempt.
type quotaCheck func(user string, more uint64) error

// quotaApplies reports whether the quota of v's owner limits a command of user.
func (v Volume) quotaApplies(user string) bool { return user != Root || v.Restored.State != Standby }

func (c CreateStandby) apply(s *State) (any, error) {
	r := c.Reserve
	r.Snapshot, r.ReadOnly, r.After, r.Mark = "", false, uuid.Nil, Restoring
	if err := cmp.Or(r.check(), checkUser(c.Owner), checkName(c.Cluster), checkName(c.Source)); err != nil {
		return nil, err
	}
	if !owns(r.User, c.Owner) {
		return nil, refuse(NotOwner, "%s cannot create a volume for %s", r.User, c.Owner)
	}
	if f, ok := s.lookup(r.Path); ok {
		if v := f.Volume; v != nil && v.User == c.Owner && v.Restored.Source == c.Source {
			if had, ok := s.reserved(v.ID, writer); ok && had.Machine == r.Machine && had.Device == r.Device {
				return had, nil
			}
		}
		return nil, refuse(Exists, "%s already exists", r.Path)
	}
	if _, ok := load[Reservation](s, r.UUID[:]); ok {
		return nil, refuse(Exists, "another reservation has the UUID %s", r.UUID)
	}
	checkQuota := s.checkQuota
	if r.User == Root && s.Format() >= 7 { // earlier formats applied the quota of Root, whatever the owner
		checkQuota = func(string, uint64) error { return nil }
	}
	create := CreateVolume{User: r.User, Time: r.Time, Path: r.Path, Size: c.Size, Layout: c.Layout, Pool: c.Pool}.create
	if c.Parent != uuid.Nil {
		create = Clone{User: r.User, Time: r.Time, Snapshot: c.Parent, Destination: r.Path, Lazy: true, UUID: uuid.NewSHA1(r.UUID, []byte("task"))}.create
	}
	if _, err := create(s, checkQuota); err != nil {
		return nil, err
	}
	v, err := s.Volume(Root, r.Path)
	mustExist(err)
	v.Mark, v.Restored = Restoring, Restored{State: Standby, Cluster: c.Cluster, Source: c.Source}
	if r.User == Root {
		v.Limit, v.Headroom = chunk.Limit{}, headroom{} // the parent's limit would throttle the restore
		v.FromShare = c.FromShare
	}
	s.setOwner(v, c.Owner)
	reservation, err := r.apply(s)
	must(err) // unlike a return, this undoes the new volume in every format
	return reservation, nil
}

// MayHaveOlderServers reports whether servers of version 0.14.0 may still apply commands. Such a server stops at a
// [CreateStandby] that [State.CheckStandbyOwner] refuses.
func (s *State) MayHaveOlderServers() bool { return s.Format() < atomicFormat }

// CheckStandbyOwner returns the refusal of c if the volume's owner is being deleted.
func (s *State) CheckStandbyOwner(c CreateStandby) error {
	if !owns(c.Reserve.User, c.Owner) { // the command refuses this, and reveals nothing about the owner
		return nil
	}
	return s.checkNotDeleted(c.Owner)
}

// updater returns the reservation of an update, and its volume.
func (s *State) updater(user string, id uuid.UUID) (Reservation, Volume, error) {
	r, err := s.Reservation(user, id)
	if err != nil {
		return r, Volume{}, err
	}
	if r.ReadOnly || r.After != uuid.Nil {
		return r, Volume{}, refuse(Unsupported, "disk %s does not have write access", r.UUID)
	}
	v := s.volume(r.Volume)
	return r, v, cmp.Or(s.checkUnpaired(r), v.checkOrdinary("be overwritten by a restore"))
}

func (c BeginUpdate) apply(s *State) (any, error) {
	if err := cmp.Or(checkName(c.Cluster), checkName(c.Source), s.checkSize(c.Size)); err != nil {
		return nil, err
	}
	_, v, err := s.updater(c.User, c.Reservation)
	if err != nil {
		return nil, err
	}
	if err := s.checkMayChangeGroup(v, c.ByAdmin, changeStandby); err != nil {
		return nil, err
	}
	had := v.Restored
	switch {
	case had.State != Standby && had.State != Active && !c.Overwrite:
		return nil, refuse(BadStatus, "%s is in service, and an update would overwrite it", v.Path)
	case v.Flattening && c.Size != v.Size:
		return nil, refuse(BadStatus, "%s is being flattened", v.Path)
	}
	v.Mark, v.Restored = Restoring, Restored{State: Standby, Cluster: c.Cluster, Source: c.Source}
	if c.Size > v.Size && v.quotaApplies(c.User) {
		if err := s.checkQuota(v.User, c.Size-v.Size); err != nil {
			return nil, err
		}
	}
	// A volume that was written in service has outgrown its last update: a failover must not return to that.
	if n, ok := s.lastUpdate(had); ok && (had.State == Standby || !c.Overwrite) {
		s.holdUpdate(n)
		v.Restored.Snapshot, v.Restored.ReadOnly, v.Restored.Deleting = n.UUID, had.ReadOnly, had.Deleting
		v.Restored.ImageTime = had.ImageTime
		if had.Source == c.Source {
			v.Restored.Time = had.Time
		}
	}
	if had.Source == c.Source {
		v.Restored.Staged = had.Staged // the client can continue from it
	}
	v.Size, v.Recovered, v.Saved = max(v.Size, c.Size), uuid.Nil, uuid.Nil
	s.markChanged(&v)
	var value any
	if s.Format() >= 12 { // a standby volume cannot expire
		value = s.removeExpiry(&v)
	}
	put(s, v)
	if had.Source != c.Source {
		s.dropUpdate(had.Staged)
	}
	return value, nil
}

// dropUpdate deletes the snapshot of an obsolete update, if that exists, as soon as it is unused.
func (s *State) dropUpdate(id uuid.UUID) {
	if n, ok := load[Snapshot](s, id[:]); ok && !n.Hidden && n.Status == SnapshotDone {
		s.expireUpdate(n, 0)
	}
}

// lastUpdate returns the snapshot of the last completed update, unless it is deleted.
func (s *State) lastUpdate(r Restored) (Snapshot, bool) {
	n, ok := load[Snapshot](s, r.Snapshot[:])
	return n, ok && !n.Hidden && n.Status == SnapshotDone
}

// restoredImage returns the image that the last update of v has named, if that exists. A newer user snapshot can be an
// image that the source has deleted, a part of an unfinished update, or the content that an update has replaced.
func (s *State) restoredImage(v Volume) (Snapshot, bool) {
	if v.Restored.ImageTime == 0 {
		return Snapshot{}, false
	}

	for _, n := range slices.Backward(s.userSnapshots(v)) {
		if n.Time == v.Restored.ImageTime && !n.Doubtful {
			return n, true
		}
	}
	return Snapshot{}, false
}

// holdUpdate protects the snapshot of an update from deletion.
func (s *State) holdUpdate(n Snapshot) {
	n.Holds, n.Until = append(withoutStandbyHold(n), Hold{Owner: standbyHold, Until: s.Clock() + maxHoldTime}), 0
	put(s, n)
}

// expireUpdate lets the snapshot of an update expire after some microseconds, once it is unused.
func (s *State) expireUpdate(n Snapshot, after uint64) {
	n.Holds, n.Until = withoutStandbyHold(n), s.Clock()+after
	put(s, n)
	if after == 0 && s.unused(n) {
		s.deleteSnapshot(n)
	}
}

func withoutStandbyHold(n Snapshot) []Hold {
	return slices.DeleteFunc(slices.Clone(n.Holds), func(h Hold) bool { return h.Owner == standbyHold })
}

func (c CommitUpdate) apply(s *State) (any, error) {
	if err := cmp.Or(checkUser(c.User), checkGiven(c.Name, checkSnapshot), s.checkSize(c.Size)); err != nil {
		return nil, err
	}
	n := Snapshot{UUID: uuid.NewSHA1(c.Reservation, []byte("update")), Time: c.Time, MadeBy: ByBackup}
	if done, err := s.SnapshotByUUID(c.User, n.UUID, ""); err == nil {
		return done, nil
	}
	r, v, err := s.updater(c.User, c.Reservation)
	if err != nil {
		return nil, err
	}
	n.Name = s.timestampName(c.Time, v)
	if c.Base && c.Name != "" {
		n.MadeBy = ByUser
	}
	if err := cmp.Or(v.checkMayChange(c.ByAdmin, changeStandby), s.canCommit(c, v, n)); err != nil {
		return nil, err
	}
	if n.MadeBy == ByUser && s.freeName(v, c.Name) {
		n.Name = c.Name
	}
	s.unreserve(r)
	had := v.Restored
	v.Size, v.Encrypted = c.Size, c.Encrypted
	if !c.Base {
		v.Restored.Staged, v.Restored.ReadOnly, v.Restored.Deleting = n.UUID, c.ReadOnly, c.Deleting
		v.Restored.ImageTime = c.ImageTime
	}
	n = s.freeze(v, n)
	switch {
	case !c.Base:
		s.holdUpdate(n)
		s.dropUpdate(had.Staged)
		if !c.Stage {
			s.completeUpdate(n, actsForCluster(c.User, c.ByAdmin))
		}
	case n.MadeBy != ByUser:
		s.expireUpdate(n, updateRetention)
	}
	return s.snapshot(n.UUID), nil
}

// freeName renames the user snapshot of v that has a name, and reports whether the name is free. The snapshot
// keeps its data, clones, holds and readers.
func (s *State) freeName(v Volume, name string) bool {
	id := s.find(bySnapshot, number(v.ID), name)
	if id == nil {
		return true
	}
	old := s.snapshot(uuid.UUID(id))
	if s.Format() < 12 || old.MadeBy != ByUser {
		return false
	}

	old.Name = s.timestampName(old.Time, v)
	put(s, old)
	return true
}

// completeUpdate makes the staged snapshot n the last update of its volume. forCluster is as for attributeBackup.
func (s *State) completeUpdate(n Snapshot, forCluster bool) {
	v := s.volume(n.Volume)
	before := v.Restored.Snapshot
	s.attributeBackup(&v, forCluster)
	v.Mark, v.BackedUp = "", n.Time
	v.Restored.Snapshot, v.Restored.Time, v.Restored.Staged = n.UUID, n.Time, uuid.Nil
	put(s, v)
	s.dropUpdate(before)
}

func (c CommitStaged) apply(s *State) (any, error) {
	if len(c.Snapshots) == 0 || len(c.Snapshots) > maxGroupSize {
		return nil, refuse(InvalidArgument, "updates of %d volumes: must be 1 to %d", len(c.Snapshots), maxGroupSize)
	}
	var staged []Snapshot
	for _, id := range c.Snapshots {
		n, err := s.SnapshotByUUID(c.User, id, "")
		if err != nil {
			return nil, err
		}
		v := s.volume(n.Volume)
		if err := v.checkMayChange(c.ByAdmin, changeStandby); err != nil {
			return nil, err
		}
		switch {
		case v.Restored.Snapshot == id || slices.ContainsFunc(staged, func(other Snapshot) bool { return other.UUID == id }):
		case v.Restored.Staged != id || v.Saved != id || v.Mark != Restoring || n.Status != SnapshotDone:
			return nil, refuse(BadStatus, "%s no longer has the staged update %s", v.Path, n.Name)
		default:
			staged = append(staged, n)
		}
	}
	for _, n := range staged {
		s.completeUpdate(n, actsForCluster(c.User, c.ByAdmin))
	}
	return nil, nil
}

// canCommit returns an error if the state of v, or a quota, forbids the snapshot n of an update.
func (s *State) canCommit(c CommitUpdate, v Volume, n Snapshot) error {
	r, _ := s.reserved(v.ID, writer)
	switch {
	case v.Restored.State != Standby || v.Mark != Restoring:
		return refuse(BadStatus, "no update of %s has begun", v.Path)
	case c.Size > v.Size:
		return refuse(InvalidArgument, "size of %d bytes: the update of %s began with only %d", c.Size, v.Path, v.Size)
	case v.Flattening && c.Size != v.Size:
		return refuse(BadStatus, "%s is being flattened", v.Path)
	case r.Next != uuid.Nil:
		return refuse(Reserved, "another disk is waiting: %s", s.reservation(r.Next))
	}
	v.Mark = ""
	if err := cmp.Or(s.checkVacant(v, false), s.canFreeze(v, n.UUID, n.MadeBy)); err != nil || !v.quotaApplies(c.User) {
		return err
	}
	return s.checkSnapshotQuota(v, n.MadeBy)
}
