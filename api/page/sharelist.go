package page

import (
	"cmp"
	"context"
	"iter"
	"net/http"
	"slices"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/fsm"
)

// A shareRow is a shared snapshot in a table.
type shareRow struct {
	client.Snapshot
	Owned     bool // the visitor may change its share, and see its volume
	Newest    bool // the visitor is a guest, whose jobs get this image unless they name another
	HasOthers bool // the newest image is not the only one of its volume
	Omitted   int  // other images of its volume that the table leaves out

	rank int // its position in the default order
}

var shareColumns = columns[shareRow]{
	text: func(s shareRow) []string { return append([]string{s.File + "@" + s.Name, s.User}, s.SharedWith...) },
	orders: map[string]func(a, b shareRow) int{
		"":        by(func(s shareRow) int { return s.rank }),
		"name":    func(a, b shareRow) int { return cmp.Or(compareNames(a.File, b.File), compareNames(a.Name, b.Name)) },
		"owner":   byName(func(s shareRow) string { return s.User }),
		"created": by(func(s shareRow) uint64 { return s.Time }),
	},
}

// shareTable is the data of the template "shares".
type shareTable struct {
	List      *listing // nil for the excerpt above the volumes
	Rows      []shareRow
	Total     int // of the excerpt's rows and those that it leaves out
	Shell     shell
	CanChange bool
}

// OffersJobs reports whether the table needs a column for commands. An owner finds them on the volume's page.
func (t shareTable) OffersJobs() bool {
	return t.CanChange && slices.ContainsFunc(t.Rows, func(s shareRow) bool { return !s.Owned })
}

// Command returns the command that runs a guest's job on an image, or "" if there is none.
func (t shareTable) Command(s shareRow) string {
	switch {
	case s.Doubtful || s.Owned:
		return ""
	case s.Newest:
		return t.Shell.Run(s.User, s.File, "")
	}
	return t.Shell.Run(s.User, s.File, s.Name)
}

// sharedVolumes returns the snapshots that are shared by or with the visitor, with one list for each volume. The lists,
// and the snapshots in each, are newest first. scan records the cost of reading them.
func (v *visitor) sharedVolumes(ctx context.Context, scan *listing) (volumes [][]shareRow, err error) {
	byFile := make(map[string][]shareRow)
	for s, err := range bounded(scan, v.allShares(ctx)) {
		if err != nil {
			return nil, err
		}
		byFile[s.File] = append(byFile[s.File], shareRow{Snapshot: s, Owned: v.user() == fsm.Root || v.Name == s.User})
	}

	newestFirst := func(a, b shareRow) int { return cmp.Compare(b.Time, a.Time) }
	for _, images := range byFile {
		slices.Reverse(images) // so that the later of two with the same time comes first
		slices.SortStableFunc(images, newestFirst)
		if i := slices.IndexFunc(images, func(s shareRow) bool { return !s.Doubtful }); i >= 0 {
			images[i].Newest = !images[i].Owned && !scan.Partial
			images[i].HasOthers = len(images) > 1
		}
		volumes = append(volumes, images)
	}

	slices.SortFunc(volumes, func(a, b []shareRow) int { return cmp.Or(newestFirst(a[0], b[0]), compareNames(a[0].File, b[0].File)) })
	return volumes, nil
}

func (v *visitor) allShares(ctx context.Context) iter.Seq2[client.Snapshot, error] {
	return client.All(func(page client.Page) ([]client.Snapshot, error) {
		reply, err := v.api.ListShares(ctx, client.ListSharesRequest{User: v.user(), Page: page})
		return reply.Snapshots, err
	})
}

// shares lists the snapshots that are shared by or with the visitor.
func (p *page) shares(w http.ResponseWriter, r *http.Request, v *visitor) {
	l := newListing(r)
	volumes, err := v.sharedVolumes(r.Context(), l)
	if err != nil {
		p.fail(w, r, v, err)
		return
	}

	volume := l.addFilter(r, "volume", "Volume", "All volumes")
	columns := shareColumns
	columns.hidden = func(s shareRow) bool { return !volume.admits(s.File) }
	rows := slices.Concat(volumes...)
	for i := range rows {
		rows[i].rank = i
	}
	rows = columns.selectRows(l, rows)
	volume.offerSeen()

	body := shareTable{List: l, Rows: rows, Shell: p.shell(r, v), CanChange: !v.ReadOnly}
	p.show(w, r, http.StatusOK, "shares", view{Title: "Shared snapshots", At: "/volumes", Visitor: v, Body: body})
}

// maxExcerpt is the number of images that the first page lists above the visitor's own volumes.
const maxExcerpt = 6

// sharedImages returns an excerpt of the images that others share with the visitor, or nil if there are none. If they do
// not all fit, it has only the newest image of each volume.
func (p *page) sharedImages(r *http.Request, v *visitor, scan *listing) (*shareTable, error) {
	volumes, err := v.sharedVolumes(r.Context(), scan)
	volumes = slices.DeleteFunc(volumes, func(images []shareRow) bool { return images[0].Owned })
	if len(volumes) == 0 {
		return nil, err
	}

	all := slices.Concat(volumes...)
	table := &shareTable{Rows: all, Total: len(all), Shell: p.shell(r, v), CanChange: !v.ReadOnly}
	if len(all) <= maxExcerpt {
		return table, nil
	}

	table.Rows = nil
	for _, images := range volumes[:min(len(volumes), maxExcerpt)] {
		newest := max(0, slices.IndexFunc(images, func(s shareRow) bool { return s.Newest }))
		row := images[newest]
		row.Omitted = len(images) - 1
		table.Rows = append(table.Rows, row)
	}
	return table, nil
}
