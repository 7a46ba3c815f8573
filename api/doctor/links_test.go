package doctor

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/localsnap/localsnap/api/client"
)

// probed returns the evidence of three nodes with healthy links. m1 leads.
func probed() *Evidence {
	e := onNodes(systemd)
	for i := range e.Fleet.Chunkservers {
		c := &e.Fleet.Chunkservers[i]
		for _, to := range []uint64{c.ID%3 + 1, (c.ID+1)%3 + 1} {
			c.Links = append(c.Links, client.Link{To: to, Silent: 1e6, Settled: true, Rate: 950 * megabit})
		}
	}
	return e
}

// onLinks changes the links between two chunkservers. 0 stands for all.
func onLinks(from, to uint64, change func(*client.Link)) func(*Evidence) {
	return func(e *Evidence) {
		for _, c := range e.Fleet.Chunkservers {
			for i, l := range c.Links {
				if (from == 0 || from == c.ID) && (to == 0 || to == l.To) {
					change(&c.Links[i])
				}
			}
		}
	}
}

func leaveOutThird(e *Evidence) {
	e.Fleet.Chunkservers[2].Slow = true
	for _, set := range e.Pool.Copysets {
		set.Members[2].State = client.MemberOut
	}
}

func loseThird(e *Evidence) {
	leaveOutThird(e)
	n, c := &e.Nodes.Nodes[2], &e.Fleet.Chunkservers[2]
	n.Up, n.State, n.Drives[0].State = false, client.NodeDown, client.DriveDown
	c.Connected, c.Away, c.Links = false, 10e6, nil
	e.Servers.Servers[2].Connected = false
}

func TestNetworkIsNamed(t *testing.T) {
	t.Parallel()
	slow := func(l *client.Link) { l.Rate = 95 * megabit }
	lossy := func(l *client.Link) { l.Lossy, l.Loss = true, 0.01 }
	silent := func(l *client.Link) { l.Silent = 0 }
	queued := func(l *client.Link) { l.Queued = true }
	stalls := func(n int) func(*client.Link) { return func(l *client.Link) { l.Stalls = n } }
	carries := func(mbit uint64) func(*Evidence) {
		return onLinks(3, 0, func(l *client.Link) { l.Traffic = mbit * megabit })
	}
	in, out := onLinks(0, 3, slow), onLinks(3, 0, slow)
	apart := func(e *Evidence) {
		e.Fleet.Chunkservers[1].Unreachable, e.Fleet.Chunkservers[2].Unreachable = []uint64{3}, []uint64{2}
	}
	type plants = []func(*Evidence)
	for _, tt := range []struct {
		name  string
		plant plants
		want  string // the titles of all findings
	}{
		{"healthy", nil, ""},
		{"one stall", plants{onLinks(0, 3, stalls(1))}, ""},
		{"MTU", plants{onLinks(0, 3, stalls(3)), leaveOutThird, apart}, blackHole.title("m3")},
		{"MTU prevents the registration", plants{onLinks(0, 3, stalls(1)), loseThird}, blackHole.title("m3")},
		{"cut from the leader", plants{loseThird, onLinks(1, 3, silent)}, partition.title("m3")},
		{"cut between followers", plants{apart}, partition.title("m2")},
		{"dead", plants{loseThird, in, onLinks(0, 3, lossy), onLinks(0, 3, silent)}, "node m3 is down"},
		{"dead since its last ping", plants{loseThird, onLinks(0, 3, func(l *client.Link) { l.Silent = 10e6 })}, "node m3 is down"},
		{"loss", plants{onLinks(0, 3, lossy), in, out, leaveOutThird}, packetLoss.title("m3")},
		{"loss under load", plants{onLinks(0, 3, lossy), carries(900)}, ""},
		{"slow", plants{in, out, leaveOutThird}, lowSpeed.title("m3")},
		{"slow and saturated", plants{in, out, onLinks(0, 0, queued), carries(99)}, lowSpeed.title("m3")},
		{"busy", plants{in, out, carries(900)}, ""},
		{"busy with the traffic of others", plants{in, out, onLinks(0, 0, queued)}, ""},
		{"all are slow", plants{onLinks(0, 0, slow)}, ""},
		{"short of CPU time", plants{in}, ""},
		{"a failed drive behind a slow link", plants{in, out, func(e *Evidence) { e.Nodes.Nodes[2].Drives[0].State = client.DriveFailed }},
			"drive m3:2 has failed; " + lowSpeed.title("m3")},
	} {
		e := probed()
		for _, plant := range tt.plant {
			plant(e)
		}
		var titles []string
		for _, f := range Judge(e) {
			titles = append(titles, f.Title)
		}
		if got := strings.Join(titles, "; "); got != tt.want {
			t.Errorf("%s: %q, want %q", tt.name, got, tt.want)
		}
	}
}

func TestFreshCutBlamesNoFirewall(t *testing.T) {
	t.Parallel()
	e := probed()
	loseThird(e)
	for age, blames := range map[time.Duration]bool{5 * time.Second: false, 30 * time.Second: true} {
		if found := aged("links", e, age); len(found) != 1 || strings.Contains(found[0].Do, "firewall") != blames {
			t.Errorf("after %v: %+v", age, found)
		}
	}
}

func TestOnlyMeasurementsEndALinkFault(t *testing.T) {
	t.Parallel()
	for want, plant := range map[Status]func(*Evidence){
		Sound:    func(*Evidence) {},
		Unknown:  onLinks(3, 0, func(l *client.Link) { l.Settled = false }),
		Reported: onLinks(0, 3, func(l *client.Link) { l.Loss = 0.002 }),
	} {
		e := probed()
		e.Watch = &client.WatchReply{Open: []client.OpenEvent{{Key: networkKey("m3"), What: packetLoss.title("m3")}}}
		plant(e)
		if !slices.ContainsFunc(Assess(e).Subjects, func(s Subject) bool { return s.Key == networkKey("m3") && s.Status == want }) {
			t.Errorf("the status is not %d", want)
		}
	}
}

func TestTrafficOnAnotherInterfaceDoesNotEndASlowLink(t *testing.T) {
	t.Parallel()
	e := probed()
	e.Watch = &client.WatchReply{Open: []client.OpenEvent{{Key: networkKey("m3"), What: lowSpeed.title("m3")}}}
	onLinks(0, 0, func(l *client.Link) { l.Rate, l.Traffic = 95*megabit, 900*megabit })(e)
	if found := Judge(e); len(found) != 1 || found[0].Title != lowSpeed.title("m3") {
		t.Errorf("found %+v", found)
	}
}

func TestLossExplainsOnlyABriefAbsenceOfAServer(t *testing.T) {
	t.Parallel()
	e := probed()
	onLinks(0, 3, func(l *client.Link) { l.Lossy, l.Loss = true, 0.05 })(e)
	e.Servers.Servers[2].Connected = false
	for age, want := range map[time.Duration]int{time.Second: 0, time.Minute: 1} {
		if found := aged("servers", e, age); len(found) != want {
			t.Errorf("after %v: %+v", age, found)
		}
	}
}
