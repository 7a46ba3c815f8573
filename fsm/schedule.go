package fsm

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/google/uuid"
	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/cluster/retention"
)

// Schedule has the leader take snapshots of a volume, and says which of them stay. The leader
// finds what is due ([State.Due]) and carries out a [RunSchedule] for each. That names the run by
// the time at which it was to be, so it takes effect once, whoever leads. Runs that were missed
// are made up by one.
//
// A volume is due by the clock of the wall, at times of its own: volumes with the same schedule
// take turns. It is also due by the state's clock when that says that a run is overdue. So a
// leader whose clock was ahead holds up nothing for long.
//
// A volume that nobody could write to since its last run gets no other snapshot, as it would have
// the same content. So what stays are the last hours, days and weeks in which it was in use.
type Schedule struct {
	Every uint64 // microseconds
	Keep  string // a retention.Policy

	Next uint64 // run, microseconds since the epoch
	Late uint64 // when that is overdue, on the state's clock
	Last uint64 // run, likewise; 0 for none

	// Missed is why the last run could take no snapshot, 0 if it could or had no need.
	Missed Kind `json:",omitempty"`
}

const (
	// minEvery and maxEvery bound the time between two runs, in microseconds.
	minEvery = 60 * 1_000_000
	maxEvery = 366 * 24 * 3600 * 1_000_000
	// maxKept bounds how many snapshots a schedule keeps.
	maxKept = 1024
)

// SetSchedule gives a volume a schedule in place of the one that it has. The first run is due at
// once. The value of the command is the Volume.
type SetSchedule struct {
	User  string
	Time  uint64
	Path  string
	Every uint64 // microseconds
	Keep  string // a retention.Policy
	Clock uint64 // the leader's reading
}

// RemoveSchedule ends a schedule. Its snapshots stay, unless they are to go, too: then all go that
// nobody needs.
type RemoveSchedule struct {
	User      string
	Path      string
	Snapshots bool
}

// RunSchedule takes the snapshot that is due. Writer is as in CreateSnapshot. The value of the
// command is the Snapshot, or nil if none was taken: the run has been, or nothing has changed, or
// there can't be one, which the volume's Schedule tells then.
type RunSchedule struct {
	Volume chunk.VolumeID
	Next   uint64 // of the schedule: which run this is
	Time   uint64
	Clock  uint64 // the leader's reading
	UUID   uuid.UUID
	Writer chunk.Token
}

// scheduleEntries are the index entries of a volume for the sake of its schedule.
func (v Volume) scheduleEntries() []indexEntry {
	if v.Schedule == nil || v.Purging || v.Trash != nil {
		return nil
	}
	id := number(v.ID)
	entries := []indexEntry{
		{bySchedule, everybody, v.Path, id},
		{bySchedule, text(v.User), v.Path, id},
		{byDue, dueByWall, number(v.Schedule.Next) + id, ""},
		{byDue, dueByClock, number(v.Schedule.Late) + id, ""},
	}
	if v.Schedule.Missed != 0 {
		entries = append(entries, indexEntry{byDue, missed, id, ""})
	}
	return entries
}

const (
	everybody = "\x00" // a group beside those of users

	dueByWall  = "w"
	dueByClock = "c"
	missed     = "m"
)

// Schedules returns the volumes of a user that have a schedule, by path, and their number. Root
// gets those of all.
func (s *State) Schedules(user string, p Page) ([]Volume, int, error) {
	if err := checkUser(user); err != nil {
		return nil, 0, err
	}
	group := text(user)
	if user == Root {
		group = everybody
	}
	volumes, total := page(s, bySchedule, group, p, func(id []byte) Volume { return s.volume(chunk.VolumeID(fromNumber(id))) }, nil)
	return volumes, total, nil
}

// Due lists the volumes whose schedules are to run, by the time of the wall or that of the state's
// clock. It looks at these alone.
func (s *State) Due(wall, clock uint64) []chunk.VolumeID {
	var due []chunk.VolumeID
	for group, now := range map[string]uint64{dueByWall: wall, dueByClock: clock} {
		s.scan(byDue, group, "", func(key, _ []byte) bool {
			if fromNumber(key) > now {
				return false
			}
			due = append(due, chunk.VolumeID(fromNumber(key[8:])))
			return true
		})
	}
	slices.Sort(due)
	return slices.Compact(due)
}

// Late lists the volumes that lack a scheduled snapshot: one was due for some minutes, or could not
// be taken.
func (s *State) Late(wall, clock uint64) []chunk.VolumeID {
	const patience = 10 * 60 * 1_000_000
	late := append(s.Due(wall-min(wall, patience), clock-min(clock, patience)), s.ids(byDue, missed)...)
	slices.Sort(late)
	return slices.Compact(late)
}

func (c SetSchedule) apply(s *State) (any, error) {
	policy, err := retention.Parse(c.Keep)
	switch {
	case err != nil:
		return nil, refuse(InvalidArgument, "%v", err)
	case s.Format() < 6 && (strings.Contains(c.Keep, "min") || strings.Contains(c.Keep, "mo")): // older servers cannot parse these
		return nil, refuse(InvalidArgument, "retention policy %s: the units min and mo require an upgrade of all metadata servers", c.Keep)
	case policy.Most() > maxKept:
		return nil, refuse(InvalidArgument, "%s is up to %d snapshots: at most %d can be kept", c.Keep, policy.Most(), maxKept)
	case c.Every < minEvery || c.Every > maxEvery:
		return nil, refuse(InvalidArgument, "a snapshot every %v: must be %v to %v", duration(c.Every), duration(minEvery), duration(maxEvery))
	}
	v, err := s.liveVolume(c.User, c.Path)
	if err != nil {
		return nil, err
	}
	if had := v.Schedule; had != nil && had.Every == c.Every && had.Keep == c.Keep {
		return v, nil
	}
	if s.Format() >= 6 && (v.Schedule == nil || policy.Most() > v.Schedule.policy().Most()) {
		if err := s.checkQuota(v.User, 0); err != nil {
			return nil, err
		}
	}
	next := Schedule{Every: c.Every, Keep: c.Keep, Next: c.Time, Late: max(s.Clock(), c.Clock)}
	if v.Schedule != nil {
		next.Last = v.Schedule.Last
	}
	v.Schedule = &next
	put(s, v)
	return v, nil
}

func (c RemoveSchedule) apply(s *State) (any, error) {
	v, err := s.liveVolume(c.User, c.Path)
	if err != nil {
		return nil, err
	}
	v.Schedule = nil
	put(s, v)
	if c.Snapshots {
		for _, n := range s.madeBy(v, BySchedule) {
			if s.spare(n) {
				s.deleteSnapshot(n)
			}
		}
	}
	return nil, nil
}

func (c RunSchedule) apply(s *State) (any, error) {
	if err := checkUUID(c.UUID); err != nil {
		return nil, err
	}
	v, ok := load[Volume](s, Volume{ID: c.Volume}.key())
	if !ok || v.Purging || v.Trash != nil || v.Schedule == nil || v.Schedule.Next != c.Next {
		return nil, nil
	}
	if err := s.goneOn(v, c.Writer); err != nil {
		return nil, err
	}
	next := v.Schedule.after(v.ID, c.Time, max(s.Clock(), c.Clock))
	if saved, ok := load[Snapshot](s, v.Saved[:]); ok && saved.MadeBy == BySchedule && saved.Status == SnapshotDone {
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
	n := s.freeze(v, Snapshot{UUID: c.UUID, Name: s.momentName(v, c.Time), Time: c.Time, MadeBy: BySchedule})
	s.retain(v, next)
	return n, nil
}

// policy returns the parsed form of d.Keep, which SetSchedule has validated.
func (d Schedule) policy() retention.Policy {
	policy, err := retention.Parse(d.Keep)
	must(err)
	return policy
}

// after is a schedule that has run. The next run is at the volume's own time within the period.
func (d Schedule) after(id chunk.VolumeID, wall, clock uint64) Schedule {
	const spread = 0x9e3779b97f4a7c15 // times small numbers: spread evenly
	next := wall - wall%d.Every + uint64(id)*spread%d.Every
	if next <= wall {
		next += d.Every
	}
	// By then it has run, unless the wall's clock has been set back.
	return Schedule{Every: d.Every, Keep: d.Keep, Next: next, Late: clock + d.Every + d.Every/8, Last: wall}
}

// retain deletes the snapshots that a schedule is not to keep, after it has made one.
func (s *State) retain(v Volume, d Schedule) {
	snapshots := s.madeBy(v, BySchedule)
	times := make([]time.Time, len(snapshots))
	for i, n := range snapshots {
		times[i] = time.UnixMicro(int64(n.Time))
	}
	for i, stays := range d.policy().Keep(times) {
		if !stays && s.spare(snapshots[i]) {
			s.deleteSnapshot(snapshots[i])
		}
	}
}

// madeBy returns the snapshots of a volume that the system made for one reason, the newest first.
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

// momentName is a free name for a snapshot that the system makes: when that is.
func (s *State) momentName(v Volume, micros uint64) string {
	moment := time.UnixMicro(int64(micros)).UTC().Format("2006-01-02T15:04:05Z")
	name := moment
	for i := 2; s.find(bySnapshot, number(v.ID), name) != nil; i++ {
		name = fmt.Sprintf("%s-%d", moment, i)
	}
	return name
}

func duration(micros uint64) time.Duration { return time.Duration(micros) * time.Microsecond }
