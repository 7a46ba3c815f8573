package page

import (
	"context"
	"net/http"
	"net/url"
	"path"
	"slices"
	"strconv"
	"strings"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/fsm"
)

// pageRows is the number of volumes or snapshots per page.
const pageRows = 50

// pager describes the visible part of a list and links to its neighbors.
type pager struct {
	First, Last, Total int
	Previous, Next     string // URLs; empty at either end
}

// offset returns the index of the first row that r asks for.
func offset(r *http.Request) uint64 {
	n, _ := strconv.ParseUint(r.FormValue("from"), 10, 32)
	return n
}

func newPager(at string, r *http.Request, rows, total int, pairs ...string) pager {
	from := int(offset(r))
	p := pager{First: from + 1, Last: from + rows, Total: total}
	to := func(offset int) string { return link(at, append(pairs, "from", strconv.Itoa(offset))...) }
	if from > 0 {
		p.Previous = to(max(0, from-pageRows))
	}
	if p.Last < total {
		p.Next = to(p.Last)
	}
	return p
}

// crumb is one directory in the breadcrumb trail.
type crumb struct{ Name, Path string }

// crumbs returns the trail from the root to dir.
func crumbs(dir string) []crumb {
	list := []crumb{{"/", "/"}}
	for at := 1; at < len(dir); {
		end := strings.IndexByte(dir[at:], '/')
		if end < 0 {
			end = len(dir) - at
		}
		list = append(list, crumb{dir[at : at+end], dir[:at+end]})
		at += end + 1
	}
	return list
}

type volumesView struct {
	Dir    string
	Crumbs []crumb
	Files  []client.FileInfo
	Pager  pager
	Trash  bool // these are deleted volumes
}

// Prefix returns the directory with a trailing slash, which is how the path of a new volume begins.
func (v volumesView) Prefix() string { return strings.TrimSuffix(v.Dir, "/") + "/" }

// volumes lists a directory.
func (p *page) volumes(w http.ResponseWriter, r *http.Request, v *visitor) {
	dir := r.FormValue("dir")
	if dir == "" {
		dir = "/"
	}
	reply, err := v.api.ListFile(r.Context(), client.ListFileRequest{User: v.user(), Dir: dir, Page: client.Page{Limit: pageRows, Offset: offset(r)}})
	if err != nil {
		p.fail(w, r, v, err)
		return
	}
	p.show(w, r, http.StatusOK, "volumes", view{Title: "Volumes", At: "/volumes", Visitor: v, Body: volumesView{
		Dir: dir, Crumbs: crumbs(dir), Files: reply.FileInfos, Trash: dir == fsm.RecycleBin,
		Pager: newPager("/volumes", r, len(reply.FileInfos), reply.TotalCount, "dir", dir),
	}})
}

type volumeView struct {
	client.FileInfo
	Crumbs       []crumb
	Snapshots    []client.Snapshot
	Pager        pager
	Picture      picture
	More         bool // the picture omits some clones
	Reservations []client.Reservation
	Trash        bool
	Taken        client.VolumeSpace
}

// Frees returns the bytes freed by deleting the snapshot with the given UUID.
func (v *volumeView) Frees(snapshot string) uint64 {
	for _, s := range v.Taken.Snapshots {
		if s.UUID == snapshot {
			return s.Free()
		}
	}
	return 0
}

// URI returns the volume's NBD URI, with a placeholder for the gateway.
func (v *volumeView) URI() string {
	names := strings.Split(v.File, "/")
	for i, name := range names {
		names[i] = url.PathEscape(name)
	}
	return "nbd://GATEWAY:10809/" + strings.Join(names, "/")
}

// inTrash reports whether file is the path of a deleted volume.
func inTrash(file string) bool { return strings.HasPrefix(file, fsm.RecycleBin+"/") }

// volume shows one volume.
func (p *page) volume(w http.ResponseWriter, r *http.Request, v *visitor) {
	file := r.FormValue("file")
	view := view{Title: shown(path.Base(file)), At: "/volumes", Visitor: v}
	body, err := v.look(r, file)
	if err != nil {
		p.fail(w, r, v, err)
		return
	}
	view.Body = body
	p.show(w, r, http.StatusOK, "volume", view)
}

// look fetches the data of a volume's page.
func (v *visitor) look(r *http.Request, file string) (*volumeView, error) {
	ctx, user := r.Context(), v.user()
	family, err := v.api.GetFamily(ctx, client.FamilyRequest{User: user, File: file})
	if err != nil {
		return nil, err
	}
	view := &volumeView{Crumbs: crumbs(path.Dir(file)), More: family.More, Trash: inTrash(file)}
	for _, relative := range family.Family {
		if relative.File == file {
			view.FileInfo = relative.FileInfo
		}
	}
	// The picture shows only users' snapshots. The table also has those that the system created.
	own, latest, err := v.snapshots(ctx, file, false, 0, maxDots)
	if err != nil {
		return nil, err
	}
	view.Picture = draw(file, family.Family, latest, own)
	all, snapshots, err := v.snapshots(ctx, file, true, int(offset(r)), pageRows)
	if err != nil {
		return nil, err
	}
	slices.Reverse(snapshots)
	view.Snapshots = snapshots
	view.Pager = newPager("/volume", r, len(snapshots), all, "file", file)
	space, err := v.api.GetSpace(ctx, client.SpaceRequest{User: user, File: file})
	if err != nil && !client.Refused(err, client.BadRequest) { // an older leader lacks GetSpace
		return nil, err
	}
	view.Taken = space.VolumeSpace
	reserved, err := v.api.GetReservations(ctx, client.ReservationsRequest{User: user, File: file, Page: client.Page{Limit: pageRows}})
	view.Reservations = reserved.Reservations
	return view, err
}

// snapshots returns up to most of a volume's snapshots, oldest first, after skipping the newer
// newest ones, and the total count. made includes the snapshots that the system created.
func (v *visitor) snapshots(ctx context.Context, file string, made bool, newer, most int) (total int, latest []client.Snapshot, err error) {
	request := client.SnapshotInfoRequest{User: v.user(), File: file, Made: made, Page: client.Page{Limit: 1}}
	count, err := v.api.GetFileSnapshotInfo(ctx, request)
	end := count.TotalCount - newer
	if err != nil || end <= 0 {
		return count.TotalCount, nil, err
	}
	from := max(0, end-most)
	request.Page = client.Page{Limit: uint64(end - from), Offset: uint64(from)}
	reply, err := v.api.GetFileSnapshotInfo(ctx, request)
	return count.TotalCount, reply.Snapshots, err
}
