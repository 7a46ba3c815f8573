package main

import (
	"fmt"
	"strings"
	"time"
)

// pointInTime is the value of --at. It takes the forms of TIME in VOLUME@TIME, and those that messages print.
type pointInTime struct{ time.Time }

func (p *pointInTime) UnmarshalText(text []byte) error {
	p.Time = parseTime(string(text), time.Now())
	if p.IsZero() {
		return fmt.Errorf("%.64q is not a time such as 2026-12-20T09:00:00Z, or '2026-12-20 10:00' in this machine's zone", text)
	}
	return nil
}

// String shows the time both in UTC and in this machine's zone, so that a user notices a wrong zone.
func (p pointInTime) String() string {
	return fmt.Sprintf("%s (%s on this machine)", p.UTC().Format(time.RFC3339Nano), p.Local().Format(time.DateTime+" -0700"))
}

// parseTime returns the zero time for an invalid text. A date alone means the end of that day in UTC. A time
// without a zone is in the zone of now if it contains a space, and otherwise in UTC. Names of zones other than
// UTC are invalid, because they are ambiguous.
func parseTime(text string, now time.Time) time.Time {
	if t, err := time.Parse(time.DateOnly, text); err == nil {
		return t.Add(day - time.Second)
	}

	zone := now.Location()
	text, inUTC := strings.CutSuffix(text, " UTC")
	if inUTC || !strings.Contains(text, " ") {
		zone = time.UTC
	}
	if t := parseWithDate(text, zone, "2006-01-02T", "2006-01-02 "); !t.IsZero() {
		return t
	}

	// Events omit the year. The margin of a day keeps a wrong zone from moving the time back by a year.
	latest := now.Add(day)
	for _, year := range []int{latest.Year(), latest.Year() - 1} {
		t := parseWithDate(fmt.Sprint(year, " ", text), zone, "2006 Jan 2 ")
		if !t.IsZero() && t.Before(latest) {
			return t
		}
	}
	return time.Time{}
}

// parseWithDate parses a date in one of the given layouts, followed by a time of day and an optional offset.
func parseWithDate(text string, zone *time.Location, dates ...string) time.Time {
	for _, date := range dates {
		for _, clock := range []string{"15:04:05", "15:04"} {
			for _, offset := range []string{"", "Z07:00", "Z0700", "Z07", " Z07:00", " Z0700", " Z07"} {
				if t, err := time.ParseInLocation(date+clock+offset, text, zone); err == nil {
					return t
				}
			}
		}
	}
	return time.Time{}
}
