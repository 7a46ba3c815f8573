package page

import (
	"slices"

	"github.com/localsnap/localsnap/api/client"
)

// lineage is the tree of a volume's ancestors and clones. Its levels alternate between volumes and
// those of their snapshots that have clones.
type lineage struct {
	Earlier []client.Relative // ancestors above Root, most distant first
	Root    *branch           // nil if the volume has no relatives
	More    bool              // some clones are omitted
}

// branch is a volume or a snapshot in a lineage.
type branch struct {
	ID       string           // stable across reloads, so that the browser can keep it unfolded
	Volume   *client.FileInfo // nil for a snapshot
	Snapshot *source          // nil for a volume
	Self     bool             // the volume whose page this is
	Children []*branch
	Clones   int // volumes below it; 0 for ancestors, whose other clones are unknown
	Open     bool
}

// A source is the snapshot from which a clone reads.
type source struct {
	client.CloneSource
	Direct bool // the volume's current content was cloned
}

// sourceOf returns nil unless r is a clone that has a parent.
func sourceOf(r client.Relative) *source {
	switch {
	case r.Source != nil:
		return &source{CloneSource: *r.Source}
	case r.Parent != nil:
		return &source{CloneSource: client.CloneSource{File: r.Parent.File, Name: r.Parent.Name}, Direct: r.Parent.Name == ""}
	}
	return nil
}

func indexOf(file string, family []client.Relative) int {
	return slices.IndexFunc(family, func(r client.Relative) bool { return r.File == file })
}

const (
	// maxAncestors is the number of ancestors in the tree. Earlier ones are listed above it.
	maxAncestors = 2
	// openRows is the number of rows below the volume that are unfolded initially.
	openRows = 8
)

// newLineage builds the lineage of file.
func newLineage(file string, reply client.FamilyReply) lineage {
	family := reply.Family
	self := indexOf(file, family)
	if self < 0 || len(family) == 1 {
		return lineage{}
	}
	first := max(0, self-maxAncestors)
	branches := make(map[string]*branch) // by ID
	for _, r := range family[first:] {
		volume := &branch{ID: r.File, Volume: &r.FileInfo, Self: r.File == file, Open: true}
		branches[r.File] = volume
		if r.Parent == nil || branches[r.Parent.File] == nil {
			continue
		}

		// All direct clones of a volume share one branch. The ID is distinct from every path.
		snapshot := sourceOf(r)
		id := "@" + r.Parent.File + "//" + r.Parent.Name
		if snapshot.Gone {
			id += "/" + r.Parent.UUID
		}
		if branches[id] == nil {
			branches[id] = &branch{ID: id, Snapshot: snapshot, Open: true}
			parent := branches[r.Parent.File]
			parent.Children = append(parent.Children, branches[id])
		}
		branches[id].Children = append(branches[id].Children, volume)
	}
	for _, b := range branches {
		if b.Snapshot != nil {
			slices.SortFunc(b.Children, byName(func(clone *branch) string { return clone.ID }))
		}
	}

	branches[file].count()
	branches[file].unfold(openRows)
	return lineage{Earlier: family[:first], Root: branches[family[first].File], More: reply.More}
}

// count sets Clones, and folds b and everything below it.
func (b *branch) count() {
	b.Open = false
	for _, child := range b.Children {
		child.count()
		b.Clones += child.Clones
		if child.Volume != nil {
			b.Clones++
		}
	}
}

// unfold opens branches, the nearest to b first, until they show the given number of rows.
func (b *branch) unfold(rows int) {
	for queue := []*branch{b}; len(queue) > 0; queue = queue[1:] {
		if next := queue[0]; len(next.Children) <= rows {
			next.Open, rows = true, rows-len(next.Children)
			queue = append(queue, next.Children...)
		}
	}
}
