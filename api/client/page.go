package client

import "iter"

// Page says which part of a list is wanted.
type Page struct {
	Limit  uint64 `query:"omitzero"` // maximum number of elements; 0 means 10
	Offset uint64 // elements to pass over
}

// pageSize is how many elements All asks for at once.
const pageSize = 1000

// All goes through a list, however long it is, for which it asks page by page. An error is the last that comes.
//
//	for snapshot, err := range client.All(func(p client.Page) ([]client.Snapshot, error) {
//		reply, err := c.GetFileSnapshotInfo(ctx, client.SnapshotInfoRequest{User: "ann", Page: p})
//		return reply.Snapshots, err
//	}) {
func All[E any](ask func(Page) ([]E, error)) iter.Seq2[E, error] {
	return func(yield func(E, error) bool) {
		for page := (Page{Limit: pageSize}); ; page.Offset += page.Limit {
			found, err := ask(page)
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
