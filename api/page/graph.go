package page

import (
	"fmt"
	"math"
	"slices"
	"strings"
	"time"

	"github.com/localsnap/localsnap/api/bytesize"
	"github.com/localsnap/localsnap/api/overview"
)

// graph is a line chart of the last hour. Its x unit is one second, and y runs from 100 for zero to
// 0 for Top.
type graph struct {
	Title  string
	Top    string
	Curves []curve
}

// curve is one line of a graph.
type curve struct {
	Name       string
	Path       string // SVG path data
	Last, Peak string
}

// series selects one value of each sample, or NaN if it is unknown.
type series struct {
	name  string
	value func(sample) float64
}

// unit defines the scale and labels of a graph.
type unit struct {
	top    func(peak float64) float64 // a round value that is at least peak
	format func(float64) string
}

var (
	countUnit   = unit{decimalTop, func(n float64) string { return fmt.Sprintf("%.0f", n) }}
	percentUnit = unit{decimalTop, func(n float64) string { return fmt.Sprintf("%.0f%%", n) }}
	byteUnit    = unit{binaryTop, func(n float64) string { return bytesize.About(uint64(n)) }}
	speedUnit   = unit{binaryTop, speed}
)

func speed(n float64) string { return bytesize.About(uint64(n)) + "/s" }

func binaryTop(peak float64) float64 { return math.Exp2(math.Ceil(math.Log2(max(peak, 1<<20)))) }

func decimalTop(peak float64) float64 {
	for power := 10.0; ; power *= 10 {
		for _, top := range []float64{power, 2 * power, 5 * power} {
			if top >= peak {
				return top
			}
		}
	}
}

// clusterGraphs returns the graphs of the overview, or nil if there are no samples yet.
func clusterGraphs(now time.Time, samples []sample) []graph {
	if len(samples) == 0 {
		return nil
	}
	return append(rateGraphs(now, samples, func(s sample) (overview.Rate, bool) { return s.rate, true }),
		plot(now, samples, "Space used, before replication", byteUnit, series{"used", func(s sample) float64 { return s.used }}),
		plot(now, samples, "Data that is missing a replica", percentUnit, series{"degraded", func(s sample) float64 { return s.degraded }}))
}

// volumeGraphs returns the graphs of the volume with the given ID, or nil if it had no I/O.
func volumeGraphs(now time.Time, samples []sample, id string) []graph {
	if id == "" || !slices.ContainsFunc(samples, func(s sample) bool { return operations(s.volumes[id]) > 0 }) {
		return nil
	}
	return rateGraphs(now, samples, func(s sample) (overview.Rate, bool) {
		rate, ok := s.volumes[id]
		return rate, ok || !s.cut
	})
}

func rateGraphs(now time.Time, samples []sample, rateOf func(sample) (r overview.Rate, known bool)) []graph {
	of := func(name string, field func(overview.Rate) float64) series {
		return series{name, func(s sample) float64 {
			if r, known := rateOf(s); known {
				return field(r)
			}
			return math.NaN()
		}}
	}
	return []graph{
		plot(now, samples, "Operations per second", countUnit,
			of("reads", func(r overview.Rate) float64 { return r.ReadsPerSecond }),
			of("writes", func(r overview.Rate) float64 { return r.WritesPerSecond })),
		plot(now, samples, "Throughput", speedUnit,
			of("read", func(r overview.Rate) float64 { return r.ReadBytesPerSecond }),
			of("written", func(r overview.Rate) float64 { return r.WrittenBytesPerSecond })),
	}
}

// plot draws series on a common scale. Unknown values and missed samples interrupt a line.
func plot(now time.Time, samples []sample, title string, u unit, all ...series) graph {
	peaks := make([]float64, len(all))
	for i, line := range all {
		for _, s := range samples {
			if value := line.value(s); value > peaks[i] {
				peaks[i] = value
			}
		}
	}
	top := u.top(slices.Max(peaks))
	g := graph{Title: title, Top: u.format(top)}
	for i, line := range all {
		c := curve{Name: line.name, Last: "unknown", Peak: u.format(peaks[i])}
		var path strings.Builder
		var drawn time.Time // of the previous point
		for _, s := range samples {
			value := line.value(s)
			if math.IsNaN(value) {
				continue
			}
			x, y := (historySpan - now.Sub(s.at)).Seconds(), 100-100*value/top
			if s.at.Sub(drawn) > samplePeriod*7/4 {
				fmt.Fprintf(&path, "M%.0f %.1fh0", x, y) // visible as a dot if no point follows
			} else {
				fmt.Fprintf(&path, "L%.0f %.1f", x, y)
			}
			drawn = s.at
			if now.Sub(s.at) < 2*samplePeriod {
				c.Last = u.format(value)
			}
		}
		c.Path = path.String()
		g.Curves = append(g.Curves, c)
	}
	return g
}
