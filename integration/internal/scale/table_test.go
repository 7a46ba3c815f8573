package main

import (
	"strings"
	"testing"
)

// A figure is judged against the first size whose data was treated alike, and a missing one is not
// judged at all.
func TestVerdicts(t *testing.T) {
	t.Parallel()
	var figures table
	for _, c := range []struct {
		title   string
		discard bool
		cpu     float64
	}{{"16G", false, 100}, {"256G", false, 140}, {"16G without data", true, 20}, {"4T without data", true, 40}} {
		figures.column(c.title, c.discard).set("CPU", c.cpu, flat(1.5))
	}
	figures.column("16G", false).set("space", 1.2, atMost(1.1))
	var out strings.Builder
	figures.print(&out)
	got := strings.Join(strings.Fields(out.String()), " ")
	for _, want := range []string{"100 met 140 met 20 met 40 MISSED", "1.2 MISSED not measured"} {
		if !strings.Contains(got, want) {
			t.Errorf("the table does not contain %q:\n%s", want, &out)
		}
	}
}

func TestCostOfData(t *testing.T) {
	t.Parallel()
	var figures table
	figures.column("16G", false).set("CPU", 60, noTarget)
	figures.column("16G without data", true).set("CPU", 10, noTarget)
	figures.column("4T without data", true).set("CPU", 80, noTarget)
	figures.addCostOfData("CPU", flat(2))
	var out strings.Builder
	figures.print(&out)
	if got, want := strings.Join(strings.Fields(out.String()), " "), "60 met 60 met 130 MISSED"; !strings.Contains(got, want) {
		t.Errorf("the table does not contain %q:\n%s", want, &out)
	}
}
