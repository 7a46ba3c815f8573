package nodes

import (
	"slices"
	"testing"
	"time"

	"github.com/localsnap/localsnap/chunkserver/inventory"
)

// The roles and notices of a machine show that it runs, although its reports have stopped.
func TestNodeRunsWithoutReporting(t *testing.T) {
	r := newRig(t)
	report := inventory.Report{Name: "w", Address: "w:5555", Server: "w", Gateway: "g", Clock: r.now.Add(time.Hour)}
	var gateways []Gateway
	after := func(d time.Duration) inventory.NodeStatus {
		for end := r.now.Add(d); r.now.Before(end); r.now = r.now.Add(100 * time.Millisecond) {
			r.fleet.Stir(r.now)
		}
		nodes := r.View(r.now, r.state.State(), r.fleet, gateways).Status().Nodes
		return nodes[slices.IndexFunc(nodes, func(n inventory.NodeStatus) bool { return n.Name == "w" })]
	}
	want := func(d time.Duration, runs bool, when string) {
		t.Helper()
		if got := after(d); (got.Unreported > 0) != runs {
			t.Errorf("%s: %+v", when, got)
		}
	}
	wantState := func(state, when string) {
		t.Helper()
		if got := after(0); got.State != state || !got.Up && got.Unreported == 0 && state == "up" {
			t.Errorf("%s, the node is not %s: %+v", when, state, got)
		}
	}
	r.report(report)
	if got := after(0).ClockOffset; got == nil || *got != time.Hour {
		t.Errorf("the offset of the clock is %v", got)
	}
	r.Servers = []Server{{ID: "w", Host: "w", Healthy: true}}
	want(maxAfterlife, false, "while the poll of its server may be stale")
	wantState("up", "while the poll of its server may be stale")
	want(time.Second, true, "with a healthy server")
	wantState("up", "with a healthy server")
	r.Servers = nil
	want(0, false, "without roles")
	wantState("down", "without roles")
	gateways = []Gateway{{ID: "g", Host: "w"}}
	want(0, true, "with a gateway")
	gateways = []Gateway{{ID: "g", Host: "w", Silent: time.Minute}, {ID: "separate", Host: "w"}}
	want(0, false, "with a silent gateway, and one of another process")

	notice := inventory.Notice{Name: "w", Address: "w:5555", Clock: r.now.Add(-time.Hour), Fault: "a fault", Rejects: true}
	if r.Note(r.now, r.state.State(), inventory.Sender{Name: "m1"}, notice) == nil {
		t.Error("another machine has sent a notice for the node")
	}
	if r.Note(r.now, r.state.State(), inventory.Sender{}, inventory.Notice{Name: "unknown"}) == nil {
		t.Error("the leader stores notices under any name")
	}
	r.apply(nil, r.Note(r.now, r.state.State(), inventory.Sender{Name: "w"}, notice))
	if got := after(noticeLife); got.Fault != notice.Fault || !got.RejectsCertificates || *got.ClockOffset != -time.Hour {
		t.Errorf("with a notice: %+v", got)
	}
	want(time.Second, false, "with an old notice")
	r.apply(nil, r.Note(r.now, r.state.State(), inventory.Sender{Name: "w"}, notice))
	r.report(report)
	want(maxAfterlife+time.Second, false, "with a notice from before the last report")

	// A new leader has had no report either, and the notice is all that it knows.
	r.report(report)
	r.apply(nil, r.Note(r.now, r.state.State(), inventory.Sender{Name: "w"}, notice))
	want(Silence+time.Second, true, "soon after a notice")
	wantState("up", "soon after a notice")
}
