package page

import (
	"fmt"
	"math"
	"regexp"

	"github.com/localsnap/localsnap/chunkserver/latency"
	"github.com/localsnap/localsnap/internal/bytesize"
)

// A unit defines the y axis of a graph.
type unit struct {
	scale  func(least, peak float64) scale // least is infinite if there are no values
	format func(float64) string
}

var (
	latencyUnit = unit{logarithmicScale, func(n float64) string { return latency.Text(uint64(n)) }}
	countUnit   = unit{decimalScale, count}
	percentUnit = unit{decimalScale, func(n float64) string { return fmt.Sprintf("%.0f%%", n) }}
	byteUnit    = unit{binaryScale, func(n float64) string { return bytesize.About(uint64(n)) }}
	speedUnit   = unit{binaryScale, speed}
)

func speed(n float64) string { return bytesize.About(uint64(n)) + "/s" }

// count formats a rate, so that a small one does not read as 0.
func count(n float64) string {
	if n > 0 && n < 10 {
		return fmt.Sprintf("%.1f", max(n, 0.1))
	}
	return fmt.Sprintf("%.0f", n)
}

var trailingZeros = regexp.MustCompile(`\.0+\b|(\.\d*[1-9])0+\b`)

// label formats a tick, which is a round number.
func (u unit) label(tick float64) string { return trailingZeros.ReplaceAllString(u.format(tick), "$1") }

// A scale maps values to heights.
type scale struct {
	ticks       []float64 // ascending, and evenly spaced on the axis
	logarithmic bool
}

// y returns the coordinate of a value in a graph.
func (s scale) y(value float64) float64 {
	bottom, top := s.ticks[0], s.ticks[len(s.ticks)-1]
	if s.logarithmic {
		return 100 * math.Log(top/value) / math.Log(top/bottom)
	}
	return 100 * (top - value) / top
}

// linearScale returns the scale from 0 to the first multiple of step that is at least peak.
func linearScale(step, peak float64) scale {
	s := scale{ticks: []float64{0, step}}
	for top := step; top < peak; top += step {
		s.ticks = append(s.ticks, top+step)
	}
	return s
}

// maxIntervals limits the intervals between the ticks of a linear scale.
const maxIntervals = 4

func decimalScale(_, peak float64) scale {
	peak = max(peak, maxIntervals)
	for power := 1.0; ; power *= 10 {
		for _, step := range []float64{power, 2 * power, 5 * power} {
			if maxIntervals*step >= peak {
				return linearScale(step, peak)
			}
		}
	}
}

func binaryScale(_, peak float64) scale {
	peak = max(peak, maxIntervals<<10)
	return linearScale(math.Exp2(math.Ceil(math.Log2(peak/maxIntervals))), peak)
}

// logarithmicScale spans at least two decades. On a linear scale, one stall of seconds would flatten all other latencies.
func logarithmicScale(least, peak float64) scale {
	if peak == 0 {
		least = 100 // microseconds
	}
	s := scale{ticks: []float64{math.Pow(10, math.Floor(math.Log10(least)))}, logarithmic: true}
	for top := s.ticks[0]; top < peak || len(s.ticks) < 3; top *= 10 {
		s.ticks = append(s.ticks, 10*top)
	}
	return s
}
