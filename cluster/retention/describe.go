package retention

import (
	"fmt"
	"strings"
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
		case rule.Count == 1:
			periods = append(periods, "1 "+periodNames[rule.Period])
		default:
			periods = append(periods, fmt.Sprint(rule.Count, " ", periodNames[rule.Period], "s"))
		}
	}
	if last := len(periods) - 1; last > 0 {
		periods = []string{strings.Join(periods[:last], ", "), periods[last]}
	}
	if len(periods) > 0 {
		parts = append(parts, "the newest of each of the last "+strings.Join(periods, " and ")+" (UTC)")
	}
	return strings.Join(parts, " and ")
}
