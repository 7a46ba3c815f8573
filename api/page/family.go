package page

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/localsnap/localsnap/api/client"
)

// picture is a diagram of a volume with its ancestors and clones. Each volume is a timeline from
// left to right, with a dot per snapshot and a box for its current content. A clone's line branches
// from the dot of its parent snapshot.
type picture struct {
	Width, Height int
	Lines         []line
	Hidden        int // earlier snapshots of the volume that have no dot
}

// line is one volume in a picture.
type line struct {
	File   string
	Self   bool // the volume whose page this is
	Branch string
	X, Y   int // where the line begins
	End    int // where the box is
	Dots   []dot
}

// dot is one snapshot in a picture.
type dot struct {
	X      int
	Name   string // empty for a hidden snapshot
	seqNum uint64
}

// Limits and dimensions of a picture, in pixels.
const (
	maxDots  = 12 // snapshots of the volume itself
	stepX    = 92
	stepY    = 54
	margin   = 28
	boxWidth = 150
)

// draw lays out the picture of a volume. family is ordered as in client.FamilyReply. latest holds
// the volume's newest snapshots, and snapshots is their total number.
func draw(file string, family []client.Relative, latest []client.Snapshot, snapshots int) picture {
	dots := make(map[string][]dot) // by volume: parents of clones, and the snapshots of file
	add := func(of string, d dot) {
		if !slices.ContainsFunc(dots[of], func(other dot) bool { return other.seqNum == d.seqNum }) {
			dots[of] = append(dots[of], d)
		}
	}
	latest = latest[max(0, len(latest)-maxDots):]
	for _, n := range latest {
		add(file, dot{Name: n.Name, seqNum: n.SeqNum})
	}
	hidden := snapshots - len(latest)
	for _, relative := range family {
		if n := relative.Parent; n != nil {
			if before := len(dots[n.File]); n.File == file && n.Name != "" {
				add(file, dot{Name: n.Name, seqNum: n.SeqNum})
				hidden -= len(dots[file]) - before
				continue
			}
			add(n.File, dot{Name: n.Name, seqNum: n.SeqNum})
		}
	}
	p := picture{Hidden: max(0, hidden)}
	at := make(map[string]*line) // by volume
	p.Lines = make([]line, 0, len(family))
	for i, relative := range family {
		l := line{File: relative.File, Self: relative.File == file, X: margin, Y: margin + i*stepY}
		if n := relative.Parent; n != nil {
			if parent := at[n.File]; parent != nil {
				x := parent.Dots[slices.IndexFunc(parent.Dots, func(d dot) bool { return d.seqNum == n.SeqNum })].X
				l.X = x + stepX/2
				l.Branch = fmt.Sprintf("M%d %dV%dq0 12 12 12H%d", x, parent.Y, l.Y-12, l.X)
			}
		}
		l.Dots = dots[relative.File]
		slices.SortFunc(l.Dots, func(a, b dot) int { return cmp.Compare(a.seqNum, b.seqNum) })
		for i := range l.Dots {
			l.Dots[i].X = l.X + stepX/2 + i*stepX
		}
		l.End = l.X + stepX/2 + len(l.Dots)*stepX
		if len(l.Dots) == 0 {
			l.End = l.X + stepX/4
		}
		p.Width, p.Height = max(p.Width, l.End+boxWidth+margin), l.Y+margin+12
		p.Lines = append(p.Lines, l)
		at[relative.File] = &p.Lines[len(p.Lines)-1]
	}
	return p
}
