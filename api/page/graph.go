package page

import (
	"encoding/json"
	"fmt"
	"math"
	"slices"
	"strings"

	"github.com/localsnap/localsnap/api/client"
)

// A graph is a line chart. Its x runs from 0 to graphWidth, and its y from 100 at the bottom to 0 at the top.
type graph struct {
	Title  string
	Labels []string // of the y axis, evenly spaced from the top down
	Grid   string   // SVG path data, with a line for each label
	Curves []curve
}

const graphWidth = 1000

// A curve is one line of a graph.
type curve struct {
	Name   string
	Path   string // SVG path data; empty if no value is known
	Peak   string
	Values string // a JSON array with the text of each step, which is empty if the value is unknown
}

// A series selects one value of each point.
type series struct {
	name  string
	value func(client.Activity) (value float64, known bool)
}

func latencySeries(name string, field func(client.Activity) uint64) series {
	return series{name, func(a client.Activity) (float64, bool) { return float64(field(a)), field(a) > 0 }}
}

func rateSeries(name string, field func(*client.HistoryRate) float64) series {
	return series{name, func(a client.Activity) (float64, bool) {
		if a.Rate == nil {
			return 0, false
		}
		return field(a.Rate), true
	}}
}

// allWrites returns r with the writes that a drive has replicated. Other subjects report none.
func allWrites(r *client.HistoryRate) *client.HistoryRate {
	if r == nil {
		return nil
	}
	all := *r
	all.Writes, all.WrittenBytes = max(r.Writes, r.StoredWrites), max(r.WrittenBytes, r.StoredBytes)
	return &all
}

var (
	requestLatency = []series{
		latencySeries("mean", func(a client.Activity) uint64 { return a.Latency }),
		latencySeries("99th percentile", func(a client.Activity) uint64 { return a.LatencyP99 }),
		latencySeries("longest", func(a client.Activity) uint64 { return a.LatencyMax }),
	}
	driveLatency = []series{
		latencySeries("writes", func(a client.Activity) uint64 { return a.Latency }),
		latencySeries("reads", func(a client.Activity) uint64 { return a.ReadLatency }),
	}
	operations = []series{
		rateSeries("writes", func(r *client.HistoryRate) float64 { return allWrites(r).Writes }),
		rateSeries("reads", func(r *client.HistoryRate) float64 { return r.Reads }),
	}
	throughput = []series{
		rateSeries("writes", func(r *client.HistoryRate) float64 { return allWrites(r).WrittenBytes }),
		rateSeries("reads", func(r *client.HistoryRate) float64 { return r.ReadBytes }),
	}
	usedSpace = series{"used", func(a client.Activity) (float64, bool) {
		if a.Used == nil {
			return 0, false
		}
		return float64(*a.Used), true
	}}
	degradedData = series{"missing a replica", func(a client.Activity) (float64, bool) { return float64(a.Degraded), true }}
)

// plotAll returns the graphs of the subject of request.
func plotAll(h client.HistoryReply, request client.HistoryRequest) []graph {
	latencyTitle, latency, spaceTitle := "Latency", requestLatency, "Space used, before replication"
	if request.Drive != "" || request.Node != "" {
		latencyTitle, latency, spaceTitle = "Mean drive latency", driveLatency, "Space used"
	}
	all := []graph{
		plot(h, latencyTitle, latencyUnit, latency...),
		plot(h, "Operations per second", countUnit, operations...),
		plot(h, "Throughput", speedUnit, throughput...),
		plot(h, spaceTitle, byteUnit, usedSpace),
	}
	if slices.ContainsFunc(h.Points, func(p client.HistoryPoint) bool { return p.Degraded > 0 }) {
		all = append(all, plot(h, "Data that is missing a replica", percentUnit, degradedData))
	}
	return all
}

// plot draws series on a common scale.
func plot(h client.HistoryReply, title string, u unit, all ...series) graph {
	least, peaks := math.Inf(1), make([]float64, len(all))
	for i, s := range all {
		for _, p := range h.Points {
			if value, known := s.value(p.Activity); known {
				least, peaks[i] = min(least, value), max(peaks[i], value)
			}
		}
	}
	scale := u.scale(least, slices.Max(peaks))
	g := graph{Title: title}
	for _, tick := range slices.Backward(scale.ticks) {
		g.Labels = append(g.Labels, u.label(tick))
		g.Grid += fmt.Sprintf("M0 %.1fH%d", scale.y(tick), graphWidth)
	}
	for i, s := range all {
		g.Curves = append(g.Curves, curve{Name: s.name, Path: pathOf(h, s, scale), Peak: u.format(peaks[i]), Values: valuesOf(h, s, u)})
	}
	return g
}

// xOf returns the position of a time in the period of h, from 0 to 1.
func xOf(h client.HistoryReply, time uint64) float64 {
	return float64(min(max(time, h.From), h.To)-h.From) / float64(max(1, h.To-h.From))
}

// pathOf connects the middles of consecutive steps. An unknown value or a missing point interrupts the line.
func pathOf(h client.HistoryReply, s series, scale scale) string {
	var path strings.Builder
	var next uint64 // the time of the point that continues the line
	for _, p := range h.Points {
		value, known := s.value(p.Activity)
		if !known {
			continue
		}
		x, y := graphWidth*(xOf(h, p.Time)+xOf(h, p.Time+h.Step))/2, scale.y(value)
		if path.Len() > 0 && p.Time == next {
			fmt.Fprintf(&path, "L%.1f %.1f", x, y)
		} else {
			fmt.Fprintf(&path, "M%.1f %.1fh0", x, y) // visible as a dot if no point follows
		}
		next = p.Time + h.Step
	}
	return path.String()
}

// valuesOf returns curve.Values, beginning with the step that contains h.From.
func valuesOf(h client.HistoryReply, s series, u unit) string {
	first := h.From / h.Step
	texts := make([]string, h.To/h.Step-first+1)
	for _, p := range h.Points {
		if value, known := s.value(p.Activity); known {
			texts[p.Time/h.Step-first] = u.format(value)
		}
	}
	list, _ := json.Marshal(texts) // strings cannot fail
	return string(list)
}
