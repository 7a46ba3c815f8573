package page

import (
	"cmp"
	"context"
	"net/http"
	"regexp"
	"slices"
	"strings"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/api/overview"
)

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

var fileColumns = columns[client.FileInfo]{
	text: func(f client.FileInfo) []string { return []string{f.File, f.User, f.Label, poolOf(f)} },
	orders: map[string]func(a, b client.FileInfo) int{
		"name":    byName(func(f client.FileInfo) string { return f.File }),
		"size":    by(func(f client.FileInfo) uint64 { return f.FileLength }),
		"used":    by(func(f client.FileInfo) uint64 { return cmp.Or(f.Space, &client.Space{}).Used }),
		"pool":    byName(poolOf),
		"backup":  by(func(f client.FileInfo) uint64 { return backupOf(f).Time }),
		"owner":   byName(func(f client.FileInfo) string { return f.User }),
		"created": by(func(f client.FileInfo) uint64 { return f.Time }),
	},
}

type volumesView struct {
	Dir    string
	Crumbs []crumb
	List   *listing
	Files  []client.FileInfo
	Flat   bool // these are the volumes of all directories
	Trash  bool // these are deleted volumes

	Shared *shareTable // the images that others share with the visitor; only on the first page

	Attached map[string][]string      // where each volume is attached, by path
	Rates    map[string]overview.Rate // of the active volumes, by ID
}

// isFirstPage reports whether v is the page at which a user starts.
func (v volumesView) isFirstPage() bool { return v.Flat && !v.List.Narrowed() && v.List.from == 0 }

// Prefix returns the directory with a trailing slash, which is how the path of a new volume begins.
func (v volumesView) Prefix() string { return strings.TrimSuffix(v.Dir, "/") + "/" }

// Relative returns a path relative to the directory.
func (v volumesView) Relative(file string) string { return strings.TrimPrefix(file, v.Prefix()) }

// copyPath matches the path that package disk gives to the clone through which it attaches a snapshot.
var copyPath = regexp.MustCompile(`/copy-[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}$`)

// temporary reports whether a volume is deleted when its disk is detached.
func temporary(file string) bool { return copyPath.MatchString(file) }

// CommonRisk returns the risk that several volumes have, if all rows have the same. The page then states it once, so that
// it does not hide what is unusual about a volume.
func (v volumesView) CommonRisk() string {
	volumes := slices.DeleteFunc(slices.Clone(v.Files), func(f client.FileInfo) bool { return f.Type != client.Volume })
	if len(volumes) < 2 || v.Trash {
		return ""
	}

	risk := volumes[0].Risk
	differs := func(f client.FileInfo) bool { return f.Health != client.VolumeAtRisk || f.Risk != risk || f.DataLost }
	if slices.ContainsFunc(volumes, differs) {
		return ""
	}
	return risk
}

// BackedUp reports whether the table needs a column for backups.
func (v volumesView) BackedUp() bool {
	return slices.ContainsFunc(v.Files, func(f client.FileInfo) bool { return f.Backup != nil })
}

// volumes lists all volumes, or the directory that the parameter dir names.
func (p *page) volumes(w http.ResponseWriter, r *http.Request, v *visitor) {
	dir := cmp.Or(r.FormValue("dir"), "/")
	body := volumesView{Dir: dir, Crumbs: crumbs(dir), Flat: r.FormValue("dir") == "", Trash: dir == client.RecycleBin, Rates: v.latestRates(r.Context())}
	var err error
	if body.Flat {
		body.List = newListing(r)
		body.Files, err = v.allVolumes(r, body.List)
	} else {
		body.List = newListing(r, "dir", dir)
		body.Files, err = v.directory(r.Context(), dir, body.List)
	}
	if err == nil && body.isFirstPage() && !v.Admin {
		scan := new(listing)
		body.Shared, err = p.sharedImages(r, v, scan)
		body.List.others = scan.Scanned
	}
	if err == nil {
		body.Attached, err = v.attached(r.Context())
	}
	if err != nil {
		p.fail(w, r, v, err)
		return
	}
	p.show(w, r, http.StatusOK, "volumes", view{Title: "Volumes", At: "/volumes", Visitor: v, Body: body})
}

// allVolumes returns the volumes that l selects, from all directories but the recycle bin. It adds the filters to l.
func (v *visitor) allVolumes(r *http.Request, l *listing) ([]client.FileInfo, error) {
	pool := l.addFilter(r, "pool", "Pool", "All pools")
	owner := l.addFilter(r, "owner", "Owner", "All owners")
	health := l.addFilter(r, "health", "Health", "Any health", healthOptions...)
	columns := fileColumns
	columns.hidden = func(f client.FileInfo) bool {
		if f.Type != client.Volume {
			return true
		}
		// Call both filters for every volume, because admits also collects the values that its menu offers.
		inPool := pool.admits(poolOf(f))
		owned := owner.admits(f.User)
		return !inPool || !owned || !hasHealth(f, health.Value)
	}
	rows, err := columns.arrange(l, client.Walk("/", v.lister(r.Context())))
	pool.offerSeen()
	owner.offerSeen()
	return rows, err
}

var healthOptions = []option{
	{string(client.VolumeHealthy), "Healthy"}, {"unhealthy", "Not healthy"}, {string(client.VolumeAtRisk), "At risk"},
	{string(client.VolumeFull), "Full"}, {string(client.VolumeUnavailable), "Unavailable"}, {"data-lost", "Data lost"},
}

// hasHealth reports whether a volume matches one of healthOptions. Every volume matches "".
func hasHealth(f client.FileInfo, choice string) bool {
	healthy := f.Health == client.VolumeHealthy && !f.DataLost
	switch choice {
	case "":
		return true
	case string(client.VolumeHealthy):
		return healthy
	case "unhealthy":
		return !healthy
	case "data-lost":
		return f.DataLost
	}
	return string(f.Health) == choice
}

// directory returns the entries of a directory that l selects. A search includes the subdirectories.
func (v *visitor) directory(ctx context.Context, dir string, l *listing) ([]client.FileInfo, error) {
	columns, list := fileColumns, v.lister(ctx)
	columns.hidden = func(f client.FileInfo) bool { return f.File == client.RecycleBin } // it has its own tab
	if l.Query != "" {
		return columns.arrange(l, client.Walk(dir, list))
	}

	first := max(0, l.from-seamReach)
	around := client.Page{Offset: uint64(first), Limit: uint64(l.from - first + pageRows + 1)}
	reply, err := v.api.ListFile(ctx, client.ListFileRequest{User: v.user(), Dir: dir, Page: around})
	if err != nil {
		return nil, err
	}
	if l.Sort == "" && reply.TotalCount > maxSorted { // one query suffices, so no bound of a scan hides the last pages
		l.Total = reply.TotalCount
		return slices.DeleteFunc(columns.visibleRows(l, reply.FileInfos, first), columns.hidden), nil
	}
	return columns.arrange(l, client.All(func(p client.Page) ([]client.FileInfo, error) { return list(dir, p) }))
}

// attached returns the machines on which the visitor's volumes, or their snapshots, are attached. Only
// administrators see the node of an NBD client's gateway.
func (v *visitor) attached(ctx context.Context) (map[string][]string, error) {
	places := make(map[string][]string)
	add := func(file, place string) {
		if !slices.Contains(places[file], place) {
			places[file] = append(places[file], place)
		}
	}
	for r, err := range client.All(func(p client.Page) ([]client.Reservation, error) {
		reply, err := v.api.GetReservations(ctx, client.ReservationsRequest{User: v.user(), Page: p})
		return reply.Reservations, err
	}) {
		if err != nil {
			return places, err
		}
		if r.Parked {
			add(r.File, "parked")
		} else {
			add(r.File, "disk on "+r.Machine)
		}
	}
	open, err := v.api.GetAttachments(ctx, client.VolumeAttachmentsRequest{User: v.user()})
	var nodes nodeList
	if err == nil && len(open.Attachments) > 0 {
		nodes, err = v.nodes(ctx)
	}
	for _, a := range open.Attachments {
		if a.Reservation != "" {
			continue
		}
		place := "NBD"
		if node := nodes.OfGateway(a.Gateway); node != "" {
			place += " at " + node
		}
		add(a.File, place)
	}
	return places, err
}

// lister returns a function that fetches one page of a directory.
func (v *visitor) lister(ctx context.Context) func(string, client.Page) ([]client.FileInfo, error) {
	return func(dir string, p client.Page) ([]client.FileInfo, error) {
		reply, err := v.api.ListFile(ctx, client.ListFileRequest{User: v.user(), Dir: dir, Page: p})
		return reply.FileInfos, err
	}
}
