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

// overview renders the cluster's health, nodes, pools and graphs.
func (p *page) overview(w http.ResponseWriter, r *http.Request, v *visitor) {
	now, evidence, err := p.observer.Look(r.Context(), v.api)
	if err != nil {
		p.fail(w, r, v, err)
		return
	}
	body := newOverview(now, evidence)
	if r.FormValue("explain") == "risk" {
		body.explainRisk()
	}
	body.Graphs = v.graphs(r, client.HistoryRequest{})
	p.show(w, r, http.StatusOK, "overview", view{Title: "Overview", At: "/nodes", Visitor: v, Body: body})
}

// roles lists the chunkservers and metadata servers, which the overview presents as drives and nodes.
func (p *page) roles(w http.ResponseWriter, r *http.Request, v *visitor) {
	now, _, err := p.observer.Look(r.Context(), v.api)
	if err != nil {
		p.fail(w, r, v, err)
		return
	}
	p.show(w, r, http.StatusOK, "roles", view{Title: "Details for experts", At: "/nodes", Visitor: v, Body: now})
}

// overviewView is the data of the overview.
type overviewView struct {
	*overview.Cluster
	Well         bool      // there are no warnings or problems
	Findings     []finding // the most urgent problems and warnings
	MoreFindings []finding // the others, and all notes
	Unfolded     bool      // MoreFindings are visible without a click
	Progress     *doctor.Progress
	RebuildLimit uint64          // bytes per second, if one applies to the running rebuild
	Restart      *client.Restart // nil unless a rolling restart is running

	MayFail  int // metadata servers that can still fail without loss of the quorum
	Nodes    nodeList
	Replicas map[uint64]replicaCounts // by chunkserver ID

	All        overview.Rate
	Used, Free uint64 // bytes, on all drives
	Promised   uint64 // provisioned bytes
	Taken      uint64 // bytes used by volumes and snapshots before replication; 0 if unknown
	Graphs     *graphs
	MoreTasks  int // background tasks that are not shown
	MoreMoves  int // moves that are not shown
	MoreOpen   int // attachments that are not shown

	Machines map[string]string // the machine of each disk, such as a job's runner, by the UUID of its reservation
}

const (
	// maxRows limits tables that grow with the cluster.
	maxRows = 50
	// maxFindings limits the findings that are not folded away, so that the nodes stay in view.
	maxFindings = 3
)

func newOverview(now *overview.Cluster, e *doctor.Evidence) overviewView {
	view := overviewView{
		Cluster: now, Progress: doctor.ProgressOf(now.Rebuild), RebuildLimit: e.Fleet.RebuildLimits.Rebalance,
		MayFail:  e.Servers.MayFail,
		Nodes:    slices.SortedFunc(slices.Values(e.Nodes.Nodes), byName(func(n client.Node) string { return n.Name })),
		Replicas: countReplicas(e.Pool.Copysets), Promised: e.Fleet.Promised, Taken: e.Fleet.Taken,
	}
	now.Pools = sortedPools(now.Pools)
	view.setFindings(doctor.Judge(e))
	if now.Rebuild != nil && now.Rebuild.Missing {
		view.RebuildLimit = e.Fleet.RebuildLimits.Rebuild
	}
	if r := e.Nodes.Restart; r != nil && len(r.Pending) > 0 && r.Failure == "" {
		view.Restart = r
	}
	for _, c := range now.Chunkservers {
		view.All = view.All.Plus(c.Rate)
		view.Used += c.Used
		view.Free += c.Free
	}
	view.Machines = make(map[string]string, len(e.Open.Reservations))
	for _, r := range e.Open.Reservations {
		view.Machines[r.UUID] = r.Machine
	}
	view.MoreTasks, now.Jobs = cut(now.Jobs)
	view.MoreMoves, now.Moves = cut(now.Moves)
	view.MoreOpen, now.Attachments = cut(now.Attachments)
	return view
}

func (v *overviewView) setFindings(all []doctor.Finding) {
	v.Well = doctor.Healthy(all)
	for _, f := range all {
		switch {
		case v.Progress != nil && f.What == v.Progress.String(): // the rebuild has its own card
		case f.Severity != doctor.Note && len(v.Findings) < maxFindings:
			v.Findings = append(v.Findings, finding{f, len(v.Findings) == 0})
		default:
			v.MoreFindings = append(v.MoreFindings, finding{f, false})
		}
	}
}

// explainRisk unfolds the findings about the redundancy of pools.
func (v *overviewView) explainRisk() {
	for _, findings := range [][]finding{v.Findings, v.MoreFindings} {
		for i, f := range findings {
			findings[i].Open = f.ConcernsPools()
		}
	}
	v.Unfolded = slices.ContainsFunc(v.MoreFindings, func(f finding) bool { return f.Open })
}

// replicaCounts summarizes the replicas on one drive. Stale includes those that are resyncing.
type replicaCounts struct{ All, Stale, Resyncing int }

func countReplicas(copysets []client.Copyset) map[uint64]replicaCounts {
	drives := make(map[uint64]replicaCounts)
	for _, set := range copysets {
		for _, m := range set.Members {
			counts := drives[m.Chunkserver]
			counts.All++
			if m.State != client.MemberInSync {
				counts.Stale++
			}
			if m.State == client.MemberSyncing {
				counts.Resyncing++
			}
			drives[m.Chunkserver] = counts
		}
	}
	return drives
}

// cut returns the number of rows beyond maxRows, and the rows up to it.
func cut[T any](rows []T) (more int, shown []T) {
	n := min(len(rows), maxRows)
	return len(rows) - n, rows[:n]
}
