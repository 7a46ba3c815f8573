package page

import (
	"fmt"
	"regexp"
	"strings"
	"time"
)

// A prosePart is a part of a message: a text, and the time that follows it, if any. The template "prose" renders phrases.
type prosePart struct {
	Text string
	Time uint64 // microseconds since the Unix epoch; 0 for none
}

// timeInMessage captures a time in a finding, an event or an error. The words around it distinguish a time from a
// name that looks like one, such as that of a scheduled snapshot.
var timeInMessage = regexp.MustCompile(`\b(?:about|at|before|from|of|on|shows|since|to) ` +
	`((?:\d{4}-\d\d-\d\d[ T]|[A-Z][a-z]{2} \d\d? )\d\d:\d\d(?::\d\d)?(?: UTC|Z)?)` +
	`[.,:;)]?(?: |$)`)

// prose is like proseAt for a message that describes the present.
func prose(message string) []prosePart { return proseAt(message, uint64(time.Now().UnixMicro())) }

// proseAt splits a message at its times, so that a page can show them like all other times. The message itself cannot
// change: every server must derive the same events from the log, and webhooks and the CLI need the times in UTC.
// The time at which the message was written, in microseconds, supplies missing years.
func proseAt(message string, written uint64) (phrases []prosePart) {
	done := 0
	for _, match := range timeInMessage.FindAllStringSubmatchIndex(message, -1) {
		start, end := match[2], match[3]
		if t := parseTime(message[start:end], time.UnixMicro(int64(written))); t.Unix() > 0 {
			phrases = append(phrases, prosePart{message[done:start], uint64(t.UnixMicro())})
			done = end
		}
	}
	return append(phrases, prosePart{Text: message[done:]})
}

// parseTime parses a time of a message, which is in UTC. It returns the zero time if text is invalid.
func parseTime(text string, written time.Time) time.Time {
	text = strings.TrimSuffix(text, " UTC")
	for _, layout := range []string{time.RFC3339, time.DateTime, "2006-01-02 15:04"} {
		if t, err := time.Parse(layout, text); err == nil {
			return t
		}
	}
	// A time without a year precedes its message. The extra day allows for clocks that differ.
	latest := written.UTC().AddDate(0, 0, 1)
	for _, year := range []int{latest.Year(), latest.Year() - 1} {
		for _, layout := range []string{"2006 Jan 2 15:04:05", "2006 Jan 2 15:04"} {
			if t, err := time.Parse(layout, fmt.Sprint(year, " ", text)); err == nil && t.Before(latest) {
				return t
			}
		}
	}
	return time.Time{}
}
