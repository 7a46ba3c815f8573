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

// Schedule specifies periodic snapshots of a volume and their retention. The leader finds due
// volumes with [State.Due] and proposes a [RunSchedule] for each. That command identifies the run
// by its due time, so it takes effect once even across a failover. One run replaces any number of
// missed runs.
//
// A run is due by the wall clock, at a per-volume offset that staggers volumes with the same
// interval. It is also due when it is overdue by the cluster clock, so a former leader whose wall
// clock was ahead cannot delay it for long.
//
// A run takes no snapshot if the volume has had no writer since the last one. Retention therefore
// covers the last hours, days and weeks in which the volume was in use.
type Schedule struct {
	Every uint64 // microseconds
	Keep  string // a retention.Policy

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

// SetSchedule sets or replaces the schedule of a volume. The first run is due immediately. Its
// value is the Volume.
type SetSchedule struct {
	User  string
	Time  uint64
	Path  string
	Every uint64 // microseconds
	Keep  string // a retention.Policy
	Clock uint64 // the leader's reading of the cluster clock
}

// RemoveSchedule removes the schedule of a volume. If Snapshots is set, it also deletes the
// scheduled snapshots that are not in use.
type RemoveSchedule struct {
	User      string
	Path      string
	Snapshots bool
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
	allUsers = "\x00" // the bySchedule group that lists every user's volumes

	dueByWall  = "w"
	dueByClock = "c"
	missed     = "m"
)

// Schedules returns one page of a user's volumes that have a schedule, sorted by path, and their
// total number. Root sees those of all users.
func (s *State) Schedules(user string, p Page) ([]Volume, int, error) {
	if err := checkUser(user); err != nil {
		return nil, 0, err
	}
	group := text(user)
	if user == Root {
		group = allUsers
	}
	volumes, total := page(s, bySchedule, group, p, func(id []byte) Volume { return s.volume(chunk.VolumeID(fromNumber(id))) }, nil)
	return volumes, total, nil
}

// Due returns the volumes whose schedules are due by the wall clock or the cluster clock. It reads
// only the index entries of those volumes.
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

// Late returns the volumes whose run is more than ten minutes overdue, or whose last run was
// missed.
func (s *State) Late(wall, clock uint64) []chunk.VolumeID {
	const grace = 10 * 60 * 1_000_000
	late := append(s.Due(wall-min(wall, grace), clock-min(clock, grace)), s.ids(byDue, missed)...)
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
		return nil, refuse(InvalidArgument, "retention policy %s keeps up to %d snapshots: the limit is %d", c.Keep, policy.Most(), maxKept)
	case c.Every < minEvery || c.Every > maxEvery:
		return nil, refuse(InvalidArgument, "interval of %v: must be %v to %v", duration(c.Every), duration(minEvery), duration(maxEvery))
	}
	v, err := s.liveVolume(c.User, c.Path)
	if err != nil {
		return nil, err
	}
	if had := v.Schedule; had != nil && had.Every == c.Every && had.Keep == c.Keep {
		return v, nil
	}
	if s.Format() >= 6 && v.quotaApplies(c.User) && (v.Schedule == nil || policy.Most() > v.Schedule.policy().Most()) {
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
			if s.unused(n) {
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
	if err := s.checkWriter(v, c.Writer); err != nil {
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
	n := s.freeze(v, Snapshot{UUID: c.UUID, Name: s.timestampName(v, c.Time), Time: c.Time, MadeBy: BySchedule})
	s.retain(v, next)
	return n, nil
}

// policy returns the parsed form of d.Keep, which SetSchedule has validated.
func (d Schedule) policy() retention.Policy {
	policy, err := retention.Parse(d.Keep)
	must(err)
	return policy
}

// after returns the schedule that follows a run. The next run is at the volume's own offset within
// the interval.
func (d Schedule) after(id chunk.VolumeID, wall, clock uint64) Schedule {
	const spread = 0x9e3779b97f4a7c15 // Fibonacci hashing, which spreads consecutive IDs evenly
	next := wall - wall%d.Every + uint64(id)*spread%d.Every
	if next <= wall {
		next += d.Every
	}
	// Late passes without a run only if the wall clock was set back.
	return Schedule{Every: d.Every, Keep: d.Keep, Next: next, Late: clock + d.Every + d.Every/8, Last: wall}
}

// retain deletes the unused scheduled snapshots that the retention policy does not keep.
func (s *State) retain(v Volume, d Schedule) {
	snapshots := s.madeBy(v, BySchedule)
	times := make([]time.Time, len(snapshots))
	for i, n := range snapshots {
		times[i] = time.UnixMicro(int64(n.Time))
	}
	for i, stays := range d.policy().Keep(times) {
		if !stays && s.unused(snapshots[i]) {
			s.deleteSnapshot(snapshots[i])
		}
	}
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

// timestampName returns an unused name for a system snapshot, based on its UTC creation time.
func (s *State) timestampName(v Volume, micros uint64) string {
	moment := time.UnixMicro(int64(micros)).UTC().Format("2006-01-02T15:04:05Z")
	name := moment
	for i := 2; s.find(bySnapshot, number(v.ID), name) != nil; i++ {
		name = fmt.Sprintf("%s-%d", moment, i)
	}
	return name
}

func duration(micros uint64) time.Duration { return time.Duration(micros) * time.Microsecond }
