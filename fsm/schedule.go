package fsm

import (
	"cmp"
	"fmt"
	"math"
	"slices"
	"strings"
	"time"

	"github.com/google/uuid"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/fsm/retention"
)

// Schedule specifies periodic snapshots of a volume and their retention. The leader finds due
// volumes with [State.Due] and proposes a [RunSchedule] for each. That command identifies the run
// by its due time, so it takes effect once even across a failover. One run replaces any number of
// missed runs.
//
// A run is due by the wall clock, at a per-volume offset that staggers volumes with the same
// interval (scheduletime.go). It is also due when it is overdue by the cluster clock, so a former leader whose wall
// clock was ahead cannot delay it for long.
//
// A run takes no snapshot if the volume has had no writer since the last one. Retention therefore
// covers the last hours, days and weeks in which the volume was in use. From format 17 on, a run
// also takes none while the volume's deletion is deferred. The schedule stays, because a restore can cancel that deletion.
//
// The members of a group have equal schedules, and one [RunGroupSchedule] runs them all.
type Schedule struct {
	Every uint64 // microseconds
	Keep  string // a retention.Policy

	// At is the time of day, as HH:MM in UTC, that the runs follow within ten minutes. If it is empty, the volume's ID
	// selects any time.
	At string `json:",omitempty"`

	Next uint64 // time of the next run in microseconds since the epoch
	Late uint64 // cluster clock time at which the next run is overdue
	Last uint64 // time of the last run in microseconds since the epoch; 0 for none

	// Missed is the reason why the last run failed to take a snapshot, or 0.
	Missed Kind `json:",omitempty"`
}

const (
	// minEvery and maxEvery bound the time between two runs, in microseconds.
	minEvery = 60 * 1_000_000
	maxEvery = 366 * 24 * 3600 * 1_000_000
	// maxKept is the maximum number of snapshots that a policy may retain.
	maxKept = 1024
)

// SetSchedule sets or replaces the schedule of a volume and its group. The first run is due
// immediately. Its value is the Volume, or an Adoption.
type SetSchedule struct {
	User  string
	Time  uint64
	Path  string
	Every uint64 // microseconds
	Keep  string // a retention.Policy
	Clock uint64 // the leader's reading of the cluster clock

	At string `json:",omitempty" since:"16,refuse"` // see Schedule.At

	ByAdmin bool `json:",omitempty" since:"12,drop"` // see [ByAdmin]
}

// RemoveSchedule removes the schedule of a volume and its group. If Snapshots is set, it also deletes
// the scheduled snapshots that are not in use. For a large group, later commands do that (prune.go).
type RemoveSchedule struct {
	User      string
	Path      string
	Snapshots bool

	ByAdmin bool `json:",omitempty" since:"12,drop"` // see [ByAdmin]
}

// RunSchedule executes a due run. Writer is as in CreateSnapshot. The command's value is the
// Snapshot, or nil if the run has already happened, the content is unchanged, or a snapshot is not
// possible. Schedule.Missed records the last case.
type RunSchedule struct {
	Volume chunk.VolumeID
	Next   uint64 // Schedule.Next, which identifies the run
	Time   uint64
	Clock  uint64 // the leader's reading of the cluster clock
	UUID   uuid.UUID
	Writer chunk.Token
}

// RunGroupSchedule is RunSchedule for a member of a group. It takes a set of the group, or no snapshot
// at all. Its value is the []Snapshot, or nil as for RunSchedule. If the group has changed since
// [State.GroupRun], the run stays due.
type RunGroupSchedule struct {
	Volume chunk.VolumeID
	Next   uint64
	Clock  uint64
	Set    CreateSnapshots
}

// scheduleEntries returns the index entries for a volume's schedule.
func (v Volume) scheduleEntries() []indexEntry {
	if v.Schedule == nil || v.Purging || v.Trash != nil {
		return nil
	}
	id := number(v.ID)
	entries := []indexEntry{
		{bySchedule, allUsers, v.Path, id},
		{bySchedule, text(v.User), v.Path, id},
	}
	if v.Restored.State == Standby {
		return entries // never due
	}
	entries = append(entries,
		indexEntry{byDue, dueByWall, number(v.Schedule.Next) + id, ""},
		indexEntry{byDue, dueByClock, number(v.Schedule.Late) + id, ""})
	if v.Schedule.Missed != 0 {
		entries = append(entries, indexEntry{byDue, missed, id, ""})
	}
	return entries
}

const (
	allUsers = "\x00" // the index group that lists every user's volumes

	dueByWall  = "w"
	dueByClock = "c"
	missed     = "m"
)

// Schedules returns one page of a user's volumes that have a schedule, sorted by path, and their
// total number. Root sees those of all users.
func (s *State) Schedules(user string, p Page) ([]Volume, int, error) {
	return s.pageByUser(bySchedule, user, p)
}

// pageByUser returns one page of an index of volumes whose groups are the users and allUsers.
func (s *State) pageByUser(i index, user string, p Page) ([]Volume, int, error) {
	if err := checkUser(user); err != nil {
		return nil, 0, err
	}
	group := text(user)
	if user == Root {
		group = allUsers
	}
	volumes, total := page(s, i, group, p, func(id []byte) Volume { return s.volume(chunk.VolumeID(fromNumber(id))) }, nil)
	return volumes, total, nil
}

// Due returns the volumes whose schedules are due by the wall clock or the cluster clock. It reads
// only the index entries of those volumes.
func (s *State) Due(wall, clock uint64) []chunk.VolumeID {
	due := s.dueBy(byDue, dueByWall, wall, math.MaxInt)
	if len(due) < s.count(byDue, dueByWall) { // after an outage, or in a full state, all are due by both clocks
		due = append(due, s.dueBy(byDue, dueByClock, clock, math.MaxInt)...)
	}
	slices.Sort(due)
	return slices.Compact(due)
}

// IsDue reports whether [State.Due] would return a volume.
func (s *State) IsDue(id chunk.VolumeID, wall, clock uint64) bool {
	v, _ := load[Volume](s, Volume{ID: id}.key())
	indexed := slices.ContainsFunc(v.scheduleEntries(), func(e indexEntry) bool { return e.index == byDue })
	return indexed && (v.Schedule.Next <= wall || v.Schedule.Late <= clock)
}

// lateAfter is how long a run must be overdue to count as late, in microseconds.
const lateAfter = 10 * 60 * 1_000_000

// IsLate reports whether [State.Late] would return v.
func (v Volume) IsLate(wall, clock uint64) bool {
	if v.Schedule == nil || v.Restored.State == Standby {
		return false
	}
	overdue := v.Schedule.Next <= wall-min(wall, lateAfter) || v.Schedule.Late <= clock-min(clock, lateAfter)
	return overdue || v.Schedule.Missed != 0
}

// Late returns the volumes whose run is more than ten minutes overdue, or whose last run was
// missed. It decodes no record.
func (s *State) Late(wall, clock uint64) []chunk.VolumeID {
	late := s.Due(wall-min(wall, lateAfter), clock-min(clock, lateAfter))
	if len(late) == s.count(byDue, dueByWall) {
		return late
	}

	late = append(late, s.ids(byDue, missed)...)
	slices.Sort(late)
	return slices.Compact(late)
}

// LateSchedules returns one page of a user's late volumes, and their total number. Root sees those of all users.
func (s *State) LateSchedules(user string, wall, clock uint64, p Page) (volumes []Volume, total int) {
	late := s.Late(wall, clock)
	if user != Root {
		own := make(map[chunk.VolumeID]bool)
		s.scan(bySchedule, text(user), "", func(_, id []byte) bool {
			own[chunk.VolumeID(fromNumber(id))] = true
			return true
		})
		late = slices.DeleteFunc(late, func(id chunk.VolumeID) bool { return !own[id] })
	}

	for _, id := range PageOf(late, p) {
		volumes = append(volumes, s.volume(id))
	}
	return volumes, len(late)
}

// newSchedule validates the settings of a schedule. The caller sets its first run.
func (s *State) newSchedule(every uint64, keep, at string) (Schedule, error) {
	policy, err := retention.Parse(keep)
	switch {
	case err != nil:
		return Schedule{}, refuse(InvalidArgument, "%v", err)
	case s.Format() < 6 && (strings.Contains(keep, "min") || strings.Contains(keep, "mo")): // older servers cannot parse these
		return Schedule{}, refuse(InvalidArgument, "retention policy %s: the units min and mo require an upgrade of all metadata servers", keep)
	case policy.Most() > maxKept:
		return Schedule{}, refuse(InvalidArgument, "retention policy %s keeps up to %d snapshots: the limit is %d", keep, policy.Most(), maxKept)
	case every < minEvery || every > maxEvery:
		return Schedule{}, refuse(InvalidArgument, "interval of %v: must be %v to %v", duration(every), duration(minEvery), duration(maxEvery))
	}

	at, err = normalTimeOfDay(at, every)
	if err != nil {
		return Schedule{}, err
	}
	return Schedule{Every: every, Keep: keep, At: at}, nil
}

func (c SetSchedule) apply(s *State) (any, error) {
	settings, err := s.newSchedule(c.Every, c.Keep, c.At)
	if err != nil {
		return nil, err
	}

	v, err := s.liveVolume(c.User, c.Path)
	if err != nil {
		return nil, err
	}
	if v.Schedule != nil && s.sameSchedule(settings, *v.Schedule) {
		return v, nil
	}
	if err := cmp.Or(v.checkOrdinary("have a schedule"), s.checkMayChangeGroup(v, c.ByAdmin, "change its schedule")); err != nil {
		return nil, err
	}
	if s.Format() >= 6 && v.quotaApplies(c.User) && (v.Schedule == nil || settings.policy().Most() > v.Schedule.policy().Most()) {
		if err := s.checkQuota(v.User, 0); err != nil {
			return nil, err
		}
	}
	next := settings.dueAt(c.Time, max(s.Clock(), c.Clock))
	if v.Schedule != nil {
		next.Last = v.Schedule.Last
	}
	s.shareSchedule(v, next)

	v = s.volume(v.ID)
	value := v.adopt(v)
	put(s, v)
	return value, nil
}

// shareSchedule gives a schedule to v and the other members of its group.
func (s *State) shareSchedule(v Volume, d Schedule) {
	for _, m := range s.Members(v) {
		m.Schedule = &d
		put(s, m)
	}
}

// sameSchedule reports whether two schedules have the same settings. From format 18 on, the two spellings of months
// are equal, because clients now send "mo" for a policy that they once stored with "m".
func (s *State) sameSchedule(a, b Schedule) bool {
	samePolicy := a.Keep == b.Keep || s.Format() >= 18 && retention.Same(a.Keep, b.Keep)
	return a.Every == b.Every && a.At == b.At && samePolicy
}

// dueAt returns the schedule with another next run, given by the wall clock and the cluster clock. No run is missed.
func (d Schedule) dueAt(wall, clock uint64) Schedule {
	d.Next, d.Late, d.Missed = wall, clock, 0
	return d
}

func (c RemoveSchedule) apply(s *State) (any, error) {
	v, err := s.liveVolume(c.User, c.Path)
	if err != nil {
		return nil, err
	}
	if err := s.checkMayChangeGroup(v, c.ByAdmin, "change its schedule"); err != nil {
		return nil, err
	}

	members := s.Members(v)
	deferred := c.Snapshots && s.needsPrune(members)
	for _, m := range members {
		m.Schedule = nil
		if deferred {
			m.Unscheduled = Unscheduled{At: s.index, Before: m.Seq}
		}
		put(s, m)
	}
	if c.Snapshots && !deferred {
		s.retain(members, keepNone)
	}
	return nil, nil
}

func (c RunSchedule) apply(s *State) (any, error) {
	if err := checkUUID(c.UUID); err != nil {
		return nil, err
	}
	v, ok := s.pendingRun(c.Volume, c.Next)
	if !ok || v.grouped() {
		return nil, nil
	}
	if err := cmp.Or(v.checkVerified(), s.checkWriter(v, c.Writer)); err != nil {
		return nil, err
	}
	next := v.Schedule.after(v.FirstID(), c.Time, max(s.Clock(), c.Clock))
	saved, ok := load[Snapshot](s, v.Saved[:])
	unchanged := ok && saved.MadeBy == BySchedule && saved.Status == SnapshotDone
	if deleted := v.Deleting && s.Format() >= 17; unchanged || deleted {
		v.Schedule = &next
		put(s, v)
		return nil, nil
	}
	if err := cmp.Or(s.canFreeze(v, c.UUID, BySchedule), s.checkSystemQuota(v, BySchedule)); err != nil {
		next.Missed = err.(*Error).Kind
		v.Schedule = &next
		put(s, v)
		return nil, nil
	}
	v.Schedule = &next
	n := s.freeze(v, Snapshot{UUID: c.UUID, Name: s.timestampName(c.Time, v), Time: c.Time, MadeBy: BySchedule})
	s.retain([]Volume{v}, next.policy().Keep)
	return n, nil
}

// pendingRun returns a volume, and whether next identifies the next run of its schedule.
func (s *State) pendingRun(id chunk.VolumeID, next uint64) (Volume, bool) {
	v, ok := load[Volume](s, Volume{ID: id}.key())
	return v, ok && !v.Purging && v.Trash == nil && v.Schedule != nil && v.Schedule.Next == next
}

// GroupRun returns the next run of v's schedule, or false if v is not a member of a group. The UUIDs
// are derived from id.
func (s *State) GroupRun(v Volume, time, clock uint64, id uuid.UUID) (RunGroupSchedule, bool) {
	if !v.grouped() || v.Schedule == nil {
		return RunGroupSchedule{}, false
	}
	members := s.Members(v)
	set := newSet(Root, members, s.timestampName(time, members...), time, id)
	set.MadeBy = BySchedule
	return RunGroupSchedule{Volume: v.ID, Next: v.Schedule.Next, Clock: clock, Set: set}, true
}

func (c RunGroupSchedule) apply(s *State) (any, error) {
	if err := checkUUID(c.Set.Group); err != nil {
		return nil, err
	}
	v, ok := s.pendingRun(c.Volume, c.Next)
	if !ok {
		return nil, nil
	}
	current, ok := s.GroupRun(v, c.Set.Time, c.Clock, c.Set.Group)
	sameMember := func(a, b Member) bool { return a.Path == b.Path && a.Name == b.Name && a.UUID == b.UUID }
	if !ok || c.Set.MadeBy != BySchedule || !slices.EqualFunc(current.Set.Members, c.Set.Members, sameMember) {
		return nil, nil
	}
	volumes, _, refusal := s.members(c.Set)
	if e, refused := refusal.(*Error); refused && e.Kind == Unverified { // the run stays due
		return nil, refusal
	}
	if err := s.checkWriters(c.Set, volumes); err != nil {
		return nil, err
	}
	next := v.Schedule.after(s.offsetSource(v), c.Set.Time, max(s.Clock(), c.Clock))
	var taken any
	if refusal != nil {
		next.Missed = refusal.(*Error).Kind
	} else if !s.savedBySchedule(volumes) {
		taken = s.freezeAll(c.Set, volumes)
		if members := s.Members(v); !s.needsPrune(members) {
			s.retain(members, next.policy().Keep)
		}
	}
	for _, m := range s.Members(v) {
		m.Schedule = new(next)
		if m.Mark != "" {
			m.Schedule.Missed = BadStatus
		}
		put(s, m)
	}
	return taken, nil
}

// savedBySchedule reports whether one scheduled set has the current content of all the volumes.
func (s *State) savedBySchedule(volumes []Volume) bool {
	first, _ := load[Snapshot](s, volumes[0].Saved[:])
	return first.Group != uuid.Nil && !slices.ContainsFunc(volumes, func(v Volume) bool {
		n, _ := load[Snapshot](s, v.Saved[:])
		return n.Group != first.Group || n.MadeBy != BySchedule || n.Status != SnapshotDone
	})
}

// policy returns the parsed form of d.Keep, which newSchedule has validated.
func (d Schedule) policy() retention.Policy {
	policy, err := retention.Parse(d.Keep)
	must(err)
	return policy
}

// after returns the schedule that follows a run. The next run is at the volume's own offset within
// the interval.
func (d Schedule) after(id chunk.VolumeID, wall, clock uint64) Schedule {
	next := wall - wall%d.Every + d.offset(id)
	if next <= wall {
		next += d.Every
	}

	d.Last = wall
	return d.dueAt(next, clock+d.Every+d.Every/8) // Late passes without a run only if the wall clock was set back
}

// madeBy returns a volume's system snapshots of one kind that are not being deleted, newest first.
func (s *State) madeBy(v Volume, by Maker) []Snapshot {
	var snapshots []Snapshot
	for _, id := range s.uuids(bySeq, made(v.ID)) {
		if n := s.snapshot(id); n.MadeBy == by && n.Status == SnapshotDone {
			snapshots = append(snapshots, n)
		}
	}
	slices.Reverse(snapshots)
	return snapshots
}

// timestampName returns a name for a system snapshot that none of the volumes uses, based on its UTC
// creation time.
func (s *State) timestampName(micros uint64, volumes ...Volume) string {
	moment := time.UnixMicro(int64(micros)).UTC().Format("2006-01-02T15:04:05Z")
	name := moment
	uses := func(v Volume) bool { return s.find(bySnapshot, number(v.ID), name) != nil }
	for i := 2; slices.ContainsFunc(volumes, uses); i++ {
		name = fmt.Sprintf("%s-%d", moment, i)
	}
	return name
}

func duration(micros uint64) time.Duration { return time.Duration(micros) * time.Microsecond }
