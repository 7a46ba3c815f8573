package doctor

import (
	"errors"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/localsnap/localsnap/api/client"
)

func TestNoLeader(t *testing.T) {
	now := time.Date(2027, 1, 2, 3, 4, 5, 0, time.UTC)
	down := []client.UnreachableServer{
		{ID: "m2", Address: "10.0.0.2:5555", Silent: 5e6},
		{ID: "m3", Address: "10.0.0.3:5555", Silent: 3600e6, Fault: "the disk is full"},
	}
	isolated := client.QuorumReply{Server: "m1", Address: "10.0.0.1:5555", OnNode: true, Leaderless: 6e6, Isolated: true, Unreachable: down}
	separate, electing, trial := isolated, isolated, isolated
	separate.OnNode, trial.ByHand = false, true
	electing.Isolated, electing.Unreachable = false, nil
	const year = 365 * 24 * time.Hour
	// withClocks returns the reply of m1 if it reads the clock of m2, and m3 is down. The arguments are the clocks' errors.
	withClocks := func(m1, m2 time.Duration) client.QuorumReply {
		q := isolated
		q.Time, q.Unreachable = uint64(now.Add(m1).UnixMicro()), slices.Clone(down)
		q.Unreachable[0].Clock = &client.ServerClock{
			Offset: (m2 - m1).Microseconds(), ValidFrom: uint64(now.Add(-year).UnixMicro()), ValidUntil: uint64(now.Add(year).UnixMicro()),
		}
		return q
	}
	for name, test := range map[string]struct {
		reply       client.QuorumReply
		says, omits []string
	}{
		"two nodes are down": {isolated, []string{
			"m1 has not reached m2 (10.0.0.2) since Jan 2 03:04:00 UTC and m3 (10.0.0.3) since Jan 2 02:04:05 UTC",
			"m1 is cut off itself", "writes to open volumes wait if those machines have drives", "m3 has exited with this error: the disk is full",
			"-> on m2: systemctl start localsnap-node", "only if those machines are off and will not return",
		}, []string{"remain usable"}},
		"another clock is wrong": {withClocks(0, -5*year), []string{
			"no leader: the clock of m2 (10.0.0.2) is 5 years behind", "on m2: check it: timedatectl", "also not reached m3", "on m3: systemctl start",
		}, []string{"cut off", "lost-metadata", "reached m2"}},
		"all clocks are wrong": {withClocks(-57*year, -57*year), []string{
			"the clock of m2 (10.0.0.2) shows 1970-", "the clock of m1 (10.0.0.1) shows 1970-", "on m1: check it: timedatectl",
		}, []string{"cut off", "lost-metadata"}},
		"its own clock is wrong":              {withClocks(3*year, 0), []string{"no leader: the clock of m1 (10.0.0.1) is 3 years ahead"}, []string{"m2"}},
		"a clock is off, but rejects nothing": {withClocks(0, time.Hour), []string{"m1 has not reached m2"}, []string{"clock"}},
		"two servers are down":                {separate, []string{"-> on 10.0.0.2: systemctl start localsnap-server"}, nil},
		"the nodes run by hand":               {trial, []string{"-> on m2: start its process"}, []string{"systemctl", "journalctl"}},
		"elections fail":                      {electing, []string{"since Jan 2 03:03:59 UTC, although server m1 reaches a majority"}, []string{"cut off", "lost-metadata"}},
		"a user asks":                         {client.QuorumReply{}, []string{"the cluster has no leader", "ask an administrator"}, []string{"server m"}},
	} {
		f := (&NoLeader{test.reply}).Finding(now)
		text := f.What + " " + f.Why + " -> " + f.Do
		for _, want := range test.says {
			if !strings.Contains(text, want) {
				t.Errorf("%s: the finding lacks %q: %s", name, want, text)
			}
		}
		for _, wrong := range test.omits {
			if strings.Contains(text, wrong) {
				t.Errorf("%s: the finding has %q: %s", name, wrong, text)
			}
		}
	}
}

// doctor reports why the roles of its own machine have stopped, and names no cluster that it does not know.
func TestStoppedRoles(t *testing.T) {
	refused := errors.New("connection refused")
	roles := []Role{{Role: "server", Dir: "/d/server", Err: refused}, {Role: "gateway", Dir: "/d/gateway", Err: refused}}
	unknown := errors.New("no server could be reached")
	for name, test := range map[string]struct {
		evidence Evidence
		want     []string
	}{
		"the node": {Evidence{Roles: roles, OnNode: true, NodeStopped: true, NodeFault: "the port is in use"},
			[]string{"the node on this machine is not running: It has stopped with this error: the port is in use"}},
		"its server": {Evidence{Roles: []Role{{Role: "server", Dir: "/d/server", Err: refused, Fault: "the disk is full"}}, OnNode: true},
			[]string{"the server in /d/server is not running: It has stopped with this error: the disk is full"}},
		"no cluster": {Evidence{NoCluster: unknown, Refusal: unknown}, []string{"no server could be reached: Only this machine was checked."}},
	} {
		var got []string
		for _, f := range Judge(&test.evidence) {
			if f.Check == "leader" || f.Check == "local-roles" {
				got = append(got, f.What+": "+f.Why)
			}
		}
		if strings.Join(got, "\n") != strings.Join(test.want, "\n") {
			t.Errorf("%s: found %q", name, got)
		}
	}
}
