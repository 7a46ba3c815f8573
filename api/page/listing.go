package page

import (
	"iter"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"time"
)

const (
	// pageRows is the number of rows per page of a listing.
	pageRows = 50

	// maxScan and scanTime bound the entries that are read for one listing.
	maxScan  = 100_000
	scanTime = pageTimeout / 2

	// maxSorted is the number of entries up to which a listing is sorted without a request. A longer one keeps the
	// API's order, so that its first pages need no scan.
	maxSorted = 10_000

	// maxLive is the number of entries up to which a listing is reloaded automatically.
	maxLive = 2000
)

// listing is the state of a table that can be searched, sorted and paged. The URL holds all of it:
// q is the search text, sort a column's key with a leading "-" for descending order, and from the
// index of the first row, which seam corrects (seam.go). Each filter has a parameter of its own.
type listing struct {
	At    string   // path of the page
	Fixed []string // the name and value of the parameter that selects the page's object, if any
	Query string
	Sort  string

	Filters []*filter

	from, shown    int
	seam, nextSeam string // at the beginning and at the end of the visible rows; may be empty
	others         int    // entries that were read for other parts of the page
	Total          int    // rows that match Query
	Scanned        int    // entries that were read
	Partial        bool   // there are more entries than were read
	Unsorted       bool   // the listing is too long to sort, and was read only up to its visible rows
}

func newListing(r *http.Request, fixed ...string) *listing {
	from, _ := strconv.ParseUint(r.FormValue("from"), 10, 31)
	return &listing{At: r.URL.Path, Fixed: fixed, Query: strings.TrimSpace(r.FormValue("q")), Sort: r.FormValue("sort"), from: int(from), seam: r.FormValue("seam")}
}

// columns describes how the rows of a listing are searched and sorted.
type columns[T any] struct {
	text   func(T) []string            // the fields that are searched
	orders map[string]func(a, b T) int // by key; the default is "", or else "name"
	hidden func(T) bool                // entries that are never rows, but count toward the bounds of a scan; may be nil
}

func (c columns[T]) hides(entry T) bool { return c.hidden != nil && c.hidden(entry) }

// bounded returns the entries up to the bounds of a scan, and records their number in l.
func bounded[T any](l *listing, all iter.Seq2[T, error]) iter.Seq2[T, error] {
	return func(yield func(T, error) bool) {
		deadline := time.Now().Add(scanTime)
		for entry, err := range all {
			l.Partial = err == nil && (l.Scanned == maxScan || time.Now().After(deadline))
			if l.Partial {
				return
			}

			l.Scanned++
			if !yield(entry, err) {
				return
			}
		}
	}
}

// arrange returns the rows that l selects. It reads all entries, unless there are many, and l neither sorts nor narrows them.
func (c columns[T]) arrange(l *listing, all iter.Seq2[T, error]) ([]T, error) {
	isPlain := l.Sort == "" && !l.Narrowed()
	var entries []T
	rows := 0
	for entry, err := range bounded(l, all) {
		if err != nil {
			return nil, err
		}
		entries = append(entries, entry)
		if !c.hides(entry) {
			rows++
		}

		l.Unsorted = isPlain && rows > maxSorted
		hasNextPage := rows > l.from+pageRows
		if l.Unsorted && hasNextPage {
			break
		}
	}
	return c.selectRows(l, entries), nil
}

// selectRows returns the rows that l selects, and overwrites entries. A row matches if it contains every word of the query,
// in any case.
func (c columns[T]) selectRows(l *listing, entries []T) []T {
	words := strings.Fields(strings.ToLower(l.Query))
	rows := slices.DeleteFunc(entries, func(row T) bool {
		if c.hides(row) {
			return true
		}
		text := strings.ToLower(strings.Join(c.text(row), "\n"))
		return slices.ContainsFunc(words, func(word string) bool { return !strings.Contains(text, word) })
	})

	if !l.Unsorted {
		slices.SortStableFunc(rows, c.order(l.Sort))
	}
	l.Total = len(rows)
	return c.visibleRows(l, rows, 0)
}

// order returns the order that the parameter sort selects. Rows with equal keys are sorted by name. Rows without any
// order stay as they were read.
func (c columns[T]) order(sort string) func(a, b T) int {
	key, descending := strings.CutPrefix(sort, "-")
	selected, names := c.orders[key], c.orders["name"]
	return func(a, b T) (result int) {
		if selected != nil {
			result = selected(a, b)
		}
		if descending {
			result = -result
		}
		if result == 0 && names != nil {
			result = names(a, b)
		}
		return result
	}
}

// each adapts a slice for arrange.
func each[T any](rows []T) iter.Seq2[T, error] {
	return func(yield func(T, error) bool) {
		for _, row := range rows {
			if !yield(row, nil) {
				return
			}
		}
	}
}

// Live reports whether the listing is cheap enough to reload automatically.
func (l *listing) Live() bool { return l.Scanned+l.others <= maxLive }

// Narrowed reports whether the search text or a filter can hide rows.
func (l *listing) Narrowed() bool {
	return l.Query != "" || slices.ContainsFunc(l.Filters, func(f *filter) bool { return f.Value != "" })
}

// Here returns the URL of the visible rows.
func (l *listing) Here() string { return l.link(l.Sort, l.from) }

func (l *listing) link(sort string, from int, more ...string) string {
	pairs := append(slices.Clone(l.Fixed), "q", l.Query, "sort", sort)
	for _, f := range l.Filters {
		pairs = append(pairs, f.Name, f.Value)
	}
	if from > 0 {
		pairs = append(pairs, "from", strconv.Itoa(from))
	}
	return link(l.At, append(pairs, more...)...)
}

// heading is the header of a column that can be sorted.
type heading struct {
	Title, Link string
	Order       string // value of aria-sort; empty unless the rows are sorted by this column
	Number      bool
}

// Text returns the heading of a column that is first sorted in ascending order.
func (l *listing) Text(key, title string) heading { return l.heading(title, key, "-"+key) }

// Time returns the heading of a column that is first sorted newest first.
func (l *listing) Time(key, title string) heading { return l.heading(title, "-"+key, key) }

// Number returns the heading of a right-aligned column that is first sorted largest first.
func (l *listing) Number(key, title string) heading {
	h := l.Time(key, title)
	h.Number = true
	return h
}

func (l *listing) heading(title, first, second string) heading {
	h := heading{Title: title, Link: l.link(first, 0)}
	if l.Sort == first {
		h.Link = l.link(second, 0)
	}
	if l.Sort == first || l.Sort == second {
		h.Order = "ascending"
		if l.Sort[0] == '-' {
			h.Order = "descending"
		}
	}
	return h
}

// pager describes the visible part of a list and links to its neighbors.
type pager struct {
	First, Last, Total int
	Previous, Next     string // URLs; empty at either end
}

// Pager returns the listing's pager.
func (l *listing) Pager() pager {
	p := pager{First: l.from + 1, Last: l.from + l.shown, Total: l.Total}
	if l.from > 0 {
		p.Previous = l.link(l.Sort, min(l.from, l.Total)-pageRows)
	}
	if p.Last < l.Total {
		p.Next = l.link(l.Sort, p.Last, "seam", l.nextSeam)
	}
	return p
}
