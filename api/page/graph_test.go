package page

import (
	"math"
	"net/url"
	"slices"
	"strings"
	"testing"

	"github.com/localsnap/localsnap/api/client"
)

// Missing points and unknown values interrupt a line, and are never drawn as zero.
func TestGaps(t *testing.T) {
	t.Parallel()
	h := client.HistoryReply{From: 100, To: 200, Step: 10}
	for time, latency := range map[uint64]uint64{100: 100, 110: 1000, 130: 10_000, 140: 0, 150: 1000, 160: 1000} {
		h.Points = append(h.Points, client.HistoryPoint{Time: time, Activity: client.Activity{Latency: latency}})
	}
	slices.SortFunc(h.Points, by(func(p client.HistoryPoint) uint64 { return p.Time }))
	g := plotAll(h, client.HistoryRequest{})
	want := curve{
		Name: "mean", Path: "M50.0 100.0h0L150.0 50.0M350.0 0.0h0M550.0 50.0h0L650.0 50.0", Peak: "10 ms",
		Values: `["0.10 ms","1.0 ms","","10 ms","","1.0 ms","1.0 ms","","","",""]`,
	}
	if got := g[0].Curves[0]; got != want {
		t.Errorf("the curve is %+v, want %+v", got, want)
	}
	for _, c := range slices.Concat(g[0].Curves[1:], g[1].Curves, g[2].Curves, g[3].Curves) {
		if c.Path != "" {
			t.Errorf("the curve %s has no values, but the path %s", c.Name, c.Path)
		}
	}
}

func TestAxisLabels(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		unit        unit
		least, peak float64
		want        string
	}{
		{latencyUnit, 420, 30e6, "0.1 ms|1 ms|10 ms|100 ms|1 s|10 s|100 s"},
		{latencyUnit, 1, 1, "0.001 ms|0.01 ms|0.1 ms"},
		{latencyUnit, math.Inf(1), 0, "0.1 ms|1 ms|10 ms"},
		{countUnit, 0, 0, "0|1|2|3|4"},
		{countUnit, 0, 1001, "0|500|1000|1500"},
		{percentUnit, 0, 100, "0%|50%|100%"},
		{speedUnit, 0, 700 << 20, "0 B/s|256 MiB/s|512 MiB/s|768 MiB/s"},
		{byteUnit, 0, 2 << 40, "0 B|512 GiB|1 TiB|1.5 TiB|2 TiB"},
	} {
		var labels []string
		for _, tick := range c.unit.scale(c.least, c.peak).ticks {
			labels = append(labels, c.unit.label(tick))
		}
		if got := strings.Join(labels, "|"); got != c.want {
			t.Errorf("%v to %v has the labels %s, want %s", c.least, c.peak, got, c.want)
		}
	}
}

func TestManyMarks(t *testing.T) {
	t.Parallel()
	marks := []client.HistoryMark{{Time: 1, Severity: "problem"}, {Time: 2, End: 500_000, Severity: "note"}}
	for n := range uint64(1000) {
		marks = append(marks, client.HistoryMark{Time: 900_000 + n/10, Severity: "note"})
	}
	shown, more := limitMarks(marks)
	got := placeMarks(client.HistoryReply{To: 1e6, Marks: shown})
	if want := []axisMark{{Fault: true}, {Width: 50}, {X: 90}}; more != 802 || !slices.Equal(got, want) {
		t.Errorf("%d marks are omitted, and the symbols are %v, want %v", more, got, want)
	}
}

func TestShortOutagesAreVisible(t *testing.T) {
	t.Parallel()
	got := placeOutages(client.HistoryReply{To: 1e6, Marks: []client.HistoryMark{
		{Time: 10, End: 11, Outage: true},
		{Time: 100_000, End: 200_000},
		{Time: 250_000, End: 500_000, Outage: true},
		{Time: 300_000, End: 400_000, Outage: true},
		{Time: 999_999, End: 2e6, Outage: true},
	}})
	if want := []band{{0, minBand}, {250, 250}, {graphWidth - minBand, minBand}}; !slices.Equal(got, want) {
		t.Errorf("the bands are %v, want %v", got, want)
	}
}

func TestDriveGraphHasReplicatedWrites(t *testing.T) {
	t.Parallel()
	rate := &client.HistoryRate{Writes: 10, StoredWrites: 30}
	h := client.HistoryReply{To: 10, Step: 10, Points: []client.HistoryPoint{{Activity: client.Activity{Rate: rate}}}}
	if got := plotAll(h, client.HistoryRequest{Drive: "m1:1"})[1].Curves[0]; got.Peak != "30" {
		t.Errorf("the curve is %+v", got)
	}
}

func TestPeriodLinks(t *testing.T) {
	t.Parallel()
	u, _ := url.Parse("/volume?file=/v&done=extend&period=600&end=10000")
	w, err := parseWindow(u)
	if err != nil {
		t.Fatal(err)
	}
	earlier, later := w.neighbors(10000, 20000)
	_, latest := w.neighbors(10000, 10500)
	got := []string{earlier, later, latest, w.Periods()[1].URL, w.Link("/drive", "name", "m1:1")}
	want := []string{
		"/volume?end=9400&file=%2Fv&period=600", "/volume?end=10600&file=%2Fv&period=600", "/volume?file=%2Fv&period=600",
		"/volume?file=%2Fv&period=day", "/drive?end=10000&name=m1%3A1&period=600",
	}
	if !slices.Equal(got, want) {
		t.Errorf("the links are %q, want %q", got, want)
	}
}
