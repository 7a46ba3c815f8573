package main

import (
	"fmt"
	"io"
	"slices"

	"github.com/localsnap/localsnap/integration/internal/columns"
)

// A target judges a figure. first is the same figure at the first size, with the data likewise stored
// or discarded.
type target struct {
	text string
	met  func(value, first float64) bool // nil if the figure has no target
}

var noTarget = target{text: "-"}

func atMost(limit float64) target {
	return target{fmt.Sprintf("at most %g", limit), func(value, _ float64) bool { return value <= limit }}
}

func atLeast(goal float64) target {
	return target{fmt.Sprintf("at least %.2g", goal), func(value, _ float64) bool { return value >= goal }}
}

// flat is the target of a figure that must not grow with the stored data.
func flat(factor float64) target {
	return target{fmt.Sprintf("at most %g times the first", factor), func(value, first float64) bool { return value <= factor*first }}
}

// A table has a row for each figure and a column for each size.
type table struct {
	rows    []row
	columns []*column
}

type row struct {
	name   string
	target target
}

type column struct {
	table   *table
	title   string
	discard bool
	values  map[string]float64
}

// column returns the column with a title, and adds it if it is new.
func (t *table) column(title string, discard bool) *column {
	if i := slices.IndexFunc(t.columns, func(c *column) bool { return c.title == title }); i >= 0 {
		return t.columns[i]
	}
	t.columns = append(t.columns, &column{t, title, discard, make(map[string]float64)})
	return t.columns[len(t.columns)-1]
}

// set records a figure.
func (c *column) set(name string, value float64, want target) {
	if !slices.ContainsFunc(c.table.rows, func(r row) bool { return r.name == name }) {
		c.table.rows = append(c.table.rows, row{name, want})
	}
	c.values[name] = value
}

// addCostOfData repeats a row for the columns without data, and adds what storing the data costs at the
// first size. That does not depend on the size: each request reads or writes one block.
func (t *table) addCostOfData(name string, want target) {
	first := slices.IndexFunc(t.columns, func(c *column) bool { return c.discard })
	if first <= 0 {
		return
	}
	cost := t.columns[0].values[name] - t.columns[first].values[name]
	for _, c := range t.columns {
		value := c.values[name]
		if c.discard {
			value += cost
		}
		c.set(name+", with the cost of data", value, want)
	}
}

func (t *table) print(out io.Writer) {
	if len(t.rows) == 0 {
		return
	}
	header := []string{"per chunkserver", "target"}
	for _, c := range t.columns {
		header = append(header, c.title)
	}
	rows := [][]string{{}, header}
	for _, r := range t.rows {
		cells := []string{r.name, r.target.text}
		first := make(map[bool]float64)
		for _, c := range t.columns {
			value, measured := c.values[r.name]
			if !measured {
				cells = append(cells, "not measured")
				continue
			}
			if _, known := first[c.discard]; !known {
				first[c.discard] = value
			}
			cells = append(cells, number(value)+r.target.verdict(value, first[c.discard]))
		}
		rows = append(rows, cells)
	}
	columns.Print(out, rows)
}

func (t target) verdict(value, first float64) string {
	switch {
	case t.met == nil:
		return ""
	case t.met(value, first):
		return " met"
	}
	return " MISSED"
}

// number formats a value with at least three significant digits and no exponent.
func number(value float64) string {
	if value >= 100 {
		return fmt.Sprintf("%.0f", value)
	}
	return fmt.Sprintf("%.3g", value)
}
