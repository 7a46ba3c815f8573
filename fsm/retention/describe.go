package retention

import (
	"fmt"
	"strings"

	"github.com/dustin/go-humanize/english"
)

var periodNames = map[Period]string{Minute: "minute", Hour: "hour", Day: "day", Week: "week", Month: "month", Year: "year"}

// Describe returns what the policy retains, as in "the newest of each of the last 24 hours and 7
// days (UTC)".
func (p Policy) Describe() string {
	var parts, periods []string
	for _, rule := range p {
		switch {
		case rule.Period == 0:
			parts = append(parts, fmt.Sprint("the newest ", rule.Count))
		default:
			periods = append(periods, english.Plural(int(rule.Count), periodNames[rule.Period], ""))
		}
	}
	if len(periods) > 0 {
		parts = append(parts, "the newest of each of the last "+english.WordSeries(periods, "and")+" (UTC)")
	}
	return strings.Join(parts, " and ")
}
