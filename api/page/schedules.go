package page

import (
	"context"
	"fmt"
	"net/http"
	"net/url"
	"slices"
	"strconv"
	"strings"

	"github.com/dustin/go-humanize/english"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/fsm/retention"
)

var scheduleColumns = columns[client.Schedule]{
	text: func(s client.Schedule) []string { return []string{s.File, s.User} },
	orders: map[string]func(a, b client.Schedule) int{
		"":      byName(func(s client.Schedule) string { return first(s.Late) + s.File }),
		"name":  byName(func(s client.Schedule) string { return s.File }),
		"every": by(func(s client.Schedule) uint64 { return s.Every }),
		"last":  by(func(s client.Schedule) uint64 { return s.Last }),
		"next":  by(func(s client.Schedule) uint64 { return s.Next }),
	},
}

// first returns a prefix of a sort key that puts the rows with a property before the others.
func first(property bool) string {
	if property {
		return "a"
	}
	return "b"
}

// schedules lists the snapshot schedules, the late ones first.
func (p *page) schedules(w http.ResponseWriter, r *http.Request, v *visitor) {
	l := newListing(r)
	rows, err := scheduleColumns.arrange(l, client.All(func(page client.Page) ([]client.Schedule, error) {
		reply, err := v.api.GetSchedules(r.Context(), client.SchedulesRequest{User: v.user(), Page: page})
		return reply.Schedules, err
	}))
	p.showList(w, r, v, "Schedules", l, rows, err)
}

var scheduleAction = action{
	Title: "Set the schedule", done: "Schedule set.",
	Says: "The first snapshot is taken immediately. Later runs are skipped unless the volume has been open for writing. The schedule deletes only its own snapshots.",
	Fields: []field{
		{Name: "Every", Label: "Take a snapshot every", Value: "3600"},
		{Name: "At", Label: "At (UTC)", Optional: true, Hint: "A time of day, such as 02:00. The snapshots follow it within ten minutes. Without it, the cluster selects the time."},
		{Name: "Keep", Label: "Keep", Value: "24h,7d,4w", Hint: "24h,7d,4w keeps the newest snapshot of each of the last 24 hours, 7 days and 4 weeks. " +
			"The units are min, h, d, w, mo and y. A plain 10 keeps the newest 10."},
	},
	prepare: func(ctx context.Context, v *visitor, form *actionView) error {
		info, err := v.volume(ctx, form.File)
		every := uint64(hour)
		if s := info.Schedule; s != nil {
			every = s.Every
			form.field("At").Value = s.At
			form.field("Keep").Value = retention.Display(s.Keep)
		}
		form.field("Every").offerPeriods(every, 5*minute, 15*minute, 30*minute, hour, 4*hour, 12*hour, day, week)
		return err
	},
	do: func(ctx context.Context, v *visitor, form url.Values) (string, error) {
		every, _ := strconv.ParseUint(form.Get("Every"), 10, 64) // the API rejects 0
		keep, err := retention.ParseTyped(form.Get("Keep"))
		if err != nil {
			return "", err
		}
		file := form.Get("File")
		request := client.SetScheduleRequest{User: v.user(), File: file, Every: every, Keep: keep.String(), At: strings.TrimSpace(form.Get("At"))}
		return volumePage(file), v.api.SetSchedule(ctx, request)
	},
}

var removeScheduleAction = action{
	Title: "Remove the schedule", Says: "No more snapshots are taken or deleted automatically.", Danger: true, done: "Schedule removed.",
	Fields: []field{{Name: "Snapshots", Label: "Also delete the schedule's snapshots, except those in use", Check: true}},
	do: func(ctx context.Context, v *visitor, form url.Values) (string, error) {
		file := form.Get("File")
		return volumePage(file), v.api.RemoveSchedule(ctx, client.RemoveScheduleRequest{User: v.user(), File: file, Snapshots: form.Get("Snapshots") != ""})
	},
}

// keeps describes a retention policy.
func keeps(policy string) string {
	parsed, err := retention.Parse(policy)
	if err != nil {
		return policy
	}
	return parsed.Describe()
}

// Periods in seconds.
const (
	minute = 60
	hour   = 60 * minute
	day    = 24 * hour
	week   = 7 * day
)

// period spells out a number of seconds in the largest unit that divides it.
func period(seconds uint64) string {
	for _, u := range []struct {
		seconds uint64
		name    string
	}{{week, "week"}, {day, "day"}, {hour, "hour"}, {minute, "minute"}} {
		if seconds%u.seconds == 0 {
			return english.Plural(int(seconds/u.seconds), u.name, "")
		}
	}
	return english.Plural(int(seconds), "second", "")
}

// offerPeriods makes f a choice among periods and the current value, which it selects.
func (f *field) offerPeriods(current uint64, periods ...uint64) {
	for _, seconds := range slices.Compact(slices.Sorted(slices.Values(append([]uint64{current}, periods...)))) {
		label := "never"
		if seconds > 0 {
			label = period(seconds)
		}
		f.Options = append(f.Options, option{strconv.FormatUint(seconds, 10), label})
	}
	f.Value = strconv.FormatUint(current, 10)
}

// chosenPeriod returns the seconds in a field that offerPeriods has filled.
func chosenPeriod(form url.Values, name string) (uint64, error) {
	seconds, err := strconv.ParseUint(form.Get(name), 10, 64)
	if err != nil {
		return 0, fmt.Errorf("invalid period %.64q: choose one from the list", form.Get(name))
	}
	return seconds, nil
}
