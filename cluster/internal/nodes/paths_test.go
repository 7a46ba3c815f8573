package nodes

import (
	"net/netip"
	"strings"
	"testing"

	"github.com/localsnap/localsnap/chunkserver/inventory"
)

// pathReport returns the report of a node with a server. Its text lists the peers, each with "!" if the main path has
// failed. "isolated" is that flag, and "none" stands for a node without storage addresses.
func pathReport(name, text string) inventory.Report {
	r := inventory.Report{Name: name, Server: name, Address: name + ":5555"}
	if text == "none" {
		return r
	}
	r.Network = &inventory.Network{Storage: []netip.Addr{netip.MustParseAddr("10.10.0." + name[1:])}}
	for word := range strings.FieldsSeq(text) {
		peer, failed := strings.CutSuffix(word, "!")
		main := inventory.NetworkPath{Node: peer, Address: peer, State: inventory.PathUp}
		if failed {
			main.State = inventory.PathFailed
		}
		if word == "isolated" {
			r.Network.Isolated = true
			continue
		}
		r.Network.Paths = append(r.Network.Paths, main, inventory.NetworkPath{Node: peer, State: inventory.PathUp, Storage: true})
	}
	return r
}

// m1 leads, and m2 has just reported.
func TestReachesMore(t *testing.T) {
	for _, tt := range []struct {
		name, m1, m2, m3 string // "" for no report
		late, want       bool   // late means that the term is older than Silence
	}{
		{"no fault", "m2 m3", "m1 m3", "m1 m2", true, false},
		{"the leader has lost the LAN", "isolated m2! m3!", "m1! m3", "m1! m2", true, true},
		{"a follower has lost it", "m2 m3!", "m1 m3!", "isolated m1! m2!", true, false},
		{"all have lost it", "isolated m2! m3!", "isolated m1! m3!", "isolated m1! m2!", true, false},
		{"the candidate does not reach all", "isolated m2! m3!", "m1!", "m1!", true, false},
		{"the leader is a witness", "none", "m3", "m2", true, false},
		{"a witness has lost a node", "none", "m3!", "m2", true, true},
		{"a new witness has lost a node", "", "m3!", "", false, true},
		{"a new witness has not heard all yet", "", "m3", "", false, false},
		{"a new leader has not heard itself yet", "", "m1 m3!", "", false, false},
		{"both of the leader's paths to a node have failed", "m2", "m1 m3", "", true, true},
		{"a node has just died", "m2", "m1 m3", "m1 m2", true, false},
		{"a node answers probes, but sends no reports", "m2 m3", "m1 m3", "", true, false},
	} {
		t.Run(tt.name, func(t *testing.T) {
			r := newRig(t)
			r.Servers = []Server{{ID: "m1", Host: "m1", Leader: true}}
			r.fleet.Since = r.now
			if tt.late {
				r.fleet.Since = r.now.Add(-2 * Silence)
			}
			for name, text := range map[string]string{"m1": tt.m1, "m2": tt.m2, "m3": tt.m3} {
				if text != "" {
					r.Receive(r.now, pathReport(name, text))
				}
			}
			if got := r.ReachesMore(r.now, r.fleet, "m1", pathReport("m2", tt.m2)); got != tt.want {
				t.Errorf("got %t", got)
			}
		})
	}
}

// A new leader must not make the nodes forget the addresses of one that it has not heard from.
func TestPeers(t *testing.T) {
	r := newRig(t)
	reports := []inventory.Report{pathReport("m1", "m2"), pathReport("m2", "m1"), pathReport("m3", "none")}
	for _, report := range reports {
		r.apply(r.Check(r.now, r.state.State(), r.fleet, inventory.Sender{}, report))
	}
	r.Receive(r.now, reports[0])
	r.Receive(r.now, reports[2])
	peers := r.Peers(r.now, r.state.State())
	if len(peers) != 3 || len(peers[0].Storage) != 1 || !peers[1].Unheard || peers[2].Unheard || peers[2].Storage != nil {
		t.Errorf("the peers are %v", peers)
	}
}
