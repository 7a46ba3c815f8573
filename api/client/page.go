package client

import (
	"iter"
	"math"
)

// Page selects a part of a list.
type Page struct {
	Limit  uint64 `query:"omitzero"` // maximum number of elements; 0 means 10
	Offset uint64 // number of elements to skip
}

const (
	// pageSize is the number of elements that All requests at a time.
	pageSize = 1000
	// pageOverlap is the number of deletions between two pages that cost no further request.
	pageOverlap = 100
)

// A listed is an element of a list that can be recognized on another page, even if its state has changed.
type listed interface {
	listKey() string
}

func (f FileInfo) listKey() string    { return f.File }
func (s Schedule) listKey() string    { return s.File }
func (s Snapshot) listKey() string    { return s.UUID }
func (t TaskInfo) listKey() string    { return t.UUID }
func (r Reservation) listKey() string { return r.UUID }

// All returns an iterator over a list of any length. An element that exists throughout, under one name, is returned
// exactly once. So the caller and others may create and delete elements meanwhile. If fetch fails, the iterator yields
// the error and stops.
//
// fetch must return the page that it is asked for, without filtering it. All asks for overlapping pages of a list of
// [FileInfo], [Relative], [Snapshot], [TaskInfo], [Reservation] or [Schedule]. It asks for any other list as one page.
func All[E any](fetch func(Page) ([]E, error)) iter.Seq2[E, error] {
	var none E
	if _, hasKeys := any(none).(listed); hasKeys {
		return overlapping(fetch)
	}

	return func(yield func(E, error) bool) {
		found, err := fetch(Page{Limit: math.MaxInt32})
		if err != nil {
			yield(none, err)
			return
		}
		for _, element := range found {
			if !yield(element, nil) {
				return
			}
		}
	}
}

// overlapping implements All for elements that are listed. A page that begins with a known element leaves no gap. If
// deletions have shifted the list further than the overlap, overlapping goes back until it finds such a page.
func overlapping[E any](fetch func(Page) ([]E, error)) iter.Seq2[E, error] {
	const step = pageSize - pageOverlap
	keyOf := func(element E) string { return any(element).(listed).listKey() }

	return func(yield func(E, error) bool) {
		seen := make(map[string]bool)
		for offset := uint64(0); ; {
			found, err := fetch(Page{Limit: pageSize, Offset: offset})
			if err != nil {
				var none E
				yield(none, err)
				return
			}

			continues := offset == 0 || len(found) > 0 && seen[keyOf(found[0])]
			if !continues {
				offset -= step
				continue
			}

			for _, element := range found {
				key := keyOf(element)
				if !seen[key] && !yield(element, nil) {
					return
				}
				seen[key] = true
			}
			if len(found) < pageSize {
				return
			}
			offset += step
		}
	}
}
