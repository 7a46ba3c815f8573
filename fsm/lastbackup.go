package fsm

import (
	"cmp"
	"math"
	"slices"
	"strings"

	"github.com/google/uuid"
	"github.com/localsnap/localsnap/chunkserver/chunk"
)

// Clients make the backups of volumes (package backup) and report each one. The state records a
// volume's last backup, to find the overdue ones, and its deletion, so that a repository can expire
// its backups. The absence of a volume proves no deletion: a revived state lacks the newer volumes.

const (
	// defaultBackupAge is the age at which a backup is overdue, in microseconds. It tolerates a
	// nightly backup that starts late and takes long.
	defaultBackupAge uint64 = 48 * 3600 * 1_000_000
	// NoBackup is the maximum backup age of a volume that needs no backups.
	NoBackup uint64 = math.MaxUint64

	// doubtTime is how long BackupGaps reports a healed backup, in microseconds.
	doubtTime = 7 * 24 * 3600 * 1_000_000
	// minBackupAge and maxBackupAge bound the other values, in microseconds.
	minBackupAge = 60 * 1_000_000
	maxBackupAge = 10 * 366 * 24 * 3600 * 1_000_000
	// maxDeletions is the number of Deletion records that the state retains.
	maxDeletions = 100_000
)

// Groups of the index byBackup.
const (
	backedUp      = "b"
	neverBackedUp = "n"
	healed        = "h"
	maybeSkipped  = "d" // disposable clones; see SkipsBackup

	// The volumes of backedUp that have OwnBackups. The owner's name follows ownBackupsOf.
	ownBackups   = "o"
	ownBackupsOf = "u"
)

// RecordBackup records that a snapshot was backed up.
type RecordBackup struct {
	User     string
	Time     uint64
	Snapshot uuid.UUID
	// Healed is the time of the volume's last backup that found wrong blocks in its predecessor.
	Healed uint64 `json:",omitempty" since:"7,drop"`

	ByAdmin bool `json:",omitempty" since:"12,drop"` // see [ByAdmin]
}

// ExpectBackup sets the age at which the last backup of a volume is overdue.
type ExpectBackup struct {
	User   string
	Path   string
	MaxAge uint64 // microseconds, or NoBackup

	ByAdmin bool `json:",omitempty" since:"12,drop"` // see [ByAdmin]
}

// Deletion records that a volume with a backup was deleted permanently.
type Deletion struct {
	Number  uint64 // increases with each deletion
	Volume  chunk.VolumeID
	Created uint64 // the volume's Time
	User    string // its owner
}

func (d Deletion) table() string { return "deletions" }

func (d Deletion) key() []byte { return []byte(number(d.Number)) }

func (d Deletion) entries() []indexEntry {
	return []indexEntry{{byDeleted, allUsers, number(d.Number), ""}, {byDeleted, text(d.User), number(d.Number), ""}}
}

// MaxBackupAge returns the age at which the volume's last backup is overdue, in microseconds, or
// NoBackup.
func (v Volume) MaxBackupAge() uint64 { return cmp.Or(v.BackupAge, defaultBackupAge) }

// BackupDue returns the time after which the volume's next backup is overdue. The first backup has
// as long from the creation of the volume.
func (v Volume) BackupDue() uint64 {
	// The copy of an image volume is as old as its last save, so its age says nothing about the updates.
	if v.BackupAge == NoBackup || v.Trash != nil || v.Image.Pending {
		return math.MaxUint64
	}
	return cmp.Or(v.BackedUp, v.Time) + v.MaxBackupAge()
}

// backupEntries returns the index entries by which overdue and doubtful backups are found.
func (v Volume) backupEntries() []indexEntry {
	group := backedUp
	switch {
	case v.Purging || v.Trash != nil || v.BackedUp == 0 && v.BackupAge == NoBackup:
		return nil
	case v.Expiry.Disposable:
		group = maybeSkipped
	case v.BackedUp == 0:
		group = neverBackedUp
	}
	entries := []indexEntry{{byBackup, group, number(v.BackupDue()) + number(v.ID), ""}}
	if group == backedUp && v.OwnBackups {
		entries = append(entries, indexEntry{byBackup, ownBackups, number(v.ID), ""}, indexEntry{byBackup, ownBackupsOf + text(v.User), number(v.ID), ""})
	}
	if v.Healed != 0 {
		entries = append(entries, indexEntry{byBackup, healed, number(v.Healed) + number(v.ID), ""})
	}
	return entries
}

// ExpectsBackups reports whether a user's volumes can be overdue. That is so once an administrator has backed up any volume, or
// the user has backed up one of its own. So no user can raise an alarm about the volumes of another.
func (s *State) ExpectsBackups(user string) bool {
	return s.expectsAllBackups() || s.count(byBackup, ownBackupsOf+text(user)) > 0
}

func (s *State) expectsAllBackups() bool {
	return s.count(byBackup, backedUp) > s.count(byBackup, ownBackups)
}

// actsForCluster reports whether a command comes from an administrator or from Root.
func actsForCluster(user string, byAdmin bool) bool { return byAdmin || user == Root }

// attributeBackup sets v.OwnBackups for a backup that is about to be recorded. A backup from before format 18 counts as an
// administrator's, so that a cluster keeps reporting its gaps after the upgrade.
func (s *State) attributeBackup(v *Volume, forCluster bool) {
	onlyOwn := v.BackedUp == 0 || v.OwnBackups
	v.OwnBackups = s.Format() >= 18 && onlyOwn && !forCluster
}

// BackupGaps lists the volumes that backups do not protect, longest overdue first. Disposable clones come last.
type BackupGaps struct {
	Stale   []chunk.VolumeID // the last backup is overdue
	Missing []chunk.VolumeID // the first backup is overdue
	Pending int              // number of volumes whose first backup is not overdue yet

	Doubtful []chunk.VolumeID // a backup of the last week found that earlier ones are wrong
}

// BackupGaps returns the gaps at a time of the wall clock. It omits the users for which [State.ExpectsBackups] is false.
func (s *State) BackupGaps(now uint64) (gaps BackupGaps) {
	if s.count(byBackup, backedUp) == 0 {
		return gaps
	}
	overdue := func(group string) (ids []chunk.VolumeID) {
		s.scan(byBackup, group, "", func(key, _ []byte) bool {
			if fromNumber(key) >= now {
				return false
			}
			ids = append(ids, chunk.VolumeID(fromNumber(key[8:])))
			return true
		})
		return ids
	}
	gaps.Stale = overdue(backedUp)
	if s.expectsAllBackups() {
		gaps.Missing = overdue(neverBackedUp)
		gaps.Pending = s.count(byBackup, neverBackedUp) - len(gaps.Missing)
	} else {
		gaps.Missing, gaps.Pending = s.missingOwnBackups(now)
	}
	for _, id := range overdue(maybeSkipped) {
		switch v := s.volume(id); {
		case s.SkipsBackup(v), !s.ExpectsBackups(v.User):
		case v.BackedUp == 0:
			gaps.Missing = append(gaps.Missing, id)
		default:
			gaps.Stale = append(gaps.Stale, id)
		}
	}
	s.omitDeferred(&gaps, now)
	s.scan(byBackup, healed, number(now-min(now, doubtTime)), func(key, _ []byte) bool {
		gaps.Doubtful = append(gaps.Doubtful, chunk.VolumeID(fromNumber(key[8:])))
		return true
	})
	return gaps
}

// missingOwnBackups returns BackupGaps.Missing and Pending for the users that record their own backups. It reads only
// the volumes of those users.
func (s *State) missingOwnBackups(now uint64) (missing []chunk.VolumeID, pending int) {
	users := make(map[string]bool)
	s.scan(byBackup, ownBackupsOf, "", func(key, _ []byte) bool {
		user, _, _ := strings.Cut(string(key), text(""))
		users[user] = true
		return true
	})

	var overdue []Volume
	for user := range users {
		s.scan(byPossession, text(user), "", func(_, ref []byte) bool {
			switch v := s.file(ref).Volume; {
			case v == nil || !v.awaitsFirstBackup():
			case v.BackupDue() < now:
				overdue = append(overdue, *v)
			default:
				pending++
			}
			return true
		})
	}

	slices.SortFunc(overdue, func(a, b Volume) int {
		return cmp.Or(cmp.Compare(a.BackupDue(), b.BackupDue()), cmp.Compare(a.ID, b.ID))
	})
	for _, v := range overdue {
		missing = append(missing, v.ID)
	}
	return missing, pending
}

func (v Volume) awaitsFirstBackup() bool {
	return slices.ContainsFunc(v.backupEntries(), func(e indexEntry) bool { return e.group == neverBackedUp })
}

// omitDeferred removes the volumes whose deletion is deferred from gaps, because backup runs may skip them.
func (s *State) omitDeferred(gaps *BackupGaps, now uint64) {
	deferred := make(map[chunk.VolumeID]bool)
	for _, id := range s.ids(byDeferred, "") {
		deferred[id] = true

		v := s.volume(id)
		if v.awaitsFirstBackup() && v.BackupDue() >= now && s.ExpectsBackups(v.User) {
			gaps.Pending--
		}
	}

	isDeferred := func(id chunk.VolumeID) bool { return deferred[id] }
	gaps.Stale = slices.DeleteFunc(gaps.Stale, isDeferred)
	gaps.Missing = slices.DeleteFunc(gaps.Missing, isDeferred)
}

func (c RecordBackup) apply(s *State) (any, error) {
	n, err := s.SnapshotByUUID(c.User, c.Snapshot, "")
	if err != nil {
		return nil, err
	}
	v := s.volume(n.Volume)
	if err := v.checkMayChange(c.ByAdmin, "record its backups"); err != nil { // a false record would hide a gap
		return nil, err
	}

	// The newest image is the present content of an image volume, however old it is.
	current := n.Time
	if v.Image.On {
		if newest, _ := s.NewestImage(v); newest.UUID == n.UUID {
			current = max(current, c.Time)
		}
	}

	s.attributeBackup(&v, actsForCluster(c.User, c.ByAdmin))

	// A time in the future came from a wrong clock, and would hide every later gap.
	if current > v.BackedUp || v.BackedUp > c.Time {
		v.BackedUp = current
	}
	healed := min(c.Healed, n.Time)
	if s.Format() >= 14 {
		healed = min(c.Healed, current)
	}
	v.Healed = max(v.Healed, healed)
	put(s, v)
	return nil, nil
}

func (c ExpectBackup) apply(s *State) (any, error) {
	if c.MaxAge != NoBackup && (c.MaxAge < minBackupAge || c.MaxAge > maxBackupAge) {
		return nil, refuse(InvalidArgument, "backup age of %d seconds: must be from a minute to 10 years", c.MaxAge/1_000_000)
	}
	v, err := s.liveVolume(c.User, c.Path)
	if err != nil {
		return nil, err
	}
	if err := cmp.Or(v.checkNotLocal("have a backup"), v.checkMayChange(c.ByAdmin, "change its backup expectation")); err != nil {
		return nil, err
	}
	v.BackupAge = c.MaxAge
	value := v.adopt(nil)
	put(s, v)
	return value, nil
}

// recordDeletion records that v is being purged, if it has a backup. Dropping the oldest record
// can only keep backups from expiring.
func (s *State) recordDeletion(v Volume) {
	if v.BackedUp == 0 {
		return
	}
	n := s.next(counterDeletion)
	put(s, Deletion{Number: n, Volume: v.FirstID(), Created: v.Time, User: v.User})
	if n > maxDeletions {
		remove(s, Deletion{Number: n - maxDeletions})
	}
}

// Deletions returns up to limit deletions of a user's volumes, starting at the number from. Root
// sees those of all users.
func (s *State) Deletions(user string, from uint64, limit int) ([]Deletion, error) {
	if err := checkUser(user); err != nil {
		return nil, err
	}
	group := text(user)
	if user == Root {
		group = allUsers
	}
	var found []Deletion
	s.scan(byDeleted, group, number(from), func(key, _ []byte) bool {
		d := indexed[Deletion](s, key)
		found = append(found, d)
		return len(found) < limit
	})
	return found, nil
}
