package page

import (
	"net/http"
	"slices"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/api/doctor"
	"github.com/localsnap/localsnap/api/overview"
)

// start redirects to the visitor's home page.
func (p *page) start(w http.ResponseWriter, r *http.Request, v *visitor) {
	to := "/volumes"
	if v.Admin {
		to = "/nodes"
	}
	http.Redirect(w, r, to, http.StatusSeeOther)
}

// cluster renders the cluster's status, as localsnap top and doctor report it.
func (p *page) cluster(w http.ResponseWriter, r *http.Request, v *visitor) {
	now, evidence, err := p.observer.Look(r.Context(), v.api)
	if err != nil {
		p.fail(w, r, v, err)
		return
	}
	body := newClusterView(now, evidence)
	body.Graphs = clusterGraphs(now.Time, p.history.recent(now.Time))
	p.show(w, r, http.StatusOK, "cluster", view{Title: "Cluster", At: "/cluster", Visitor: v, Body: body})
}

// clusterView is the data of the cluster page.
type clusterView struct {
	*overview.Cluster
	Graphs       []graph
	Progress     *doctor.Progress
	RebuildLimit uint64 // bytes per second, if one applies to the running rebuild
	PoolTable    poolsView
	Findings     []doctor.Finding
	Well         bool // there are no warnings or problems
	All          overview.Rate
	Used, Free   uint64 // bytes, on all disks
	Promised     uint64 // provisioned bytes
	Taken        uint64 // bytes used by volumes and snapshots before replication; 0 if unknown
	Lacking      []client.Copyset
	MoreLack     int // degraded copysets that are not shown
	MoreJobs     int // jobs that are not shown
	MoreOpen     int // attachments that are not shown
}

// maxRows limits tables that grow with the cluster.
const maxRows = 50

func newClusterView(now *overview.Cluster, e *doctor.Evidence) clusterView {
	view := clusterView{Cluster: now, Findings: doctor.Judge(e), Promised: e.Fleet.Promised, Taken: e.Fleet.Taken, PoolTable: poolsView{now.Pools, true}}
	if view.Progress = doctor.ProgressOf(now.Rebuild); view.Progress != nil { // it has its own card
		view.Findings = slices.DeleteFunc(view.Findings, func(f doctor.Finding) bool { return f.What == view.Progress.String() })
		view.RebuildLimit = e.Fleet.RebuildLimits.Rebalance
		if now.Rebuild.Missing {
			view.RebuildLimit = e.Fleet.RebuildLimits.Rebuild
		}
	}
	view.Well = doctor.Healthy(view.Findings)
	for _, c := range now.Chunkservers {
		view.All = view.All.Plus(c.Rate)
		view.Used += c.Used
		view.Free += c.Free
	}
	for _, s := range e.Pool.Copysets {
		if overview.Lacking(s) {
			view.Lacking = append(view.Lacking, s)
		}
	}
	view.MoreLack, view.Lacking = cut(view.Lacking)
	view.MoreJobs, now.Jobs = cut(now.Jobs)
	view.MoreOpen, now.Attachments = cut(now.Attachments)
	return view
}

// cut returns the number of rows beyond maxRows, and the rows up to it.
func cut[T any](rows []T) (more int, shown []T) {
	n := min(len(rows), maxRows)
	return len(rows) - n, rows[:n]
}
