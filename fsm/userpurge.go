package fsm

import (
	"math"
	"slices"
	"strings"

	"github.com/google/uuid"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/internal/phrase"
)

// The steps of the deletion of a user. userdeletion.go describes its stages.
//
// The purge passes over the user's files until none is left. It purges only a volume from which no clone reads, so
// it never destroys a clone as a side effect. The user's own clones therefore go in an earlier pass than their sources.
// It flattens the clones of other users, and waits for those that it cannot flatten.

const (
	// deletionRecords is the budget of one step. A step then takes about 10 ms of CPU time.
	deletionRecords = 20
	// attachmentsPerStep bounds the attachments that a step reads. Only those that it revokes count toward its budget.
	attachmentsPerStep = 500

	// The pause after a pass that has changed nothing doubles with each such pass, between these microseconds.
	minPassPause = 1_000_000
	maxPassPause = 60 * 1_000_000
)

// AdvanceUserDeletion takes the next step of the deletion of a user. It does nothing unless one is due.
type AdvanceUserDeletion struct {
	User  string
	Clock uint64 // the leader's reading of the cluster clock
	Time  uint64 // microseconds since the epoch
}

func (c AdvanceUserDeletion) apply(s *State) (any, error) {
	d, now := s.account(c.User).Deletion, max(s.Clock(), c.Clock)
	if d.Stage != 0 && d.StepAt <= now {
		s.advanceDeletion(c.User, now, c.Time)
	}
	return nil, nil
}

// A deletionStep is one command's work on a UserDeletion.
type deletionStep struct {
	*State
	UserDeletion
	user   string
	budget recordBudget
}

// advanceDeletion takes a step at now on the cluster clock, and at wall on the wall clock. If the step is refused, the
// deletion pauses, so that those of other users get their turns.
func (s *State) advanceDeletion(user string, now, wall uint64) {
	if s.tryStep("continue the deletion of user", user, func() { s.takeDeletionStep(user, now, wall) }) {
		return
	}

	a := s.account(user)
	a.Deletion.StepAt = now + maxPassPause
	s.putAccount(a)
}

func (s *State) takeDeletionStep(user string, now, wall uint64) {
	d := &deletionStep{State: s, UserDeletion: s.account(user).Deletion, user: user, budget: recordBudget{deletionRecords}}
	d.StepAt = now

	switch d.Stage {
	case StageFencing:
		if d.endReservations() && d.revokeAttachments() {
			d.Stage, d.StepAt, d.NextID = StageWaiting, d.PurgeAt, 0
		}
	case StageWaiting, StagePurging:
		d.Stage = StagePurging
		if d.purgeFiles() {
			d.endPass(now)
		}
	case StageForgetting:
		if d.removeTasks() && d.leaveShares() && d.leaveHeirs() && d.removeCredentials() && d.removeReceipts() {
			d.freeName(wall)
			return
		}
	}

	a := s.account(user) // the purge has changed its size
	a.Deletion = d.UserDeletion
	s.putAccount(a)
}

// within calls do for the items that the budget allows, and reports whether some budget remains.
func within[T any](budget *recordBudget, items []T, do func(T)) bool {
	for _, item := range items {
		if budget.exhausted() {
			break
		}
		budget.spend(1)
		do(item)
	}
	return !budget.exhausted()
}

// firstUUIDs returns enough values of an index group to exhaust the budget, or else all.
func (d *deletionStep) firstUUIDs(i index, group string) (ids []uuid.UUID) {
	d.scan(i, group, "", func(_, id []byte) bool {
		ids = append(ids, uuid.UUID(id))
		return len(ids) < d.budget.left
	})
	return ids
}

// Each of the following methods that returns a bool reports whether its work is complete.

func (d *deletionStep) endReservations() bool {
	return within(&d.budget, d.firstUUIDs(byReserved, text(d.user)), func(id uuid.UUID) {
		_, err := Unreserve{User: Root, UUID: id}.apply(d.State)
		must(err)
	})
}

// revokeAttachments ends the clients that have no reservation. No index has the attachments by owner, but there are
// fewer of them than volumes.
func (d *deletionStep) revokeAttachments() bool {
	var next []Attachment
	for a := range d.AttachmentsFrom(d.NextID) {
		next = append(next, a)
		if len(next) == attachmentsPerStep {
			break
		}
	}

	for _, a := range next {
		if d.budget.exhausted() {
			return false
		}

		d.NextID = a.ID + 1
		if a.Reservation != uuid.Nil {
			continue
		}
		if v := d.volume(a.Volume); v.User == d.user && !v.IsTarget() && !d.servesBackup(a.Snapshot) {
			d.budget.spend(1)
			a.Revoked = true
			put(d.State, a)
			d.endLines(&v) // so that the client cannot resume after an undo
			put(d.State, v)
		}
	}
	return len(next) < attachmentsPerStep
}

// servesBackup reports whether a backup may be reading a snapshot. It returns false for uuid.Nil.
func (s *State) servesBackup(snapshot uuid.UUID) bool {
	n, _ := load[Snapshot](s, snapshot[:])
	heldForBackup := slices.ContainsFunc(s.held(n), func(h Hold) bool { return !h.byUser() })
	return n.Hidden || n.MadeBy == ByBackup || heldForBackup
}

// checkOwnerRemains returns an error if r is a reservation of v, whose owner is being deleted. It exempts the brief one with
// which an administrator's backup checks its gateway, and the steps of a move.
func (s *State) checkOwnerRemains(v Volume, r Reservation) error {
	ofBackup := r.User == Root && r.Snapshot != uuid.Nil && strings.HasPrefix(r.Device, phrase.BackupDevice)
	if ofMove := r.Machine == ""; ofBackup || ofMove {
		return nil
	}
	return s.checkNotDeleted(v.User)
}

// purgeFiles continues the present pass over the user's files.
func (d *deletionStep) purgeFiles() bool {
	for !d.budget.exhausted() {
		var f File
		d.scan(byPossession, text(d.user), d.NextFile, func(key, ref []byte) bool {
			f, d.NextFile = d.file(ref), text(string(key))
			return false
		})

		switch {
		case f.Volume != nil:
			d.purgeVolume(*f.Volume)
		case f.Directory != nil:
			d.releaseDirectory(*f.Directory)
		default:
			return true
		}
	}
	return false
}

func (d *deletionStep) endPass(now uint64) {
	switch {
	case !d.ownsFile(d.user):
		d.Stage, d.DelayedBy = StageForgetting, 0
	case d.Progressed:
		d.Pause = 0
	default:
		d.Pause = min(max(2*d.Pause, minPassPause), maxPassPause)
		d.StepAt = now + d.Pause
	}
	d.NextFile, d.Progressed = "", false
}

// purgeVolume starts the purge of v, with all its snapshots and despite their holds. If it cannot yet, it begins to remove the obstacles.
func (d *deletionStep) purgeVolume(v Volume) {
	d.budget.spend(1 + d.snapshotRecords(v.ID))
	d.endShares(v)
	if d.checkMayEvict(v) != nil {
		d.DelayedBy = v.ID
		return
	}

	v = d.endMove(v)
	d.endClients(v)
	d.flattenForeignClones(v)
	if d.checkLeft(v) != nil {
		d.DelayedBy = v.ID
		return
	}
	if d.countDependents(v) > 0 { // the user's own
		return
	}

	d.changeMaker(v, ByUser, ByExpiry) // startPurge removes only system snapshots
	d.takeUnfinished(v)
	v.Deleting = false
	d.startPurge(v)
	d.Progressed = true

	// The drives may free the data only after the name is in use again. It must not count toward that user's quota.
	v = d.volume(v.ID)
	v.User = Root
	put(d.State, v)
}

// checkMayEvict returns the reason why the purge of v's owner must not touch v yet, or nil.
func (s *State) checkMayEvict(v Volume) error {
	if slices.ContainsFunc(s.AttachmentsOf(v.ID), func(a Attachment) bool { return s.servesBackup(a.Snapshot) }) {
		return refuse(Occupied, "a backup is reading %s", v.Path)
	}
	return v.checkUnprotected("deleted")
}

// checkLeft returns an error if v still has a client, a flatten, or a clone of another user.
func (s *State) checkLeft(v Volume) error {
	if len(s.AttachmentsOf(v.ID)) > 0 {
		return refuse(Occupied, "the clients of %s are being fenced", v.Path)
	}

	for _, group := range s.dependentGroups(v) {
		if s.count(byParent, group) > s.count(byOwnClone, group+text(v.User)) {
			return refuse(UnderSnapshot, "other users have clones of %s, which must first be flattened, or expire from the recycle bin: "+
				"an administrator can find them with localsnap clone list --user root", v.Path)
		}
	}
	return v.checkNotFlattening()
}

// flattenForeignClones starts the flattens of the first clones of v that belong to other users. Each clone ceases to be a
// dependent with its flatten or its purge, so later passes reach the others.
func (d *deletionStep) flattenForeignClones(v Volume) {
	var first []chunk.VolumeID
	for id := range d.dependents(v) {
		first = append(first, id)
		if len(first) == deletionRecords {
			break
		}
	}

	d.budget.spend(len(first))
	for _, id := range first {
		clone := d.volume(id)
		if clone.User == d.user || clone.Flattening || clone.Trash != nil {
			continue
		}

		// The leader would cancel the flatten of an unflattenable clone, and each pass would start it again.
		d.budget.spend(d.snapshotRecords(id))
		if len(d.unflattenable(clone)) == 0 {
			_, refusal := d.execute(Flatten{User: Root, Path: clone.Path})
			d.Progressed = d.Progressed || refusal == nil
		}
		if d.budget.left < -deletionRecords {
			return
		}
	}
}

// releaseDirectory removes dir once the user has nothing below it. If files of other users remain, it gives dir to another user.
// It continues with the user's directories above, so that the number of passes does not grow with their depth.
func (d *deletionStep) releaseDirectory(dir Directory) {
	var heir string // the next owner of dir, and of each directory above it that is not removed
	for d.budget.spend(1); dir.User == d.user && !d.ownsBelow(dir.Path); d.budget.spend(1) {
		if d.atomically(func() error { return dir.delete(d.State) }) != nil {
			if heir == "" {
				heir = d.heirOf(dir)
			}
			dir.User = heir
			put(d.State, dir)
		}
		d.Progressed = true

		var err error
		dir, err = d.parent(dir.Path)
		mustExist(err)
	}
}

// heirOf returns the next owner of a directory that must stay. From format 18 on, that is the owner of the nearest
// directory above that belongs to another user. A manager can thus use its tenant's path again.
func (d *deletionStep) heirOf(dir Directory) string {
	if d.Format() < 18 {
		return Root
	}

	for dir.User == d.user { // the top directory belongs to Root, which is never deleted
		var err error
		dir, err = d.parent(dir.Path)
		mustExist(err)
	}
	return dir.User
}

// ownsBelow reports whether the user has a file in a directory, or in one below it.
func (d *deletionStep) ownsBelow(dir string) (found bool) {
	for _, prefix := range []string{ownerGroup(d.user, dir), text(d.user) + dir + "/"} {
		d.scan(byPossession, prefix, "", func(_, _ []byte) bool {
			found = true
			return false
		})
	}
	return found
}

func (d *deletionStep) removeTasks() bool {
	return within(&d.budget, d.firstUUIDs(byUser, text(d.user)), func(id uuid.UUID) { remove(d.State, Task{UUID: id}) })
}

// leaveShares removes the user from the guests of other users' snapshots, and from those of the images that running jobs will save.
func (d *deletionStep) leaveShares() bool {
	for _, id := range d.uuids(byDraft, "") {
		r := d.reservation(id)
		guests := strings.Split(r.Draft.With, "\n")
		if slices.Contains(guests, d.user) {
			// Without any name, the image would inherit the guests of the previous one. The owner's name adds no guest.
			r.Draft.With = strings.Join(append(d.without(guests), r.Owner), "\n")
			put(d.State, r)
		}
	}

	return within(&d.budget, d.firstUUIDs(byShare, text(d.user)), d.leaveShare)
}

// leaveHeirs is leaveShares for the snapshots that are shared with all users. Those can name the user as an heir.
func (d *deletionStep) leaveHeirs() bool {
	for !d.budget.exhausted() {
		var volume chunk.VolumeID
		d.scan(byShare, sharedWithAll, number(d.NextID), func(key, _ []byte) bool {
			volume = chunk.VolumeID(fromNumber(key))
			return false
		})
		if volume == 0 {
			return true
		}

		for _, id := range d.uuids(byShare, sharedWithAll+number(volume)) {
			d.budget.spend(1)
			d.leaveShare(id)
		}
		d.NextID = uint64(volume) + 1
	}
	return false
}

func (d *deletionStep) leaveShare(id uuid.UUID) {
	n := d.snapshot(id)
	previous := n.Share
	previous.Exempt = d.without(previous.Exempt)
	n.Share = Share{All: previous.All, Users: d.without(previous.Users)}.continuing(previous, nil)
	if n.Heirs != nil {
		n.Heirs = &Share{Users: d.without(n.Heirs.Users)}
	}
	put(d.State, n)
}

// without returns the other users.
func (d *deletionStep) without(users []string) []string {
	return slices.DeleteFunc(slices.Clone(users), func(user string) bool { return user == d.user })
}

func (d *deletionStep) removeCredentials() bool {
	tokens := d.TokensOf(d.user)
	logins := slices.DeleteFunc(all[login](d.State), func(l login) bool { return l.User != d.user })
	return within(&d.budget, tokens, func(t Token) { remove(d.State, t) }) && within(&d.budget, logins, func(l login) { remove(d.State, l) })
}

// removeReceipts matters only in a cluster without authentication, where requests can use the name during the wait.
func (d *deletionStep) removeReceipts() bool {
	owner, _ := RequestKey{User: d.user}.hashes()
	for _, class := range receiptClasses {
		freed, _ := d.dropReceipts(class, owner, d.budget.left, receiptCutoff{clock: math.MaxUint64, number: math.MaxUint64})
		d.budget.spend(freed)
	}
	return !d.budget.exhausted()
}

// freeName ends the deletion at a time of the wall clock.
func (d *deletionStep) freeName(wall uint64) {
	remove(d.State, Account{User: d.user})
	d.setMeta(metaFreed(d.user), max(wall, d.meta(metaFreed(d.user))))
	d.recordEvents(userDeletionActor, Event{
		Key: userDeletionEventKey, Severity: Note, Time: wall, Topic: d.topic("purged", d.user),
		What: "user " + d.user + " was purged, and the name is free",
	})
}

// userDeletionActor is like expiryActor.
const userDeletionActor = "the deletion of users"
