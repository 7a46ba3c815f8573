package fsm

import (
	"bytes"
	"cmp"
	"math"
	"slices"
	"sort"

	"github.com/dustin/go-humanize/english"
	"github.com/google/uuid"

	"github.com/localsnap/localsnap/chunkserver/chunk"
)

// Snapshot is the content of a volume at one point in time.
type Snapshot struct {
	UUID     uuid.UUID
	Volume   chunk.VolumeID
	Path     string `json:"-"` // path of the volume; set by queries
	Name     string
	User     string // owner, the same as the volume's
	Time     uint64 // creation time in microseconds since the epoch
	Size     uint64 // bytes
	Seq      chunk.Seq
	Lineage  chunk.Lineage
	Hidden   bool // has no name, and is removed with its last clone; see hidden.go
	Status   SnapshotStatus
	Progress int // percent of creation (always 100), or of deletion

	Encrypted bool      `json:",omitempty"` // see encryption.go
	Skipped   chunk.Seq `json:",omitempty"` // Volume.Skipped when the snapshot was taken

	Holds  []Hold `json:",omitempty"` // may include expired holds; see held
	MadeBy Maker  `json:",omitempty"`
	Until  uint64 `json:",omitempty"` // expiry on the cluster clock; 0 for none

	Group uuid.UUID `json:",omitzero"` // shared by the snapshots that one command took of several volumes
	Share Share     `json:",omitzero"`
	Heirs *Share    `json:",omitempty"` // if set, only these guests pass on to the next image; see imageguests.go

	FromDraft bool `json:",omitempty"` // a save has made it, so later saves may delete it; see draft.go
	Doubtful  bool `json:",omitempty"` // see doubt.go
	Rescued   bool `json:",omitempty"` // clients may read it despite the status SnapshotError

	// Condemned is not 0 while clones in /RecycleBin, up to this ID, wait for their purge. See condemned.go.
	Condemned chunk.VolumeID `json:",omitempty"`

	Warning string `json:"-"` // only in the value of a repeated command; see repeat.go
}

// Number returns the sequence number that clients see. It grows with each snapshot of a volume, as Seq does. But it
// omits the jumps of revivals since format 12, because the API's contract gives it only 32 bits.
func (n Snapshot) Number() uint64 { return uint64(n.Seq - n.Skipped) }

// Maker identifies the creator of a snapshot. Any value other than ByUser denotes a system
// snapshot. System snapshots do not count toward the user's snapshot limit, are listed only on
// request, and do not prevent the deletion of their volume: they move to /RecycleBin and back with
// it. Clients that are unaware of them therefore keep working.
type Maker string

const (
	ByUser     Maker = ""
	BySchedule Maker = "schedule"
	ByRollback Maker = "rollback" // the content before a rollback
	ByBackup   Maker = "backup"   // created by a backup client, which must also delete it
	ByMove     Maker = "move"     // see SnapshotMove
	ByExpiry   Maker = "expiry"   // a user's snapshot, while its disposable clone or its image volume is in /RecycleBin
)

func (n Snapshot) table() string { return "snapshots" }

func (n Snapshot) key() []byte { return n.UUID[:] }

func (n Snapshot) entries() []indexEntry {
	id := string(n.UUID[:])
	var entries []indexEntry
	if n.Condemned != 0 {
		entries = append(entries, indexEntry{byCondemned, number(n.Volume), id, id})
	}
	if n.Hidden {
		return append(entries, indexEntry{bySeq, hidden(n.Volume), number(n.Seq), id})
	}
	seq := number(n.Seq)
	if n.MadeBy == ByMove {
		seq += "m" // a deleted snapshot may have the same number; see keepForMove
	}
	entries = append(entries, indexEntry{bySnapshot, number(n.Volume), n.Name, id})
	if n.MadeBy != ByUser {
		entries = append(entries, indexEntry{bySeq, made(n.Volume), seq, id})
	} else {
		entries = append(entries,
			indexEntry{bySeq, visible(n.Volume), number(n.Seq), id},
			indexEntry{byOwner, text(n.User), number(n.Volume) + number(n.Seq), id},
			indexEntry{byVolume, "", number(n.Volume) + number(n.Seq), id})
	}
	if n.Status == SnapshotDeleting {
		entries = append(entries, indexEntry{byDeletion, number(n.Volume), seq, id})
	}
	if n.Status == SnapshotError {
		entries = append(entries, indexEntry{byRestore, inError, number(n.Volume) + number(n.Seq) + id, id})
	}
	if n.Until != 0 && n.Status == SnapshotDone {
		entries = append(entries, indexEntry{byEnd, "", number(n.Until) + id, id})
	}
	entries = append(entries, n.shareEntries()...)
	return append(entries, n.holdEntries()...)
}

// visible, hidden and made return the bySeq groups of a volume's user, hidden and system snapshots.
func visible(id chunk.VolumeID) string { return "v" + number(id) }
func hidden(id chunk.VolumeID) string  { return "h" + number(id) }
func made(id chunk.VolumeID) string    { return "s" + number(id) }

// SnapshotStatus is the status of a snapshot in the API. The API defines more values, which never
// occur.
type SnapshotStatus uint8

const (
	SnapshotDone     SnapshotStatus = 0
	SnapshotDeleting SnapshotStatus = 2
	SnapshotError    SnapshotStatus = 5 // see mismatch.go
)

// CreateSnapshot creates a snapshot. Its value is the Snapshot.
//
// If the volume has a writer, the writer must already have advanced to a later sequence number and
// completed all earlier writes. Writer must be its token after advancing; otherwise the command is
// Stale.
type CreateSnapshot struct {
	User   string
	Time   uint64
	Path   string
	Name   string
	UUID   uuid.UUID
	Writer chunk.Token // zero if there is none

	MadeBy Maker `json:",omitempty" since:"5,drop"` // ByUser or ByBackup

	Volume chunk.VolumeID `json:",omitempty" since:"11,drop"` // as in Delete

	ByAdmin bool `json:",omitempty" since:"12,drop"` // see [ByAdmin]
}

// DeleteSnapshot deletes the snapshot identified by UUID, or else by Path and Name. Deleting a
// missing snapshot succeeds. Its value is for [WarningOf].
type DeleteSnapshot struct {
	User string
	UUID uuid.UUID
	Path string // optional with a UUID: the volume that the snapshot must belong to
	Name string

	Held bool `json:",omitempty" since:"5,drop"` // delete even if the snapshot is held

	// Deferred accepts a snapshot that has clones. It loses its name at once, and its data with the last clone.
	Deferred bool `json:",omitempty" since:"11,refuse"`

	Note *RecordEvents `json:",omitempty" since:"11,drop"` // as in Delete

	ByAdmin bool `json:",omitempty" since:"12,drop"` // see [ByAdmin]
}

// SnapshotFilter selects snapshots. Zero fields match all.
type SnapshotFilter struct {
	User   string
	UUID   uuid.UUID
	Path   string
	Status *SnapshotStatus
	Made   bool // include system snapshots
}

// Snapshot returns a snapshot by the path of its volume and its name. It must
// belong to user.
func (s *State) Snapshot(user, path, name string) (Snapshot, error) {
	if err := cmp.Or(checkUser(user), checkPath(path), checkSnapshot(name)); err != nil {
		return Snapshot{}, err
	}
	f, ok := s.lookup(path)
	if ok && f.Volume != nil {
		id := s.find(bySnapshot, number(f.Volume.ID), name)
		switch {
		case id == nil:
			return Snapshot{}, refuse(NotExist, "%s has no snapshot %s", path, name)
		case !owns(user, f.Volume.User):
			return Snapshot{}, cmp.Or(s.explainShare(user, uuid.UUID(id)), refuse(NotOwner, "snapshot %s of %s does not belong to %s", name, path, user))
		}
		return s.snapshot(uuid.UUID(id)), nil
	}
	_, err := s.Volume(user, path)
	return Snapshot{}, err
}

// SnapshotByUUID returns a snapshot. It must belong to user and, if path is not
// empty, to the volume there.
func (s *State) SnapshotByUUID(user string, id uuid.UUID, path string) (Snapshot, error) {
	if err := cmp.Or(checkUser(user), checkGiven(path, checkPath)); err != nil {
		return Snapshot{}, err
	}
	n, ok := load[Snapshot](s, id[:])
	switch {
	case !ok || n.Hidden:
		return Snapshot{}, refuse(NotExist, "snapshot %s does not exist", id)
	case !owns(user, n.User):
		return Snapshot{}, cmp.Or(s.explainShare(user, id), refuse(NotOwner, "snapshot %s does not belong to %s", id, user))
	}
	n.Path = s.volume(n.Volume).Path
	if path != "" && path != n.Path {
		return Snapshot{}, refuse(NameMismatch, "snapshot %s belongs to %s, not to %s", id, n.Path, path)
	}
	return n, nil
}

// Snapshots returns one page of the matching snapshots, sorted by volume and sequence number, and
// their total number.
func (s *State) Snapshots(f SnapshotFilter, p Page) (snapshots []Snapshot, total int, err error) {
	if err := cmp.Or(checkGiven(f.User, checkUser), checkGiven(f.Path, checkPath)); err != nil {
		return nil, 0, err
	}
	snapshots, total = s.snapshots(f, p)
	return snapshots, total, nil
}

func (s *State) snapshots(f SnapshotFilter, p Page) (snapshots []Snapshot, total int) {
	if f.UUID != uuid.Nil {
		n, err := s.SnapshotByUUID(Root, f.UUID, f.Path)
		if err != nil || !f.match(&n) {
			return []Snapshot{}, 0
		}
		return single(n, p), 1
	}
	get := func(id []byte) Snapshot { return s.snapshot(uuid.UUID(id)) }
	match := f.match
	if f.Status == nil && (f.Path == "" || f.User == "") {
		match = nil // the index group is already exact
	}
	if f.Path != "" {
		v, err := s.Volume(Root, f.Path)
		if err != nil {
			return []Snapshot{}, 0
		}
		if f.Made {
			return s.allSnapshots(v, f, p)
		}
		return page(s, bySeq, visible(v.ID), p, get, match)
	}

	if f.Made {
		return s.snapshotsByVolume(f, p)
	}

	i, group := byVolume, ""
	if f.User != "" {
		i, group = byOwner, text(f.User)
	}
	if f.Status == nil {
		return page(s, i, group, p, get, nil)
	}
	ids, total := s.pageByStatus(i, group, *f.Status, p)
	snapshots = []Snapshot{}
	for _, id := range ids {
		snapshots = append(snapshots, s.snapshot(id))
	}
	return snapshots, total
}

// pageByStatus returns one page of the snapshots with a status in a group of byVolume or byOwner, and their total number.
// Most snapshots are done, and the others have indexes of their own. So its cost follows those, and not the whole group.
func (s *State) pageByStatus(i index, group string, status SnapshotStatus, p Page) (ids []uuid.UUID, total int) {
	keysIn := func(other index, otherGroup string) (keys []string) { // the sorted keys in the group of another index's snapshots
		s.scan(other, otherGroup, "", func(key, id []byte) bool {
			volumeAndSeq := string(key[:16])
			if bytes.Equal(s.find(i, group, volumeAndSeq), id) {
				keys = append(keys, volumeAndSeq)
			}
			return true
		})
		return keys
	}
	byStatus := map[SnapshotStatus][]string{SnapshotDeleting: keysIn(byDeletion, ""), SnapshotError: keysIn(byRestore, inError)}

	if status != SnapshotDone {
		keys := byStatus[status]
		rest := keys[min(p.Offset, len(keys)):]
		for _, key := range rest[:min(max(0, p.Limit), len(rest))] {
			ids = append(ids, uuid.UUID(s.find(i, group, key)))
		}
		return ids, len(keys)
	}

	others := slices.Concat(byStatus[SnapshotDeleting], byStatus[SnapshotError])
	slices.Sort(others)
	total = s.count(i, group) - len(others)
	if p.Limit <= 0 || p.Offset >= total {
		return nil, total
	}

	// Each snapshot of another status up to the page's first one moves that one back by one place.
	skipped := sort.Search(len(others), func(n int) bool { return others[n] > s.seek(i, group, p.Offset+n) })
	s.scan(i, group, s.seek(i, group, p.Offset+skipped), func(key, id []byte) bool {
		if _, isOther := slices.BinarySearch(others, string(key)); !isOther {
			ids = append(ids, uuid.UUID(id))
		}
		return len(ids) < p.Limit
	})
	return ids, total
}

// allSnapshots returns the matching snapshots of a volume, including system snapshots.
func (s *State) allSnapshots(v Volume, f SnapshotFilter, p Page) ([]Snapshot, int) {
	found := slices.DeleteFunc(s.snapshotsOf(v), func(n Snapshot) bool { return n.Hidden || !f.match(&n) })
	slices.SortFunc(found, func(a, b Snapshot) int { return cmp.Compare(a.Seq, b.Seq) })
	total := len(found)
	found = found[min(p.Offset, total):]
	found = found[:min(p.Limit, len(found))]
	for i := range found {
		found[i].Path = v.Path
	}
	return found, total
}

// snapshotsByVolume returns the matching snapshots of all volumes, including system snapshots. No index has those in
// one group. So it counts each volume's snapshots in the indexes, and loads only the volumes of the page.
func (s *State) snapshotsByVolume(f SnapshotFilter, p Page) (snapshots []Snapshot, total int) {
	snapshots = []Snapshot{}
	for _, id := range s.volumesOf(f.User) {
		count := s.countListed(id, f.Status)
		rest := Page{Offset: max(0, p.Offset-total), Limit: p.Limit - len(snapshots)}
		if rest.Offset < count && rest.Limit > 0 {
			found, _ := s.allSnapshots(s.volume(id), f, rest)
			snapshots = append(snapshots, found...)
		}
		total += count
	}
	return snapshots, total
}

// volumesOf returns the sorted IDs of a user's live and deleted volumes, or those of all users if user is empty.
func (s *State) volumesOf(user string) (ids []chunk.VolumeID) {
	i, prefix := byName, ""
	if user != "" && s.hasIndex(byPossession) {
		i, prefix = byPossession, text(user)
	}

	s.scan(i, prefix, "", func(_, ref []byte) bool {
		if ref[0] == isVolume {
			ids = append(ids, chunk.VolumeID(fromNumber(ref[1:])))
		}
		return true
	})
	if user != "" && i == byName {
		ids = slices.DeleteFunc(ids, func(id chunk.VolumeID) bool { return s.volume(id).User != user })
	}

	slices.Sort(ids)
	return ids
}

// countListed counts a volume's user and system snapshots with a status, or with any status if that is nil.
func (s *State) countListed(id chunk.VolumeID, status *SnapshotStatus) int {
	all := s.count(bySnapshot, number(id))
	if status == nil || all == 0 {
		return all
	}

	deleting, failed := s.count(byDeletion, number(id)), len(s.uuids(byRestore, inError+number(id)))
	switch *status {
	case SnapshotDone:
		return all - deleting - failed
	case SnapshotDeleting:
		return deleting
	case SnapshotError:
		return failed
	}
	return 0
}

func (f SnapshotFilter) match(n *Snapshot) bool {
	return (f.User == "" || f.User == n.User) && (f.Status == nil || *f.Status == n.Status)
}

// CancelSnapshot returns the error for a request to cancel a snapshot. It always fails, because
// snapshots complete immediately.
func (s *State) CancelSnapshot(user, path string, id uuid.UUID) error {
	v, err := s.Volume(user, path)
	if err != nil {
		return err
	}
	if n, ok := load[Snapshot](s, id[:]); ok && n.Volume != v.ID && !n.Hidden {
		return refuse(NameMismatch, "snapshot %s does not belong to volume %s", id, path)
	}
	return refuse(CancelFinished, "snapshot %s is finished, or does not exist", id)
}

// snapshotView returns the view of a snapshot's content.
func (s *State) snapshotView(n Snapshot) *chunk.View {
	return chunk.NewView(n.Volume, n.Lineage, s.below(s.volume(n.Volume)))
}

// snapshot returns a snapshot that another record refers to. It panics if the snapshot is missing.
func (s *State) snapshot(id uuid.UUID) Snapshot {
	n, ok := load[Snapshot](s, id[:])
	if !ok {
		panic(damagef("snapshot %s does not exist", id))
	}
	n.Path = s.volume(n.Volume).Path
	return n
}

// snapshotsOf returns a volume's user, system and hidden snapshots, in that order.
func (s *State) snapshotsOf(v Volume) []Snapshot {
	ids := slices.Concat(s.uuids(bySeq, visible(v.ID)), s.uuids(bySeq, made(v.ID)), s.uuids(bySeq, hidden(v.ID)))
	snapshots := make([]Snapshot, len(ids))
	for i, id := range ids {
		snapshots[i] = indexed[Snapshot](s, id[:])
	}
	return snapshots
}

func (c CreateSnapshot) apply(s *State) (any, error) {
	if err := cmp.Or(checkMaker(c.MadeBy), checkUser(c.User), checkPath(c.Path), checkSnapshot(c.Name), checkUUID(c.UUID)); err != nil {
		return nil, err
	}
	v, err := s.liveVolume(c.User, c.Path)
	if err := cmp.Or(err, v.checkExpected(c.Volume)); err != nil {
		return nil, err
	}
	if id := s.find(bySnapshot, number(v.ID), c.Name); id != nil {
		n := s.snapshot(uuid.UUID(id))
		if n.Status == SnapshotDeleting {
			return nil, refuse(Exists, "snapshot %s of %s is still being deleted", c.Name, c.Path)
		}
		if n.MadeBy != c.MadeBy {
			return nil, refuse(Exists, "%s already has a snapshot %s with a different MadeBy", c.Path, c.Name)
		}
		if n.Warning, err = s.admitRepeat(s.repeatOfSnapshot(n), c.Time); err != nil {
			return nil, err
		}
		return n, nil
	}
	if err := cmp.Or(s.canSnapshot(v, c.UUID, c.MadeBy, c.ByAdmin), s.checkWriter(v, c.Writer)); err != nil {
		return nil, err
	}
	return s.freeze(v, Snapshot{UUID: c.UUID, Name: c.Name, Time: c.Time, MadeBy: c.MadeBy}), nil
}

// checkMaker validates the Maker that a client gives to its snapshot.
func checkMaker(by Maker) error {
	if by != ByUser && by != ByBackup {
		return refuse(InvalidArgument, "MadeBy must be empty or %s, not %q", ByBackup, string(by))
	}
	return nil
}

// checkSnapshotQuota returns an error if the quota of v's owner forbids another snapshot.
func (s *State) checkSnapshotQuota(v Volume, by Maker) error {
	if by == ByUser {
		return s.checkQuota(v.User, 0)
	}
	return s.checkSystemQuota(v, by)
}

func checkUUID(id uuid.UUID) error {
	if id == uuid.Nil {
		return refuse(InvalidArgument, "a UUID is missing")
	}
	return nil
}

// canSnapshot is canFreeze with the owner's quota. It exempts an administrator's backup of a protected volume.
func (s *State) canSnapshot(v Volume, id uuid.UUID, by Maker, byAdmin bool) error {
	adminsBackup := byAdmin && by == ByBackup
	if adminsBackup && s.inProtectedGroup(v) {
		return cmp.Or(s.checkFreezable(v, id), s.checkAdminReserve(v))
	}
	return cmp.Or(s.checkSnapshotQuota(v, by), s.canFreeze(v, id, by))
}

// canFreeze returns an error if v cannot get another snapshot. It does not check the writer.
func (s *State) canFreeze(v Volume, id uuid.UUID, by Maker) error {
	if v.Image.On && by != ByMove { // a move resets the head first
		return v.checkOrdinary("have a snapshot or a clone of its current content")
	}
	return cmp.Or(s.checkFreezable(v, id), s.checkSnapshotLimit(v, by))
}

// checkFreezable is canFreeze without the limits.
func (s *State) checkFreezable(v Volume, id uuid.UUID) error {
	if _, ok := load[Snapshot](s, id[:]); ok {
		return refuse(Exists, "another snapshot has the UUID %s", id)
	}
	if v.Mark != "" {
		return v.unfinished()
	}
	return cmp.Or(v.checkNotLocal("have a snapshot, a clone, an export or a backup"), v.checkCurrent(), v.checkHead())
}

// checkWriter returns a Stale error unless v has no writer, or writer is its token for a later
// sequence number.
func (s *State) checkWriter(v Volume, writer chunk.Token) error {
	w, written := s.Writer(v.ID)
	advanced := writer.Attachment == w.ID && v.Seq < writer.Seq && writer.Seq <= w.highestSeq(v)
	if written && !advanced {
		return refuse(Stale, "the writer of %s has not advanced past sequence number %d", v.Path, v.Seq)
	}
	return nil
}

// freeze stores snapshot n of v and advances v to the next sequence number. Only a rollback freezes a head with
// a mismatch, and its undo snapshot is then in error.
func (s *State) freeze(v Volume, n Snapshot) Snapshot {
	n.Volume, n.Path, n.User, n.Size, n.Encrypted = v.ID, v.Path, v.User, v.Size, v.Encrypted
	n.Seq, n.Skipped, n.Lineage = v.Seq, v.Skipped, v.Lineage.Freeze(v.Seq)
	n.Status, n.Progress = SnapshotDone, 100
	if v.Mismatch != "" {
		n.Status, n.Until = SnapshotError, 0
	}
	put(s, n)
	v.Seq++
	if _, written := s.Writer(v.ID); written {
		s.recordChange(&v)
	} else if !n.Hidden && s.Format() >= 5 {
		v.Saved = n.UUID
	}
	put(s, v)
	s.erode(v.ID)
	return n
}

func (c DeleteSnapshot) apply(s *State) (any, error) {
	n, exists, _ := s.named(c) // delete reports the error
	note := s.noteUnlessRoutine(c.Note, n.Path)
	if n.Status == SnapshotDeleting && s.Format() >= 12 { // an earlier request has deleted it
		note = nil
	}

	withdraws := exists && s.withdrawsImage(n)
	if err := s.noteSuccess(note, c.delete(s)); err != nil || !withdraws {
		return nil, err
	}
	return s.succeedImage(n), nil
}

func (c DeleteSnapshot) delete(s *State) error {
	n, ok, err := s.named(c)
	if !ok || err != nil || n.Status == SnapshotDeleting {
		return err
	}
	if n.MadeBy == BySchedule {
		if err := s.volume(n.Volume).checkMayChange(c.ByAdmin, "delete its scheduled snapshots"); err != nil {
			return err
		}
	}
	if guests := s.guestClones(n.User, n.UUID); guests.Live > 0 && !c.Deferred {
		return refuse(SnapshotInUse, "snapshot %s of %s allows only a deferred deletion, which keeps its space in use: %s", n.Name, n.Path, guests.explain(n.Path))
	}
	if clones := s.count(byParent, children(n.UUID, true)); clones > 0 && !c.Deferred {
		return refuse(SnapshotInUse, "snapshot %s of %s has %s not flattened", n.Name, n.Path, english.Plural(clones, "clone that is", "clones that are"))
	}
	if r, ok := s.snapshotReserved(n); ok {
		return refuse(SnapshotInUse, "%v", s.reservedError("snapshot "+n.Name+" of "+n.Path, r))
	}
	if c.overtakesBackup(s, n) {
		s.hideForBackup(n)
		return nil
	}
	if holds := s.held(n); len(holds) > 0 && !c.Held {
		return refuse(SnapshotInUse, "snapshot %s of %s is held for %s", n.Name, n.Path, holds[0].Owner)
	}

	if c.hides(s, n) {
		return s.hideForClones(n)
	}
	s.deleteSnapshot(n)
	return nil
}

// hides reports whether c must keep the data of n for its clones or its downloads.
func (c DeleteSnapshot) hides(s *State, n Snapshot) bool {
	if c.Deferred {
		downloaded := n.MadeBy != ByMove && s.onlyDownloaded(n.UUID)
		return downloaded || s.hasClones(n.UUID)
	}
	return s.guestClones(n.User, n.UUID).Trashed > 0
}

// deleteSnapshot starts the deletion of a snapshot. The caller has checked that it is not in use.
func (s *State) deleteSnapshot(n Snapshot) {
	s.keepForMove(n)
	if n.MadeBy == ByMove { // it cannot be hidden, because a hidden snapshot may have the same sequence number
		s.trashBudget().left = math.MaxInt
	}
	if !s.purgeTrashed(n.UUID) {
		s.hideForCondemned(n.UUID)
		return
	}

	n.Status, n.Progress, n.Holds, n.Condemned = SnapshotDeleting, 0, nil, 0
	n.Share = Share{}
	put(s, n)
	s.markGarbage(n)
	s.erode(n.Volume)
}

// unused reports whether the system may delete a snapshot: it has no clones, reservations, holds or
// readers. A clone in /RecycleBin counts, because it may be restored.
func (s *State) unused(n Snapshot) bool {
	return s.unclaimed(n) && s.count(byReader, string(n.UUID[:])) == 0
}

// unclaimed is like unused, but ignores readers.
func (s *State) unclaimed(n Snapshot) bool {
	_, reserved := s.snapshotReserved(n)
	return n.Status == SnapshotDone && !s.hasClones(n.UUID) && !reserved && len(s.held(n)) == 0
}

// named returns the snapshot that c deletes, if it exists.
func (s *State) named(c DeleteSnapshot) (n Snapshot, ok bool, err error) {
	n, err = s.namedSnapshot(c.User, c.UUID, c.Path, c.Name)
	if e, refused := err.(*Error); refused && e.Kind == NotExist {
		return n, false, nil
	}
	if err != nil {
		return n, false, err
	}

	trash := s.volume(n.Volume).Trash
	goesWithVolume := trash != nil && trash.Condemned
	return n, !goesWithVolume, nil
}

// namedSnapshot returns the snapshot identified by id, or else by path and name. It must belong to
// user.
func (s *State) namedSnapshot(user string, id uuid.UUID, path, name string) (Snapshot, error) {
	if id != uuid.Nil {
		return s.SnapshotByUUID(user, id, path)
	}
	return s.Snapshot(user, path, name)
}

// purgeable reports whether a snapshot is deleted and has no readers left.
func (s *State) purgeable(n Snapshot) bool {
	return n.Status == SnapshotDeleting && s.count(byReader, string(n.UUID[:])) == 0
}
