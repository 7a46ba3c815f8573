package fsm

import (
	"cmp"
	"math"
	"slices"

	"github.com/dustin/go-humanize/english"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/internal/phrase"
)

// A clone can expire. The first Tick after its time moves it to /RecycleBin. No user confirms that deletion, so it
// is more careful than Delete (see checkExpiry). While an obstacle remains, later Ticks try again.

// reconnectTime is how long an expiry or a reset waits for a client that has lost its attachment, in microseconds.
const reconnectTime = 90 * 1_000_000

// Expiry says when a clone is deleted. For a volume that does not expire, only Lost can be set.
type Expiry struct {
	At      uint64 // on the cluster clock
	Refused uint64 `json:",omitempty"` // when its deletion was last refused

	// From format 12 on.
	Lost       uint64 `json:",omitempty"` // when a client last lost its attachment
	Disposable bool   `json:",omitempty"` // see disposable.go
	Fencing    bool   `json:",omitempty"` // its clients were evicted, and it accepts no new ones

	Private bool `json:",omitempty"` // see disposable.go; from format 13 on

	// From format 14 on. See localwrites.go.
	LocalWrites bool `json:",omitempty"` // the private copy lacks its job's writes
	Taken       bool `json:",omitempty"` // that job has reserved the copy, so no other disk can
}

// postponed reports whether an obstacle has prevented the deletion at the last attempt.
func (e Expiry) postponed() bool { return e.Refused != 0 && !e.Fencing }

// reconnectTimeLeft returns the microseconds for which a lost client may still reconnect, at a reading of the cluster clock.
func (e Expiry) reconnectTimeLeft(clock uint64) uint64 {
	if e.Lost == 0 {
		return 0
	}
	end := e.Lost + reconnectTime
	return end - min(end, clock)
}

// noExpiry returns the Expiry with which v does not expire. It keeps the time of a lost client, for which a reset still waits.
func (s *State) noExpiry(v Volume) Expiry {
	if s.Format() < resetFormat {
		return Expiry{}
	}
	return Expiry{Lost: v.Expiry.Lost}
}

// delay moves the time of an expiry, if there is one, by some microseconds.
func (e *Expiry) delay(by uint64) {
	if e.At != 0 {
		e.At += by
		e.Refused = 0
	}
}

// SetExpiry sets, renews or removes the expiry of a clone, which may have been flattened since.
type SetExpiry struct {
	User      string
	Path      string
	ExpiresIn uint64 // microseconds from now; 0 removes the expiry
	Clock     uint64 // the leader's reading of the cluster clock
}

// expiryEntries sorts a clone whose deletion was refused behind those that have not been tried yet.
func (v Volume) expiryEntries() []indexEntry {
	if v.Expiry.At == 0 || v.Trash != nil || v.Purging {
		return nil
	}

	group := untried
	if v.Expiry.Refused != 0 {
		group = postponed
	}
	return []indexEntry{
		{byExpiry, "", number(max(v.Expiry.At, v.Expiry.Refused)) + number(v.ID), ""},
		{byPostponed, group, number(v.Expiry.At) + number(v.ID), ""},
	}
}

// The groups of the index byPostponed.
const (
	untried   = "u"
	postponed = "p"
)

// expiryTime returns the Expiry.At after a duration, or 0 if the duration is 0. clock is the leader's reading.
func (s *State) expiryTime(clock, duration uint64) uint64 {
	if duration == 0 {
		return 0
	}
	return max(s.Clock(), clock) + duration
}

// WallTime converts a time on the cluster's clock to microseconds since the epoch. now is the wall clock.
func (s *State) WallTime(clock, now uint64) uint64 {
	lastTick := cmp.Or(s.meta(metaTicked), now) // the wall clock at s.Clock
	return lastTick + clock - s.Clock()
}

// ExpiryOf returns when a volume expires, in microseconds since the epoch, or 0 if it does not. If that
// time has passed, obstacle says why the volume still exists. now is the wall clock.
func (s *State) ExpiryOf(v Volume, now uint64) (at uint64, obstacle string) {
	if v.Expiry.At == 0 || v.Trash != nil {
		return 0, ""
	}

	at = s.WallTime(v.Expiry.At, now)
	if expired := at <= now || v.Expiry.At <= s.Clock(); !expired {
		return at, ""
	}

	if err := cmp.Or(s.checkExpiry(v), v.checkNotFencing()); err != nil {
		obstacle = err.Error()
	}
	return at, obstacle
}

func (c SetExpiry) apply(s *State) (any, error) {
	v, err := s.liveVolume(c.User, c.Path)
	switch {
	case err != nil:
		return nil, err
	case c.ExpiresIn == 0 && v.Expiry.LocalWrites:
		return nil, v.checkNotLocal("lose its expiry")
	case c.ExpiresIn == 0:
		value := s.removeExpiry(&v)
		put(s, v)
		return value, nil
	case v.protected():
		return nil, v.checkUnprotected("given an expiry")
	case v.Image.On:
		return nil, v.checkOrdinary("expire")
	case v.Origin == nil:
		return nil, refuse(Unsupported, "%s was not created as a clone, and only clones can expire", v.Path)
	case v.Restored.State == Standby:
		return nil, refuse(Unsupported, "%s is a standby volume, which cannot expire", v.Path)
	}

	v.Expiry.At = s.expiryTime(c.Clock, c.ExpiresIn)
	v.Expiry.Refused, v.Expiry.Fencing = 0, false
	put(s, v)
	return nil, nil
}

// checkExpiry returns the reason why a clone must stay although its time has passed, or nil.
func (s *State) checkExpiry(v Volume) error {
	switch {
	case s.Format() < 12:
		return s.checkDiscard(v)
	case v.Expiry.LocalWrites:
		return nil
	case s.Disabled(v.User):
		return refuse(BadStatus, "the owner of %s is disabled", v.Path)
	case v.Expiry.Disposable:
		return s.checkDisposal(v)
	case v.Schedule != nil:
		return refuse(BadStatus, "%s has a schedule", v.Path)
	case v.Restored.State == Standby: // before format 12, BeginUpdate kept the expiry
		return refuse(BadStatus, "%s is a standby volume", v.Path)
	}

	if err := s.checkDiscard(v); err != nil {
		return err
	}
	if v.Expiry.reconnectTimeLeft(s.Clock()) > 0 {
		return refuse(Occupied, "a client of %s has lost its connection, and may reconnect", v.Path)
	}
	return cmp.Or(s.checkNoClones(v), s.checkNoUserHolds(v))
}

// checkNoClones returns an error if a clone reads from v. A clone in /RecycleBin counts, because the purge of v
// would purge it.
func (s *State) checkNoClones(v Volume) error {
	var err error
	for _, id := range append(s.uuids(bySeq, visible(v.ID)), s.unlisted(v)...) {
		if s.count(byParent, children(id, true)) > 0 {
			return refuse(UnderSnapshot, "%s%s", v.Path, phrase.HasClones)
		}
		if s.count(byParent, children(id, false)) > 0 {
			err = refuse(UnderSnapshot, "%s has clones in %s", v.Path, RecycleBin)
		}
	}
	return err
}

// checkNoUserHolds returns an error if a user holds a snapshot of v. A backup's hold does not count, because it
// only keeps the base for the next backup.
func (s *State) checkNoUserHolds(v Volume) error {
	for _, n := range s.snapshotsOf(v) {
		for _, h := range s.held(n) {
			if h.byUser() {
				return refuse(SnapshotInUse, "snapshot %s of %s is held for %s", n.Name, v.Path, h.Owner)
			}
		}
	}
	return nil
}

// awaitReconnect postpones the expiry and the reset of a clone whose client has lost its attachment.
func (s *State) awaitReconnect(id chunk.VolumeID, clock uint64) {
	v := s.volume(id)
	mayExpire := v.Expiry.At != 0 && s.Format() >= 12
	mayBeReset := v.Origin != nil && s.Format() >= resetFormat
	if mayExpire || mayBeReset {
		v.Expiry.Lost = max(s.Clock(), clock)
		put(s, v)
	}
}

// clonesToTry returns the clones that a Tick examines. From format 16 on, no number of postponed ones can keep it from
// the untried ones, because the leader repeats the Tick at once while any is left.
func (s *State) clonesToTry() []chunk.VolumeID {
	first := s.dueBy(byPostponed, untried, s.Clock(), maxExpired)
	taken := make(map[chunk.VolumeID]bool, len(first))
	for _, id := range first {
		taken[id] = true
	}

	others := slices.DeleteFunc(s.dueBy(byExpiry, "", s.Clock(), maxExpired), func(id chunk.VolumeID) bool { return taken[id] })
	return append(first, others...)
}

// HasUntriedClones reports whether the last Tick has left a due clone that it has not examined.
func (s *State) HasUntriedClones() bool {
	return len(s.dueBy(byPostponed, untried, s.Clock(), 1)) > 0 && !s.Unaccepted()
}

// OverdueClones returns one page of the clones whose expiry is postponed, longest overdue first, and their total number.
func (s *State) OverdueClones(p Page) (overdue []Volume, total int) {
	if !s.hasIndex(byPostponed) {
		return s.overdueClonesWithoutIndex(p)
	}

	total = s.count(byPostponed, postponed)
	if p.Limit == 0 || p.Offset >= total {
		return nil, total
	}
	s.scan(byPostponed, postponed, s.seek(byPostponed, postponed, p.Offset), func(key, _ []byte) bool {
		overdue = append(overdue, indexed[Volume](s, key[8:]))
		return len(overdue) < p.Limit
	})
	return overdue, total
}

// overdueClonesWithoutIndex is OverdueClones until the upgrade to format 16.
func (s *State) overdueClonesWithoutIndex(p Page) (overdue []Volume, total int) {
	for _, id := range s.dueBy(byExpiry, "", s.Clock(), math.MaxInt) {
		if v := s.volume(id); v.Expiry.Refused != 0 {
			overdue = append(overdue, v)
		}
	}
	slices.SortFunc(overdue, func(a, b Volume) int { return cmp.Or(cmp.Compare(a.Expiry.At, b.Expiry.At), cmp.Compare(a.ID, b.ID)) })
	return PageOf(overdue, p), len(overdue)
}

// expireClones tries to delete some clones whose time has passed. now is the wall clock.
// Postponed clones have a budget of their own, so that they cannot use up that of the others.
func (s *State) expireClones(now uint64) {
	var evicted, deleted []string
	firstTries, retries := s.newBudget(), s.newBudget()
	for _, id := range s.clonesToTry() {
		v := s.volume(id)

		// A clone that is skipped keeps its place in the index, ahead of those that this Tick postpones.
		budget := firstTries
		if v.Expiry.postponed() {
			budget = retries
		}
		if budget.exhausted() {
			continue
		}
		budget.spend(1 + s.snapshotRecords(id))

		if s.checkExpiry(v) != nil {
			v.Expiry.Fencing = false
			s.postponeExpiry(v)
			continue
		}

		var outcome cloneExpiry
		if !s.tryStep("expire clone", v.Path, func() { outcome = s.expireClone(v) }) {
			v.Expiry.Fencing = false
			s.postponeExpiry(v)
			continue
		}

		if v.Expiry.Private { // each job ends this way, so it leaves no note
			continue
		}
		if outcome.evicted {
			evicted = append(evicted, v.Path)
		}
		if outcome.deleted {
			deleted = append(deleted, v.Path)
		}
	}

	const why = "When a disposable clone expires, its clients are fenced and its reservations end."
	s.noteExpiry(Event{Severity: Note, Time: now, Why: why}, evicted, clonesEvicted)
	s.noteExpiry(Event{Severity: Note, Time: now}, deleted, clonesExpired)
}

// A cloneExpiry is what one Tick has done to a clone.
type cloneExpiry struct{ evicted, deleted bool }

// expireClone deletes a clone that has no obstacle. A disposable one first loses its clients, which may take several Ticks.
func (s *State) expireClone(v Volume) (outcome cloneExpiry) {
	if v.Expiry.Disposable {
		outcome.evicted = !v.Expiry.Fencing && s.evictClients(&v)
		if len(s.AttachmentsOf(v.ID)) > 0 {
			s.postponeExpiry(v)
			return outcome
		}
		put(s, v)
		s.changeMaker(v, ByUser, ByExpiry)
	}

	must(s.discard(v, s.Clock()))
	if v.Expiry.Private {
		s.purgeDiscarded(v.ID)
	}
	outcome.deleted = true
	return outcome
}

// postponeExpiry stores v, and leaves its expiry to a later Tick.
func (s *State) postponeExpiry(v Volume) {
	v.Expiry.Refused = s.Clock()
	put(s, v)
}

// expiryActor makes the events about expiry count as activity, so that they displace no failure.
// It is a key of an index, and therefore part of the format.
const expiryActor = "the expiry of clones"

const expiryEventKey = "expiry"

// NotesExpiry reports whether e is a note about the expiry of some clones.
func (e Event) NotesExpiry() bool { return e.Key == expiryEventKey && e.Actor == expiryActor }

// An expiryOutcome is what has happened to the clones of an event.
type expiryOutcome struct {
	topic     string // part of the format
	predicate string // completes "2 clones"
}

var (
	clonesEvicted = expiryOutcome{"evicted", "lost all clients"}
	clonesExpired = expiryOutcome{"expired", "expired"}
	clonesKept    = expiryOutcome{"kept", "will no longer expire"}
)

// noteExpiry records one event about some clones, if there are any.
func (s *State) noteExpiry(e Event, paths []string, outcome expiryOutcome) {
	if len(paths) == 0 {
		return
	}
	e.Key, e.What = expiryEventKey, english.Plural(len(paths), "clone", "")+" "+outcome.predicate+": "+abridge(paths)
	e.Topic = s.topic(outcome.topic, paths...)
	s.recordEvents(expiryActor, e)
}

// keepRestored removes the expiry of a volume that a user has restored, because the next Tick would delete it
// again. It gives the user the snapshots back that went to /RecycleBin with v. It stores v, and returns the value of RestoreFile.
func (s *State) keepRestored(v Volume, now uint64) any {
	if v.Expiry.At != 0 {
		s.noteExpiry(Event{Severity: Note, Time: now, Why: "It was restored after its deletion."}, []string{v.Path}, clonesKept)
	}
	mayHaveImages := v.Image.On && s.Format() >= 14
	if v.Expiry.At != 0 || mayHaveImages {
		s.changeMaker(v, ByExpiry, ByUser)
	}

	adoption := s.removeExpiry(&v)
	put(s, v)
	if adoption != nil {
		return adoption
	}
	return v
}

// dropExpiries removes the expiries from revived metadata, because the lost history may have renewed or
// removed them. A local copy keeps its expiry, because no history can have made it a lasting volume.
func (s *State) dropExpiries(now uint64) {
	var kept []Volume
	s.scan(byExpiry, "", "", func(key, _ []byte) bool {
		if v := s.volume(chunk.VolumeID(fromNumber(key[8:]))); !v.Expiry.LocalWrites {
			kept = append(kept, v)
		}
		return true
	})

	var paths []string
	for _, v := range kept {
		v.Expiry = s.noExpiry(v)
		put(s, v)
		paths = append(paths, v.Path)
	}
	s.noteExpiry(Event{
		Severity: Warning, Time: now,
		Why: "The metadata was restored, and may lack later renewals.",
		Do:  "delete the clones that you no longer need, or set their time again with localsnap clone expire",
	}, paths, clonesKept)
}
