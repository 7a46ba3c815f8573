package page

import (
	"context"
	"net/http"
	"time"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/api/overview"
)

// graphs is the data of the template "graphs", which shows the history of one subject.
type graphs struct {
	window
	client.HistoryReply
	Fault          string // why there is no history
	Earlier, Later string // addresses of the adjacent periods
	Ranking        string // address of the page that ranks volumes and drives in this period; empty to omit the link

	Graphs    []graph
	Axis      []axisMark
	Outages   []band // all of them, however many marks there are
	MoreMarks int    // those that Marks and Axis omit
}

// graphs returns the graphs of the subject of request, in the period that r selects. A failure affects only the graphs,
// and not the rest of the page.
func (v *visitor) graphs(r *http.Request, request client.HistoryRequest) *graphs {
	w, err := parseWindow(r.URL)
	g := &graphs{window: w}
	if err == nil {
		request.User, request.HistoryPeriod = v.user(), w.request()
		g.HistoryReply, err = v.api.GetHistory(r.Context(), request)
	}
	if err != nil {
		g.Fault = reason(err)
		return g
	}
	g.Earlier, g.Later = w.neighbors(g.To/1e6, uint64(time.Now().Unix()))
	if v.Admin {
		g.Ranking = w.Link("/history")
	}
	g.Outages = placeOutages(g.HistoryReply)
	if len(g.Points) > 0 || len(g.Outages) > 0 {
		g.Graphs = plotAll(g.HistoryReply, request)
	}
	g.Marks, g.MoreMarks = limitMarks(g.Marks)
	g.Axis = placeMarks(g.HistoryReply)
	return g
}

// latestRates returns the recent I/O rates of the visitor's active volumes by their IDs. It returns none if the
// history is unavailable.
func (v *visitor) latestRates(ctx context.Context) map[string]overview.Rate {
	const seconds, volumes = 30, 500
	request := client.RankingRequest{User: v.user(), HistoryPeriod: client.HistoryPeriod{Seconds: seconds}, Limit: volumes}
	ranking, _ := v.api.GetRanking(ctx, request)
	rates := make(map[string]overview.Rate)
	for _, volume := range ranking.Volumes {
		if r := volume.Rate; r != nil {
			rates[volume.ID] = overview.Rate{ReadsPerSecond: r.Reads, ReadBytesPerSecond: r.ReadBytes, WritesPerSecond: r.Writes, WrittenBytesPerSecond: r.WrittenBytes}
		}
	}
	return rates
}

// historyView is the data of the page that explains a period.
type historyView struct {
	window
	client.RankingReply
	Pool   string // whose graphs are shown; empty for the cluster
	Pools  []client.Pool
	Graphs *graphs // nil for users
}

// history shows the graphs of the cluster or a pool, the busiest volumes and the slowest drives. Users see only the
// table of their volumes.
func (p *page) history(w http.ResponseWriter, r *http.Request, v *visitor) {
	window, err := parseWindow(r.URL)
	if err != nil {
		p.show(w, r, http.StatusBadRequest, "failure", view{Title: "Request failed", Visitor: v, Body: err.Error()})
		return
	}
	body := historyView{window: window, Pool: r.FormValue("pool")}
	body.RankingReply, err = v.api.GetRanking(r.Context(), client.RankingRequest{User: v.user(), HistoryPeriod: window.request(), ByImage: true})
	for i, d := range body.Drives {
		body.Drives[i].Rate = allWrites(d.Rate)
	}
	if err == nil && v.Admin {
		body.Pools, err = v.pools(r.Context())
		body.Graphs = v.graphs(r, client.HistoryRequest{Pool: body.Pool})
		body.Graphs.Ranking = ""
	}
	if err != nil {
		p.fail(w, r, v, err)
		return
	}
	p.show(w, r, http.StatusOK, "history", view{Title: "History", At: "/history", Visitor: v, Body: body})
}
