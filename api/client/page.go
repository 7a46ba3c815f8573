package client

import "iter"

// Page selects a part of a list.
type Page struct {
	Limit  uint64 `query:"omitzero"` // maximum number of elements; 0 means 10
	Offset uint64 // number of elements to skip
}

// pageSize is the number of elements that All requests at a time.
const pageSize = 1000

// All returns an iterator over a list of any length. It calls fetch for one page after another.
// If fetch fails, the iterator yields the error and stops.
//
// Pages are selected by offset, so concurrent changes to the list can cause elements to be skipped
// or repeated. [Client.Files] and [Client.Labeled] have no such fault.
func All[E any](fetch func(Page) ([]E, error)) iter.Seq2[E, error] {
	return func(yield func(E, error) bool) {
		for page := (Page{Limit: pageSize}); ; page.Offset += page.Limit {
			found, err := fetch(page)
			if err != nil {
				var none E
				yield(none, err)
				return
			}
			for _, element := range found {
				if !yield(element, nil) {
					return
				}
			}
			if uint64(len(found)) < page.Limit {
				return
			}
		}
	}
}
