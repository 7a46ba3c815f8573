package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"github.com/dustin/go-humanize/english"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/fsm/retention"
)

type scheduleCmd struct {
	access `embed:""`

	Set    scheduleSet    `cmd:"" help:"Set or change the snapshot schedule of a volume and its group."`
	List   scheduleList   `cmd:"" help:"List the schedules of your volumes."`
	Remove scheduleRemove `cmd:"" help:"Remove the schedule of a volume and its group."`
}

type scheduleSet struct {
	Volume string   `arg:"" help:"Volume path."`
	Every  interval `placeholder:"DURATION" help:"Interval between snapshots, such as 15min, 1h30m or 7d. Default: the current one, or else 1h, or 1d with --at."`
	At     string   `placeholder:"HH:MM" help:"Time of day in UTC, which the snapshots follow within ten minutes. The interval must then divide a day, or be whole days. none removes the time. Default: the current one, or none."`
	Keep   keepFlag `placeholder:"PERIODS" help:"Retention policy: keep the newest snapshot of each of the last N minutes (min), hours (h), days (d), weeks (w), months (mo) or years (y), in UTC. A plain N keeps the newest N. Default: the current one, or 24h,7d,4w."`
}

func (*scheduleSet) Help() string {
	return `The first snapshot is taken immediately. Later runs are skipped unless the volume has been open for writing, and only periods that have a snapshot count.
The schedule deletes only its own snapshots, and none that is cloned, open or held. An existing schedule retains the settings that you omit. For example:

  localsnap schedule set /db --every 1h --keep 24h,7d,4w
  localsnap schedule set /archive --every 1d --at 02:00 --keep 7d
  localsnap snapshot list /db`
}

// noTimeOfDay is the value of --at that removes a schedule's time.
const noTimeOfDay = "none"

// settings returns the schedule that the flags make of the former one, which may be nil.
func (c *scheduleSet) settings(former *client.SnapshotSchedule) client.SnapshotSchedule {
	s := client.SnapshotSchedule{Keep: "24h,7d,4w"}
	if former != nil {
		s = *former
	}

	s.At, s.Keep = cmp.Or(c.At, s.At), cmp.Or(c.Keep.String(), retention.Display(s.Keep))
	if s.At == noTimeOfDay {
		s.At = ""
	}

	usual := time.Hour
	if s.At != "" {
		usual = day
	}
	s.Every = cmp.Or(uint64(c.Every), s.Every, uint64(usual.Seconds()))
	return s
}

func (c *scheduleSet) Run(ctx context.Context, a *access) error {
	f, err := a.volume(ctx, c.Volume)
	if err != nil {
		return err
	}
	next := c.settings(f.Schedule)
	effect, err := retentionEffect(ctx, a, f, next.Keep)
	if err != nil {
		return advise(err, c.Volume)
	}

	err = tell(ctx, a, a.api.SetSchedule, client.SetScheduleRequest{User: a.User, File: c.Volume, Every: next.Every, Keep: next.Keep, At: next.At})
	if err != nil {
		return advise(err, c.Volume)
	}
	if effect != "" {
		fmt.Fprintln(a.err, "note:", effect)
	}
	return a.sayVolume(ctx, c.Volume, "%s%s: %s", c.Volume, a.groupNote(ctx, c.Volume, " and its group "), scheduleWords(&next))
}

// retentionEffect says how many snapshots of a volume a new policy will delete. It returns "" if there are
// none, or if the policy is not new.
func retentionEffect(ctx context.Context, a *access, f client.FileInfo, keep string) (string, error) {
	if f.Schedule != nil && retention.Same(f.Schedule.Keep, keep) {
		return "", nil
	}
	policy, err := retention.Parse(keep)
	if err != nil {
		return "", err
	}
	snapshots, err := collect(window{}, func(p client.Page) ([]client.Snapshot, error) {
		reply, err := get(ctx, a, a.api.GetFileSnapshotInfo, client.SnapshotInfoRequest{User: a.User, File: f.File, Made: true, Page: p})
		return reply.Snapshots, err
	})
	surplus := countSurplus(snapshots, policy, time.Now())
	if err != nil || surplus == 0 {
		return "", err
	}

	what := english.Plural(surplus, "snapshot", "") + " of " + plain(f.File)
	if f.Group != "" {
		what += ", and the matching ones of its group,"
	}
	return "this policy will delete " + what + " when it takes the next one; snapshots that are in use stay", nil
}

// countSurplus returns how many of a volume's snapshots, oldest first, a policy drops at a snapshot that is taken now.
func countSurplus(snapshots []client.Snapshot, policy retention.Policy, now time.Time) (surplus int) {
	times := []time.Time{now}
	for _, s := range slices.Backward(snapshots) {
		if s.MadeBy == client.BySchedule && s.Status == client.SnapshotDone {
			times = append(times, time.UnixMicro(int64(s.Time)))
		}
	}

	for _, kept := range policy.Keep(times) {
		if !kept {
			surplus++
		}
	}
	return surplus
}

// keepFlag is the value of a --keep flag.
type keepFlag struct{ retention.Policy }

func (k *keepFlag) UnmarshalText(text []byte) (err error) {
	k.Policy, err = retention.ParseTyped(string(text))
	return err
}

type scheduleList struct {
	Late bool `help:"List only schedules that are overdue or missed a snapshot."`
	window
}

func (*scheduleList) Help() string { return "For example:\n\n  localsnap schedule list" }

func (c *scheduleList) Run(ctx context.Context, a *access) error {
	list, err := collect(c.window, func(p client.Page) ([]client.Schedule, error) {
		reply, err := get(ctx, a, a.api.GetSchedules, client.SchedulesRequest{User: a.User, Late: c.Late, Page: p})
		return reply.Schedules, err
	})
	if err != nil {
		return err
	}
	return a.show(list, func(w io.Writer) error {
		return table(w, "VOLUME\tEVERY\tKEEP\tLAST RUN\tNEXT RUN\tSTATE", len(list), func(i int) row {
			s := list[i]
			last, state := "-", "on time"
			if s.Last > 0 {
				last = timeText(s.Last)
			}
			if s.Late {
				state = "late"
			}
			if s.Trouble != "" {
				state += ": " + s.Trouble
			}
			return row{s.File, interval(s.Every).String() + atSuffix(s.At), retention.Display(s.Keep), last, timeText(s.Next), state}
		})
	})
}

type scheduleRemove struct {
	Volume    string `arg:"" help:"Volume path."`
	Snapshots bool   `help:"Also delete the schedule's snapshots, except those in use."`
}

func (*scheduleRemove) Help() string {
	return "Its snapshots are kept unless you pass --snapshots. For example:\n\n  localsnap schedule remove /db"
}

func (c *scheduleRemove) Run(ctx context.Context, a *access) error {
	err := tell(ctx, a, a.api.RemoveSchedule, client.RemoveScheduleRequest{User: a.User, File: c.Volume, Snapshots: c.Snapshots})
	if err != nil {
		return advise(err, c.Volume)
	}
	return a.sayVolume(ctx, c.Volume, "%s has no schedule%s", c.Volume, a.groupNote(ctx, c.Volume, ", nor has its group "))
}

// scheduleText formats a schedule for a table cell, as in "1h:24h,7d" or "1d:7d@02:00".
func scheduleText(s *client.SnapshotSchedule) string {
	if s == nil {
		return "-"
	}
	return fmt.Sprintf("%v:%s%s", interval(s.Every), retention.Display(s.Keep), atSuffix(s.At))
}

// atSuffix formats a time of day, which may be empty, for the end of a table cell. It adds no column.
func atSuffix(at string) string {
	if at == "" {
		return ""
	}
	return "@" + at
}

// scheduleWords describes a schedule in a sentence.
func scheduleWords(s *client.SnapshotSchedule) string {
	if s == nil {
		return "none"
	}
	keep := s.Keep
	if policy, err := retention.Parse(s.Keep); err == nil {
		keep = policy.Describe()
	}
	when := interval(s.Every).words()
	if s.At != "" {
		when += " at " + s.At + " UTC"
	}
	return fmt.Sprintf("a snapshot every %s, keeping %s", when, keep)
}

// interval is the time between two runs of a schedule, in seconds.
type interval uint64

var intervalUnits = []struct {
	suffix, name string
	seconds      uint64
}{{"w", "week", 7 * 24 * 3600}, {"d", "day", 24 * 3600}, {"h", "hour", 3600}, {"m", "minute", 60}}

func (t *interval) UnmarshalText(text []byte) error {
	n, err := parseCount(text, time.Second, "seconds")
	if err == nil && n == 0 {
		err = errors.New("the interval must not be 0")
	}
	*t = interval(n)
	return err
}

func (t interval) String() string {
	for _, unit := range intervalUnits {
		if uint64(t)%unit.seconds == 0 {
			return fmt.Sprint(uint64(t)/unit.seconds, unit.suffix)
		}
	}
	return fmt.Sprintf("%ds", uint64(t))
}

// words spells the interval out, as in "15 minutes".
func (t interval) words() string {
	for _, unit := range intervalUnits {
		if uint64(t)%unit.seconds == 0 {
			return strings.TrimPrefix(english.Plural(int(uint64(t)/unit.seconds), unit.name, ""), "1 ")
		}
	}
	return english.Plural(int(t), "second", "")
}
