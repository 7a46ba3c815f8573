package fsm

import (
	"cmp"
	"iter"
	"maps"

	"github.com/google/uuid"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/internal/bytesize"
)

// DefaultPool is the pool of volumes that do not specify one. It is valid even before it has
// copysets.
const DefaultPool = "default"

// maxVolumeSize is the upper bound for Settings.MaxSize, in bytes. A chunk index has 32 bits, and
// striping may round the size up to a full set of stripes.
const maxVolumeSize = (1<<32 - chunk.MaxStripes) * chunk.Size

// Volume is a named block device.
type Volume struct {
	ID       chunk.VolumeID
	Path     string // empty while the volume is being purged, and for the target of a move
	User     string // owner
	Time     uint64 // creation time in microseconds since the epoch
	Size     uint64 // bytes
	Layout   chunk.Layout
	Pool     string
	Range    chunk.CopysetRange `json:",omitzero"` // copysets that store it; see State.RangeOf
	ReadOnly bool

	Root    chunk.VolumeID // determines chunk placement: the volume's own ID, or the Root of its clone source
	Seq     chunk.Seq      // sequence number of new writes
	Lineage chunk.Lineage  // sequence numbers that the head sees
	Merged  chunk.Seq      `json:",omitempty"` // Seq after the last rollback that has merged gaps (lineage.go) or emptied the head
	Skipped chunk.Seq      `json:",omitempty"` // sequence numbers that revivals have jumped over; see Snapshot.Number

	// Changed is the highest Seq at which the head has had a writer or a rollback, or may have lost data. It is 0 if the
	// volume still has its first content. See repeat.go.
	Changed chunk.Seq `json:",omitempty"`

	Origin     *Origin   // how a clone was created; kept after flattening
	Parent     uuid.UUID // snapshot that reads fall through to; uuid.Nil unless this is an unflattened clone
	Flattening bool
	Progress   int       // flattening progress in percent; 0 for a lazy clone, 100 without a parent
	Recovered  uuid.UUID // last recover task, until the volume is next modified
	Was        string    // path before the last rename or restore, to detect a repeated command

	FromShare bool `json:",omitempty"` // it was cloned through a share; see guestclone.go

	Mark      Mark `json:",omitempty"` // set while the content is incomplete
	Encrypted bool `json:",omitempty"` // see encryption.go

	Headroom headroom `json:",omitzero"` // see LowerLimit.Adjustable

	Limit chunk.Limit `json:",omitzero"`  // see LimitVolume
	Label string      `json:",omitempty"` // see LabelVolume
	Group string      `json:",omitempty"` // see membership.go

	PersistentVolume *PersistentVolume `json:",omitempty"`

	Protection Protection `json:",omitempty"`
	Image      ImageState `json:",omitzero"`

	Deleting bool   `json:",omitempty"` // deletion is deferred; see deferred.go
	Expiry   Expiry `json:",omitzero"`

	Trash   *Trash // set while the volume is in /RecycleBin
	Purging bool
	Garbage uint64 // log index of the last command that left unreferenced layers; 0 once they are purged
	Eroding bool   // whether overwrites create garbage that no command records; see erosion.go

	Dirty      []DirtyRange `json:",omitempty"` // selects the chunks that may hold garbage; see garbage.go
	ErodedFrom chunk.Seq    `json:",omitempty"` // while Eroding: the oldest layer whose overwrites Dirty may not cover

	// Left is the ID of the last writer's attachment that has ended, and Line is that attachment's
	// line. If the volume was rolled back or resized, or the state was revived, after that
	// attachment began, Left is instead a fresh ID from the attachment counter. See Reattach.
	Left uint64 `json:",omitempty"`
	Line uint64 `json:",omitempty"`

	Loss VolumeLoss `json:",omitzero"` // see AcceptLoss

	// See liveness.go and mismatch.go.
	Rewound    chunk.Seq `json:",omitempty"` // Seq after the last rollback or reset of the head
	Resized    uint64    `json:",omitempty"` // the attachment counter at the last rollback or resize
	Unverified bool      `json:",omitempty"` // the metadata was restored, and the volume's liveness records are not read yet
	Mismatch   Mismatch  `json:",omitempty"`
	Rescued    bool      `json:",omitempty"` // clients may read the head despite its mismatch

	Schedule    *Schedule   `json:",omitempty"`
	Unscheduled Unscheduled `json:",omitzero"`
	Saved       uuid.UUID   `json:",omitzero"` // a snapshot identical to the head, because there has been no writer since

	BackedUp  uint64   `json:",omitempty"` // time of the snapshot of the last backup; see RecordBackup
	Healed    uint64   `json:",omitempty"` // see RecordBackup
	BackupAge uint64   `json:",omitempty"` // see ExpectBackup; 0 for defaultBackupAge
	Restored  Restored `json:",omitzero"`

	OwnBackups bool `json:",omitempty"` // only its owner has recorded its backups; see ExpectsBackups

	// See move.go and tombstone.go.
	Move      *Move           `json:",omitempty"`
	TargetOf  chunk.VolumeID  `json:",omitempty"` // the source, if this is the target of a move
	First     chunk.VolumeID  `json:",omitempty"` // its ID before its first move
	Replaces  chunk.VolumeID  `json:",omitempty"` // its previous ID, from SwapMove until FinishMove
	Pause     uint64          `json:",omitempty"` // microseconds for which its last move has paused the writer
	Tombstone chunk.Tombstone `json:",omitzero"`  // set if its data has moved to another volume
}

func (v Volume) table() string { return "volumes" }

func (v Volume) key() []byte { return []byte(number(v.ID)) }

func (v Volume) entries() []indexEntry {
	if v.IsTarget() {
		return append(v.poolEntries(), v.restoreEntries()...)
	}
	entries := append(make([]indexEntry, 0, 4), v.poolEntries()...)
	if !v.Purging {
		dir, name := split(v.Path)
		ref := fileRef(isVolume, v.ID)
		entries = append(entries, indexEntry{byName, text(dir), name, ref}, ownerEntry(v.User, v.Path, ref))
	}
	if v.Parent != uuid.Nil {
		siblings, id := children(v.Parent, v.Trash == nil), number(v.ID)
		entries = append(entries, indexEntry{byParent, siblings, id, ""}, indexEntry{byOwnClone, siblings + text(v.User), id, ""})
	}
	entries = append(entries, v.imageEntries()...)
	if v.Flattening && !v.Unverified {
		entries = append(entries, indexEntry{byFlattening, "", number(v.ID), ""})
	}
	if v.Trash != nil {
		entries = append(entries, indexEntry{byTrash, "", number(v.Trash.expiryStart()) + number(v.ID), ""})
	}
	if v.Deleting {
		entries = append(entries, indexEntry{byDeferred, "", number(v.ID), ""})
	}
	if v.Garbage != 0 && !v.Unverified {
		entries = append(entries, indexEntry{byGarbage, "", number(v.ID), ""})
	}
	if v.Eroding {
		entries = append(entries, indexEntry{byErosion, "", number(v.ID), ""})
	}
	entries = append(entries, v.guestEntries()...)
	entries = append(entries, v.groupEntries()...)
	entries = append(entries, v.labelEntries()...)
	entries = append(entries, v.expiryEntries()...)
	entries = append(entries, v.unscheduledEntries()...)
	entries = append(entries, v.lingerEntries()...)
	entries = append(entries, v.moveEntries()...)
	entries = append(entries, v.restoreEntries()...)
	return append(append(entries, v.backupEntries()...), v.scheduleEntries()...)
}

// VolumeStatus is the status of a volume in the API.
type VolumeStatus uint8

const (
	VolumeDone        VolumeStatus = 0
	VolumeFlattening  VolumeStatus = 1
	VolumeUnflattened VolumeStatus = 2
)

// Status reports whether the volume still depends on a parent snapshot.
func (v Volume) Status() VolumeStatus {
	switch {
	case v.Flattening:
		return VolumeFlattening
	case v.Parent != uuid.Nil:
		return VolumeUnflattened
	}
	return VolumeDone
}

// CreateVolume creates a volume that reads as zeros. Its value is the Volume, or the warning of a repeat.
type CreateVolume struct {
	User   string
	Time   uint64
	Path   string
	Size   uint64 // bytes
	Layout chunk.Layout
	Pool   string // empty for the default

	Encrypted bool `json:",omitempty" since:"7,drop"`
}

// Rename moves a volume to another path. Its value is the Volume, or an Adoption.
type Rename struct {
	User        string
	Path        string
	Destination string

	ByAdmin bool `json:",omitempty" since:"12,drop"` // see [ByAdmin]
}

// Extend increases the size of a volume. Its value is the Volume.
type Extend struct {
	User string
	Path string
	Size uint64 // bytes
}

// Volume returns the volume at path, which may be in /RecycleBin. It must
// belong to user.
func (s *State) Volume(user, path string) (Volume, error) {
	f, err := s.File(user, path)
	if err != nil {
		return Volume{}, err
	}
	if f.Volume == nil {
		return Volume{}, refuse(Unsupported, "%s is a directory", path)
	}
	return *f.Volume, nil
}

// liveVolume is like Volume, but rejects a volume in /RecycleBin.
func (s *State) liveVolume(user, path string) (Volume, error) {
	v, err := s.Volume(user, path)
	if err == nil && v.Trash != nil {
		err = refuse(BadStatus, "%s is deleted", path)
	}
	return v, err
}

// VolumeByID returns a volume, even one that is being purged.
func (s *State) VolumeByID(id chunk.VolumeID) (Volume, error) {
	v, ok := load[Volume](s, Volume{ID: id}.key())
	if !ok {
		return v, refuse(NotExist, "volume %d does not exist", id)
	}
	return v, nil
}

// Volumes iterates over all volumes, including those being purged and the targets of moves.
func (s *State) Volumes() iter.Seq[Volume] { return recordsFrom[Volume](s, nil) }

// Roots maps the ID of every volume, including those still being purged, to its Root.
func (s *State) Roots() map[chunk.VolumeID]chunk.VolumeID {
	return maps.Collect(s.RootsFrom(0))
}

// RootsFrom iterates over the IDs and roots of [State.Roots] in the order of the IDs, starting at from.
func (s *State) RootsFrom(from chunk.VolumeID) iter.Seq2[chunk.VolumeID, chunk.VolumeID] {
	return func(yield func(id, root chunk.VolumeID) bool) {
		for v := range recordsFrom[Volume](s, Volume{ID: from}.key()) {
			if !yield(v.ID, v.Root) {
				return
			}
		}
	}
}

// volume returns a volume that another record refers to. It panics if the volume is missing.
func (s *State) volume(id chunk.VolumeID) Volume {
	v, err := s.VolumeByID(id)
	mustExist(err)
	return v
}

// headView returns the view of a volume's current content.
func (s *State) headView(v Volume) *chunk.View {
	return chunk.NewView(v.ID, v.Lineage, s.below(v))
}

// below returns the view of a volume's parent snapshot, or nil if it has no parent.
func (s *State) below(v Volume) *chunk.View {
	if v.Parent == uuid.Nil {
		return nil
	}
	return s.snapshotView(s.snapshot(v.Parent))
}

// views returns all views of a volume, stacked on parent: the head, frozen at the current sequence
// number, and the snapshots that are still readable.
func (s *State) views(v Volume, parent *chunk.View) []*chunk.View {
	views := []*chunk.View{chunk.NewView(v.ID, v.Lineage.Freeze(v.Seq), parent)}
	for _, snap := range s.snapshotsOf(v) {
		if !s.purgeable(snap) {
			views = append(views, chunk.NewView(v.ID, snap.Lineage, parent))
		}
	}
	return views
}

func (c CreateVolume) apply(s *State) (any, error) { return c.create(s, s.checkQuota) }

func (c CreateVolume) create(s *State, checkQuota quotaCheck) (any, error) {
	c.Pool = cmp.Or(c.Pool, DefaultPool)
	if err := cmp.Or(checkUser(c.User), checkNew(c.Path), s.checkSize(c.Size), c.checkLayout()); err != nil {
		return nil, err
	}
	dir, err := s.parent(c.Path)
	if err := cmp.Or(err, s.checkPool(c.Pool)); err != nil {
		return nil, err
	}
	if err := cmp.Or(dir.admits(c.User), s.checkNotDeleted(c.User)); err != nil {
		return nil, err
	}
	if f, ok := s.lookup(c.Path); ok {
		return c.repeat(s, f)
	}
	if err := checkQuota(c.User, c.Size); err != nil {
		return nil, err
	}
	id := chunk.VolumeID(s.next(counterFile))
	v := Volume{
		ID: id, Path: c.Path, User: c.User, Time: c.Time, Size: c.Size, Layout: c.Layout, Pool: c.Pool,
		Range: s.rangeForNew(c.Pool), Root: id, Seq: 1, Lineage: chunk.NewLineage(), Progress: 100, Encrypted: c.Encrypted,
	}
	put(s, v)
	return v, nil
}

// repeat returns the result of c if f already has its path.
func (c CreateVolume) repeat(s *State, f File) (any, error) {
	if !c.made(f) {
		return nil, refuse(Exists, "%s already exists", c.Path)
	}

	warning, err := s.admitRepeat(repeatOfVolume(*f.Volume), c.Time)
	switch {
	case err != nil:
		return nil, err
	case warning != "":
		return repeatWarning(warning), nil
	}
	return *f.Volume, nil
}

func (c CreateVolume) checkLayout() error {
	if err := c.Layout.Validate(); err != nil {
		return refuse(InvalidArgument, "%v", err)
	}
	return nil
}

// made reports whether f could be the result of an identical command.
func (c CreateVolume) made(f File) bool {
	v := f.Volume
	return v != nil && v.Origin == nil && v.User == c.User && v.Size == c.Size && v.Layout == c.Layout && v.Pool == c.Pool && v.Encrypted == c.Encrypted
}

func (c Rename) apply(s *State) (any, error) {
	if err := cmp.Or(checkUser(c.User), checkPath(c.Path), checkNew(c.Destination)); err != nil {
		return nil, err
	}
	if v, ok := s.moved(c.User, c.Path, c.Destination); ok {
		return v, nil
	}
	f, ok := s.lookup(c.Path)
	if !ok {
		return nil, refuse(NotExist, "%s does not exist", c.Path)
	}
	dir, err := s.parent(c.Destination)
	if err != nil {
		return nil, err
	}
	if !owns(c.User, f.owner()) {
		return nil, refuse(NotOwner, "%s does not belong to %s", c.Path, c.User)
	}
	if err := dir.admits(c.User); err != nil {
		return nil, err
	}
	v, err := s.liveVolume(c.User, c.Path)
	if err != nil {
		return nil, err
	}
	if c.Path == c.Destination {
		return v, nil
	}
	if err := cmp.Or(v.checkNotLocal("be renamed"), v.checkMayChange(c.ByAdmin, "rename it")); err != nil {
		return nil, err
	}
	if v.Flattening {
		return nil, refuse(BadStatus, "%s is being flattened", c.Path)
	}
	if _, ok := s.lookup(c.Destination); ok {
		return nil, refuse(Exists, "%s already exists", c.Destination)
	}

	v = s.move(v, c.Destination)
	value := v.adopt(v)
	put(s, v)
	return value, nil
}

// moved detects a repeated move: it returns the volume at destination if that came from path.
func (s *State) moved(user, path, destination string) (Volume, bool) {
	if _, ok := s.lookup(path); ok {
		return Volume{}, false
	}
	f, ok := s.lookup(destination)
	if !ok || f.Volume == nil || f.Volume.Was != path || !owns(user, f.Volume.User) {
		return Volume{}, false
	}
	return *f.Volume, true
}

// move moves a volume and its tasks to an unused path.
func (s *State) move(v Volume, path string) Volume {
	s.dropTasks(path, v.ID)
	for _, t := range s.tasksAt(v.Path) {
		if t.Volume == v.ID {
			t.Destination = path
			put(s, t)
		}
	}
	v.Was, v.Path = v.Path, path
	put(s, v)
	return v
}

func (c Extend) apply(s *State) (any, error) {
	if err := cmp.Or(checkUser(c.User), s.checkSize(c.Size)); err != nil {
		return nil, err
	}
	v, err := s.liveVolume(c.User, c.Path)
	switch {
	case err != nil:
		return nil, err
	case c.Size == v.Size:
		return v, nil
	case v.Image.On:
		return nil, v.checkOrdinary("be resized outside a draft")
	case c.Size < v.Size:
		return nil, refuse(InvalidArgument, "%s has %s and cannot shrink to %s", c.Path, bytesize.Text(v.Size), bytesize.Text(c.Size))
	case v.Flattening:
		return nil, refuse(BadStatus, "%s is being flattened", c.Path)
	}
	if err := cmp.Or(v.checkHead(), s.checkQuota(v.User, c.Size-v.Size), s.checkGrowth(v, c.Size)); err != nil {
		return nil, err
	}
	v.Size, v.Recovered, v.Saved = c.Size, uuid.Nil, uuid.Nil
	s.endLines(&v)
	s.noteResize(&v)
	put(s, v)
	return v, nil
}
