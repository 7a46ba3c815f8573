package page

import (
	"context"
	"fmt"
	"net/http"
	"path"
	"slices"
	"strings"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/api/overview"
	"github.com/localsnap/localsnap/fsm"
)

// volumePage returns the URL of a volume's page.
func volumePage(file string) string { return link("/volume", "file", file) }

// volumeView is the data of a volume's page.
type volumeView struct {
	client.FileInfo
	Crumbs  []crumb
	Trash   bool
	Movable bool // the visitor can move it to another pool
	Lineage lineage
	Source  *source // nil unless the volume reads from a parent
	Shell   shell
	Guests  client.GuestClones
	Taken   client.VolumeSpace
	Graphs  *graphs
	Rate    overview.Rate

	flattened bool // see client.FamilyReply

	List      *listing
	Snapshots []snapshotRow

	Reservations []client.Reservation
	Clients      []client.Attachment // those that serve no reservation
	MoreAttached int
	Unfenced     bool     // the leader has not fenced the volume's earlier writers since a restore of the metadata
	Nodes        nodeList // names the gateways of Clients
}

type snapshotRow struct {
	client.Snapshot
	Frees  uint64 // bytes freed by deleting only this snapshot
	Clones int

	age int // the number of newer snapshots
}

var snapshotColumns = columns[snapshotRow]{
	text: func(s snapshotRow) []string { return []string{s.Name, string(s.MadeBy)} },
	orders: map[string]func(a, b snapshotRow) int{
		"":        by(func(s snapshotRow) int { return s.age }),
		"name":    byName(func(s snapshotRow) string { return s.Name }),
		"size":    by(func(s snapshotRow) uint64 { return s.FileLength }),
		"frees":   by(func(s snapshotRow) uint64 { return s.Frees }),
		"created": by(func(s snapshotRow) uint64 { return s.Time }),
	},
}

// maxAttached is the number of disks, and of other NBD clients, that a volume's page lists.
const maxAttached = 5

// MayExpire reports whether the API would give the volume an expiry.
func (v *volumeView) MayExpire() bool {
	clone := v.flattened || v.Status == client.Unflattened || v.Status == client.Flattening
	standby := v.Restored != nil && v.Restored.State == client.Standby
	return clone && !standby && v.Protection != client.Protected && v.Image == nil
}

// MayReset reports whether the volume is a clone of a kind that the API can reset.
func (v *volumeView) MayReset() bool {
	hasOtherRole := v.Private || v.PersistentVolume != nil || v.Group != ""
	return v.MayExpire() && !hasOtherRole
}

// inTrash reports whether file is the path of a deleted volume.
func inTrash(file string) bool { return strings.HasPrefix(file, client.RecycleBin+"/") }

// volume shows one volume.
func (p *page) volume(w http.ResponseWriter, r *http.Request, v *visitor) {
	file := r.FormValue("file")
	body := &volumeView{Crumbs: crumbs(path.Dir(file)), Trash: inTrash(file), List: newListing(r, "file", file), Shell: p.shell(r, v)}
	if err := body.fetch(r.Context(), v, file); err != nil {
		p.fail(w, r, v, err)
		return
	}
	body.Graphs = v.graphs(r, client.HistoryRequest{File: file})
	body.Rate = v.latestRates(r.Context())[body.ID]
	p.show(w, r, http.StatusOK, "volume", view{Title: shown(path.Base(file)), At: "/volumes", Visitor: v, Body: body})
}

// volume returns the volume or directory at a path.
func (v *visitor) volume(ctx context.Context, file string) (client.FileInfo, error) {
	reply, err := v.api.ListFile(ctx, client.ListFileRequest{User: v.user(), File: file})
	if err != nil {
		return client.FileInfo{}, err
	}
	if len(reply.FileInfos) != 1 {
		return client.FileInfo{}, fmt.Errorf("the server returned %d entries for %s", len(reply.FileInfos), file)
	}
	return reply.FileInfos[0], nil
}

// fetch queries the API.
func (view *volumeView) fetch(ctx context.Context, v *visitor, file string) (err error) {
	if view.FileInfo, err = v.volume(ctx, file); err != nil {
		return err
	}
	family, err := v.api.GetFamily(ctx, client.FamilyRequest{User: v.user(), File: file})
	if err != nil {
		return err
	}
	view.Lineage, view.Guests = newLineage(file, family), family.GuestClones
	view.flattened = family.Flattened
	if self := indexOf(file, family.Family); self >= 0 {
		view.Source = sourceOf(family.Family[self])
	}
	space, err := v.api.GetSpace(ctx, client.SpaceRequest{User: v.user(), File: file})
	if err != nil {
		return err
	}
	view.Taken = space.VolumeSpace
	reserved, err := v.api.GetReservations(ctx, client.ReservationsRequest{User: v.user(), File: file, Page: client.Page{Limit: maxAttached}})
	if err != nil {
		return err
	}
	open, err := v.api.GetAttachments(ctx, client.VolumeAttachmentsRequest{User: v.user(), File: file})
	if err != nil {
		return err
	}

	isPlaceholder := func(a client.Attachment) bool { return a.Gateway == fsm.UnknownGateway }
	view.Unfenced = slices.ContainsFunc(open.Attachments, isPlaceholder)
	clients := slices.DeleteFunc(open.Attachments, func(a client.Attachment) bool { return a.Reservation != "" || isPlaceholder(a) })
	view.Reservations, view.Clients = reserved.Reservations, clients[:min(len(clients), maxAttached)]
	view.MoreAttached = reserved.TotalCount + len(clients) - len(view.Reservations) - len(view.Clients)
	if len(clients) > 0 {
		if view.Nodes, err = v.nodes(ctx); err != nil {
			return err
		}
	}
	if v.Admin && view.Move == nil {
		pools, err := v.destinations(ctx, view.FileInfo)
		if err != nil {
			return err
		}
		view.Movable = len(pools) > 0
	}
	return view.fetchSnapshots(ctx, v)
}

// fetchSnapshots lists the snapshots, including those that the system created, newest first.
func (view *volumeView) fetchSnapshots(ctx context.Context, v *visitor) (err error) {
	spaces := make(map[string]client.SnapshotSpace)
	for _, s := range view.Taken.Snapshots {
		spaces[s.UUID] = s
	}
	var rows []snapshotRow
	for s, err := range client.All(func(p client.Page) ([]client.Snapshot, error) {
		reply, err := v.api.GetFileSnapshotInfo(ctx, client.SnapshotInfoRequest{User: v.user(), File: view.File, Made: true, Page: p})
		return reply.Snapshots, err
	}) {
		if err != nil {
			return err
		}
		rows = append(rows, snapshotRow{Snapshot: s, Frees: spaces[s.UUID].Free(), Clones: spaces[s.UUID].Clones})
	}
	for i := range rows {
		rows[i].age = len(rows) - 1 - i
	}
	view.Snapshots, err = snapshotColumns.arrange(view.List, each(rows))
	return err
}
