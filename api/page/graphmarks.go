package page

import (
	"cmp"
	"math"
	"slices"

	"github.com/localsnap/localsnap/api/client"
)

// maxMarks limits the marks of a period.
const maxMarks = 200

// isFault reports whether a mark has the severity of a problem or a warning.
func isFault(m client.HistoryMark) bool { return m.Severity == "problem" || m.Severity == "warning" }

// limitMarks returns up to maxMarks marks in their order, and the number of the others. It prefers outages, then other
// faults, then marks that have a duration, and then the newest.
func limitMarks(marks []client.HistoryMark) (shown []client.HistoryMark, more int) {
	if len(marks) <= maxMarks {
		return marks, 0
	}
	importance := func(m client.HistoryMark) int {
		switch {
		case m.Outage:
			return 3
		case isFault(m):
			return 2
		case m.End != 0:
			return 1
		}
		return 0
	}
	slices.SortStableFunc(marks, func(a, b client.HistoryMark) int { return cmp.Compare(importance(a), importance(b)) })
	more = len(marks) - maxMarks
	shown = marks[more:]
	slices.SortStableFunc(shown, func(a, b client.HistoryMark) int { return cmp.Compare(a.Time, b.Time) })
	return shown, more
}

// An axisMark is the symbol of one or more marks on the time axis. Its position is in percent of that axis.
type axisMark struct {
	X, Width float64 // Width is 0 for an event
	Fault    bool
}

// placeMarks returns the symbols for the marks of h. Marks that would cover each other share one.
func placeMarks(h client.HistoryReply) (placed []axisMark) {
	percent := func(time uint64) float64 { return math.Round(1000*xOf(h, time)) / 10 }
	for _, m := range h.Marks {
		symbol := axisMark{X: percent(m.Time), Fault: isFault(m)}
		if m.End != 0 {
			symbol.Width = math.Round(10*(percent(m.End)-symbol.X)) / 10
		}
		if !slices.Contains(placed, symbol) {
			placed = append(placed, symbol)
		}
	}
	return placed
}

// A band shades the time of one or more outages. Its position is in the x of a graph.
type band struct{ X, Width int }

// minBand is the width of a short outage, which would be invisible in a long period.
const minBand = 5

// placeOutages returns the bands for the outages of h. Outages that would touch each other share one.
func placeOutages(h client.HistoryReply) (bands []band) {
	for _, m := range h.Marks {
		if !m.Outage {
			continue
		}
		left := min(int(graphWidth*xOf(h, m.Time)), graphWidth-minBand)
		right := max(int(math.Ceil(graphWidth*xOf(h, m.End))), left+minBand)

		if last := len(bands) - 1; last >= 0 && left <= bands[last].X+bands[last].Width {
			bands[last].Width = max(bands[last].Width, right-bands[last].X)
		} else {
			bands = append(bands, band{left, right - left})
		}
	}
	return bands
}
