package doctor

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/localsnap/localsnap/api/client"
)

// onTwoNetworks returns the evidence of three nodes with a storage switch.
func onTwoNetworks() *Evidence {
	e := probed()
	for i := range e.Nodes.Nodes {
		n := &e.Nodes.Nodes[i]
		n.StorageAddresses = []string{fmt.Sprint("10.10.0.", i+1)}
		for j, other := range e.Nodes.Nodes {
			if j != i {
				n.Paths = append(n.Paths,
					client.Path{Node: other.Name, Address: machine(other.Address), State: client.PathUp, Control: true},
					client.Path{Node: other.Name, Address: fmt.Sprint("10.10.0.", j+1), State: client.PathUp, Storage: true, Data: true})
			}
		}
	}
	return e
}

// setPaths gives a state to one network's paths between the named pairs, such as "m1m2".
func setPaths(storage bool, state client.PathState, pairs ...string) func(*Evidence) {
	return func(e *Evidence) {
		for _, n := range e.Nodes.Nodes {
			for i, p := range n.Paths {
				if !slices.Contains(pairs, min(n.Name, p.Node)+max(n.Name, p.Node)) {
					continue
				}
				n.Paths[i].Data, n.Paths[i].Control = p.Storage != storage, p.Storage != storage
				if p.Storage == storage {
					n.Paths[i].State = state
				}
			}
		}
	}
}

func TestOneFindingNamesThePath(t *testing.T) {
	t.Parallel()
	const failed = client.PathFailed
	for _, tt := range []struct {
		name       string
		plant      func(*Evidence)
		title, why string
	}{
		{"no fault", func(*Evidence) {}, "", ""},
		{"a node's cable", setPaths(true, failed, "m1m3", "m2m3"), "the storage network of node m3 has failed", "continues on the main network"},
		{"a mesh's cable", setPaths(true, failed, "m1m2"), "the storage network between m1 and m2 has failed", "continues on the main network"},
		{"the switch", setPaths(true, failed, "m1m2", "m1m3", "m2m3"), "the storage network has failed", "continues on the main network"},
		{"a LAN cable", setPaths(false, failed, "m1m2", "m2m3"), "the main network of node m2 has failed", "continues on the storage network"},
		{"it flaps", setPaths(true, client.PathRecovering, "m1m3", "m2m3"), "the storage network of node m3 is recovering", "Connections return"},
		{"one subnet", func(e *Evidence) {
			e.Nodes.Nodes[0].SharedInterface = "eth0"
			e.Nodes.Nodes[1].StorageAddresses = []string{"10.0.0.12"} // m1 does not reach it
		}, "both networks of node m1 use one interface", "fail together"},
		{"one end knows that it is at fault", func(e *Evidence) {
			setPaths(false, failed, "m1m2")(e)
			e.Nodes.Nodes[1].Isolated = true
		}, "the main network of node m2 has failed", "continues on the storage network"},
		{"the LAN is slower", func(e *Evidence) {
			setPaths(true, failed, "m1m3", "m2m3")(e)
			onLinks(0, 3, func(l *client.Link) { l.Rate = 95 * megabit })(e)
			onLinks(3, 0, func(l *client.Link) { l.Rate = 95 * megabit })(e)
		}, "the storage network of node m3 has failed", "continues on the main network"},
		{"a spare address", func(e *Evidence) {
			n := &e.Nodes.Nodes[0]
			n.Paths = append(n.Paths, client.Path{Node: "m2", Address: "10.11.0.2", State: failed, Storage: true})
		}, "the storage network between m1 and m2 has failed", "another storage address"},
		{"a mistyped address", func(e *Evidence) {
			e.Nodes.Nodes[0].StorageAddresses = append(e.Nodes.Nodes[0].StorageAddresses, "10.11.0.1")
		}, "a storage address of node m1 is not reached", "I/O continues"},
	} {
		t.Run(tt.name, func(t *testing.T) {
			e := onTwoNetworks()
			tt.plant(e)
			found := Judge(e)
			if tt.title == "" && len(found) == 0 {
				return
			}
			if len(found) != 1 || found[0].Title != tt.title || !strings.Contains(found[0].Why, tt.why) {
				t.Errorf("found %+v", found)
			}
		})
	}
}

// The repair of a network must not send a second warning. A network that flaps may be recovering whenever the leader
// looks, so that state does send the first one.
func TestRecoveringPathWarnsOnce(t *testing.T) {
	t.Parallel()
	const pathKey = "storage-path:m3"
	for _, tt := range []struct {
		name string
		open []client.OpenEvent
		want Status
	}{
		{"nothing was reported", nil, Reported},
		{"the failure was reported", []client.OpenEvent{{Key: pathKey}}, Quiet},
	} {
		t.Run(tt.name, func(t *testing.T) {
			e := onTwoNetworks()
			setPaths(true, client.PathRecovering, "m1m3", "m2m3")(e)
			e.Watch = &client.WatchReply{Open: tt.open}
			for name, value := range Assess(e).Observed {
				e.Watch.Observations = append(e.Watch.Observations, client.Observation{Name: name, Value: value, Age: uint64(2 * pathDelay.Microseconds())})
			}
			subjects := Assess(e).Subjects
			i := slices.IndexFunc(subjects, func(s Subject) bool { return s.Key == pathKey })
			if i < 0 || subjects[i].Status != tt.want {
				t.Errorf("want %s with the status %d, got %+v", pathKey, tt.want, subjects)
			}
		})
	}
}

// The paths to a dead node vanish from the reports. That neither ends a fault nor leaves an address unreached.
func TestDeadNodeSaysNothingOfPaths(t *testing.T) {
	t.Parallel()
	e := onTwoNetworks()
	loseThird(e)
	for i := range e.Nodes.Nodes {
		e.Nodes.Nodes[i].Paths = nil
	}
	e.Watch = &client.WatchReply{Open: []client.OpenEvent{{Key: "storage-path:m3"}}}
	for _, s := range Assess(e).Subjects {
		if s.Check == "paths" && s.Status != Unknown {
			t.Errorf("%s has the status %d", s.Key, s.Status)
		}
	}
}
