package nodes

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/localsnap/localsnap/chunkserver/inventory"
	"github.com/localsnap/localsnap/fsm"
)

// The server of m3 has returned and receives heartbeats, but Raft sends it no entries yet.
func TestServerCountsOnceItHasCaughtUp(t *testing.T) {
	r := newRig(t)
	for i, store := range r.stores {
		name := fmt.Sprint("m", i+1)
		report := reportOf(name, store)
		report.Server, report.Manager, report.Process = name, "systemd", "second"
		r.report(report)
		r.Servers = append(r.Servers, Server{ID: name, Host: name, Voter: true, Leader: i == 0, Healthy: true})
	}

	for _, catchingUp := range []bool{true, false} {
		r.Servers[2].CatchingUp = catchingUp
		why := ""
		if catchingUp {
			why = "wait until the metadata server of m3 has caught up"
		}

		r.want(inventory.Job{Kind: inventory.Maintain, Name: "m2", Duration: time.Hour}, why)
		r.want(inventory.Job{Kind: inventory.Restart}, why)
		v := r.view()
		if err := v.checkServerRemoval(v.node("m2"), fsm.DegradingRemoval, 0); (err != nil) != catchingUp || !strings.Contains(reason(err), why) {
			t.Errorf("the removal of m2 returns %v, want %q", err, why)
		}
		if awaited := v.awaitsReturn(v.node("m3")); (awaited != "") != catchingUp {
			t.Errorf("m3 is catching up: %v, and a restart reports %q", catchingUp, awaited)
		}
	}
}
