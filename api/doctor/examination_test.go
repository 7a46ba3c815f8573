package doctor

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/localsnap/localsnap/api/client"
)

func advises(found []Finding, which func(Action) bool) bool {
	return slices.ContainsFunc(found, func(f Finding) bool { return slices.ContainsFunc(f.Actions, which) })
}

// These states last for some seconds after a crash, or after the rebuild of an index.
func TestFreshEvidenceAdvisesToWait(t *testing.T) {
	t.Parallel()
	waits := func(a Action) bool { return a.Do == Wait }
	acts := func(a Action) bool { return a.Do != Wait }
	for check, plant := range map[string]func(*Evidence){
		"drives":     func(e *Evidence) { e.Nodes.Nodes[0].Drives[0].State = client.DriveStarting },
		"links":      func(e *Evidence) { e.Fleet.Chunkservers[0].Unreachable = []uint64{2} },
		"corruption": func(e *Evidence) { e.Fleet.Chunkservers[0].Search = &client.Search{Left: 9} },
		"lost-data":  func(e *Evidence) { e.Fleet.Unreadable = []client.UnreadableRange{{File: "/a", Retained: true}} },
		"rolled-back": func(e *Evidence) {
			e.Fleet.Chunkservers[0].Behind, e.Fleet.Chunkservers[1].Behind = []uint64{0}, []uint64{0}
			e.Fleet.Chunkservers[2].Connected = false
		},
	} {
		e := onNodes(systemd)
		plant(e)
		if found := aged(check, e, 5*time.Second); !advises(found, waits) || advises(found, acts) {
			t.Errorf("%s, after five seconds: %+v", check, found)
		}
	}
}

func TestWaitingIsNotEnoughIfAllMembersLackWrites(t *testing.T) {
	t.Parallel()
	e := onNodes(systemd)
	for i := range e.Fleet.Chunkservers {
		e.Fleet.Chunkservers[i].Behind = []uint64{0}
	}
	if found := aged("rolled-back", e, time.Second); len(found) != 1 || strings.Contains(found[0].Why, "waiting is enough") {
		t.Errorf("after one second: %+v", found)
	}
}

func TestCrashOfANodeBlamesNoDrive(t *testing.T) {
	t.Parallel()
	e := onNodes(systemd)
	c := &e.Fleet.Chunkservers[0]
	c.Connected, e.Nodes.Nodes[0].Drives[0].State = false, client.DriveDown
	for away, waits := range map[uint64]bool{1e6: true, 9e6: false} {
		c.Away = away
		if found := judgeBy("drives", e); len(found) != 1 || (found[0].Do == checkAgain.String()) != waits {
			t.Errorf("after %v: %+v", micros(away), found)
		}
	}
}
