package nodes

import (
	"testing"
	"time"

	"github.com/localsnap/localsnap/chunkserver/inventory"
)

// m1 leads. Each letter is one second of a node: h if its roles are heard, u if not, r for u after a restart, and a dash
// if it sends no report.
func TestControlIsBlocked(t *testing.T) {
	for _, tt := range []struct {
		name, m2, m3 string
		want         bool
	}{
		{"no fault", "hhhhhh", "hhhhhh", false},
		{"the port is blocked", "hhhhhu", "hhhhhu", true},
		{"it was blocked before the term", "uuuu", "uuuu", true},
		{"the term is new", "uuu", "uuu", false},
		{"one node is cut off", "uuuuuu", "hhhhhh", false},
		{"both nodes have restarted", "hhhhru", "hhhhru", false},
		{"both have returned from a partition", "h-----uu", "h-----uu", false},
		{"one is down, and the other blocked", "h-----", "hhhhhu", true},
		{"both are down", "u-----", "u-----", false},
	} {
		var tracker Tracker
		now := time.Unix(1e9, 0)
		processes := make(map[string]string)
		for second := range len(tt.m2) {
			now = now.Add(time.Second)
			for name, state := range map[string]byte{"m1": 'h', "m2": tt.m2[second], "m3": tt.m3[second]} {
				if state == 'r' {
					processes[name] = "new"
				}
				if state != '-' {
					r := inventory.Report{Name: name, Server: name, Process: processes[name]}
					tracker.Receive(now, r)
					tracker.NoteControl(now, r, state == 'h')
				}
			}
		}

		if got := tracker.ControlIsBlocked(now, "m1"); got != tt.want {
			t.Errorf("%s: got %t", tt.name, got)
		}
	}
}
