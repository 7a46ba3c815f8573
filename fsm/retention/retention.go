// Package retention implements retention policies for snapshots and backups.
//
// The policy "24h,7d,4w" keeps the newest item of each of the last 24 hours, 7 days and 4 weeks.
// Only periods that contain an item count, regardless of age, so a month of downtime or a clock
// that is a year ahead causes no extra deletions.
package retention

import (
	"errors"
	"fmt"
	"strconv"
	"strings"
	"time"
)

// Policy keeps every item that any of its rules keeps.
type Policy []Rule

// Rule keeps the newest item of each of the last Count periods, or the newest Count items if Period
// is 0.
type Rule struct {
	Count  int
	Period Period
}

// Period is a calendar unit in UTC.
type Period byte

// The periods of a rule. Weeks begin on Monday.
const (
	Minute Period = 'i' // written "min"
	Hour   Period = 'h'
	Day    Period = 'd'
	Week   Period = 'w'
	Month  Period = 'm' // written "m" or "mo"
	Year   Period = 'y'
)

// units maps the suffix of a rule to its period. The metadata state machine parses policies, so
// a new unit requires a new metadata format.
var units = map[string]Period{"": 0, "min": Minute, "h": Hour, "d": Day, "w": Week, "m": Month, "mo": Month, "y": Year}

// maxCount is the largest count of a rule.
const maxCount = 10_000

// Parse parses a policy such as "30min,24h,7d,4w,12mo,5y". The unit "m" means months. A number
// without a unit, such as "10", retains that many of the newest items.
func Parse(text string) (Policy, error) {
	var p Policy
	for word := range strings.SplitSeq(text, ",") {
		word = strings.TrimSpace(word)
		unit := strings.TrimLeft(word, "0123456789")
		period, ok := units[unit]
		n, err := strconv.Atoi(strings.TrimSuffix(word, unit))
		if !ok || err != nil || n < 1 || n > maxCount {
			return nil, fmt.Errorf("invalid retention policy %.64q: use counts from 1 to %d with the units min, h, d, w, mo or y, as in 24h,7d,4w,12mo", text, maxCount)
		}
		p = append(p, Rule{Count: n, Period: period})
	}
	return p, nil
}

// String is the inverse of Parse. It writes months as "mo", which no reader takes for minutes.
func (p Policy) String() string {
	words := make([]string, len(p))
	for i, rule := range p {
		words[i] = strconv.Itoa(rule.Count)
		switch rule.Period {
		case 0:
		case Minute:
			words[i] += "min"
		case Month:
			words[i] += "mo"
		default:
			words[i] += string(rule.Period)
		}
	}
	return strings.Join(words, ",")
}

// UnmarshalText implements encoding.TextUnmarshaler with Parse.
func (p *Policy) UnmarshalText(text []byte) (err error) {
	*p, err = Parse(string(text))
	return err
}

// MarshalText implements encoding.TextMarshaler with String. It rejects an empty policy.
func (p Policy) MarshalText() ([]byte, error) {
	if len(p) == 0 {
		return nil, errors.New("empty retention policy")
	}
	return []byte(p.String()), nil
}

// Most returns the maximum number of items that the policy keeps.
func (p Policy) Most() (n int) {
	for _, rule := range p {
		n += rule.Count
	}
	return max(n, 1)
}

// Keep reports which items to keep, given their creation times. The items must be in creation
// order, newest first, even if their times are not. The newest is always kept.
func (p Policy) Keep(made []time.Time) []bool {
	keep := make([]bool, len(made))
	if len(made) > 0 {
		keep[0] = true
	}
	for _, rule := range p {
		had := make(map[int64]bool, min(rule.Count, len(made))) // periods already covered
		for i, at := range made {
			period := rule.Period.of(at)
			if rule.Period == 0 {
				period = int64(i)
			}
			if had[period] {
				continue
			}
			if len(had) == rule.Count {
				break
			}
			had[period], keep[i] = true, true
		}
	}
	return keep
}

// of returns the number of the period that contains at.
func (p Period) of(at time.Time) int64 {
	at = at.UTC()
	const day = 24 * 3600
	switch p {
	case Minute:
		return at.Unix() / 60
	case Hour:
		return at.Unix() / 3600
	case Day:
		return at.Unix() / day
	case Week:
		return (at.Unix()/day + 3) / 7 // the Unix epoch was a Thursday
	case Month:
		return int64(at.Year())*12 + int64(at.Month())
	}
	return int64(at.Year())
}
