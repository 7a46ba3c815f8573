package doctor

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/localsnap/localsnap/api/client"
)

const twoYears = 2 * 365 * 24 * time.Hour

// setClocks sets the offsets of the nodes' clocks from that of the leader.
func (e *Evidence) setClocks(offsets ...time.Duration) {
	for i, offset := range offsets {
		e.Nodes.Nodes[i].ClockOffset = new(offset.Microseconds())
	}
}

// rejectWithClock makes the first node reject the certificates of the others.
func (e *Evidence) rejectWithClock(offset time.Duration) {
	e.setClocks(offset, 0, 0)
	n := &e.Nodes.Nodes[0]
	n.Unreported, n.Fault, n.RejectsCertificates = 60e6, "x509: certificate has expired or is not yet valid", true
}

// Each fault of a machine gives findings that name it, and none that blames something else.
func TestFaultsOfMachines(t *testing.T) {
	t.Parallel()
	const gib = 1 << 30
	disks := func(all ...client.SystemDisk) func(*Evidence) {
		return func(e *Evidence) { e.Nodes.Nodes[0].SystemDisks = all }
	}
	reported := func(e *Evidence) {
		e.Watch = &client.WatchReply{Open: []client.OpenEvent{{Key: systemDiskKey(e.Nodes.Nodes[0])}}}
	}
	serverStops := func(e *Evidence) { e.Servers.Servers[0].Connected = false }
	down := func(e *Evidence) { e.stopNode(client.NodeDown) }
	silent := func(e *Evidence) { e.Nodes.Nodes[0].Unreported = 60e6 }
	readOnlyHere := func(e *Evidence) {
		e.OnNode = true
		for _, i := range []int{0, 2} {
			e.Roles[i].ReadOnly, e.Roles[i].Err = true, errors.New("connection refused")
		}
	}
	refusal := &client.Error{Code: client.InvalidUser, Detail: "the certificate is not valid"}
	// asked makes the first server reject the caller, or the caller reject it. Its certificate is valid today.
	asked := func(own, server time.Duration, refusal error) func(*Evidence) {
		return func(e *Evidence) {
			today, address := e.Now, e.Servers.Servers[0].Address
			if refusal != nil {
				*e = Evidence{Refusal: refusal}
			}
			s := Asked{Address: address, Err: errors.New("rejected"), Ahead: server - own, ValidFrom: today.Add(-time.Hour), ValidUntil: today.AddDate(1, 0, 0)}
			e.Now, e.Asked, e.Ends = today.Add(own), []Asked{s}, map[string]time.Time{address: s.ValidUntil}
		}
	}
	const rejectingNode = "problem: the clock of node m1 (10.0.0.1) is 2 years behind, so it rejects the other machines' certificates"
	const rejectingServer = "problem: the clock of server 10.0.0.1:5555 is 2 years behind, so it rejects the other machines' certificates"
	type plants = []func(*Evidence)
	for name, tt := range map[string]struct {
		plant plants
		want  string
	}{
		"a large disk":      {plants{disks(client.SystemDisk{Size: 1000 * gib, Free: 50 * gib})}, ""},
		"a filling disk":    {plants{disks(client.SystemDisk{Size: 20 * gib, Free: gib})}, "warning: the system disk of node m1 (10.0.0.1) is nearly full: 1.0 GiB of 20.0 GiB are free"},
		"some space":        {plants{disks(client.SystemDisk{Size: 25 * gib, Free: 3 * gib})}, ""},
		"too little relief": {plants{disks(client.SystemDisk{Size: 25 * gib, Free: 3 * gib}), reported}, "warning: the system disk of node m1 (10.0.0.1) is nearly full: 3.0 GiB of 25.0 GiB are free"},
		"few inodes":        {plants{disks(client.SystemDisk{Inodes: 1000, FreeInodes: 50})}, "warning: the system disk of node m1 (10.0.0.1) is nearly full: 50 inodes are free, of 1000"},
		"a full disk stops the server": {plants{disks(client.SystemDisk{}, client.SystemDisk{Server: true, Inodes: 1000}), serverStops},
			"problem: the system disk of node m1 (10.0.0.1) is full: 0 inodes are free, of 1000"},
		"a full disk is not the server's": {plants{disks(client.SystemDisk{Inodes: 1000}, client.SystemDisk{Server: true}), serverStops},
			"problem: server s1 (10.0.0.1:5555) is unreachable from the leader\nwarning: the system disk of node m1 (10.0.0.1) is full: 0 inodes are free, of 1000"},
		"a read-only view":      {plants{func(e *Evidence) { e.Roles[0].ReadOnly = true }}, ""},
		"a read-only disk here": {plants{readOnlyHere, func(e *Evidence) { e.NodeStopped = true }}, "problem: the system disk of this machine is read-only"},
		"that the leader knows": {plants{readOnlyHere, disks(client.SystemDisk{Server: true, Size: 1 << 41, ReadOnly: true}), serverStops},
			"problem: the system disk of node m1 (10.0.0.1) is read-only"},

		"no reports": {plants{silent}, "warning: node m1 (10.0.0.1) runs, but the leader has had no report from it for 1m0s"},
		"no reports yet": {plants{silent, func(e *Evidence) { e.Watch = new(client.WatchReply) }},
			"note: node m1 (10.0.0.1) runs, but the leader has had no report from it for 1m0s"},
		"no records": {plants{down, silent, func(e *Evidence) { e.Nodes.Nodes[0].Fault = "cannot read" }}, "problem: node m1 (10.0.0.1) runs, but cannot start its drives: cannot read"},

		"a lost address": {plants{serverStops, func(e *Evidence) { e.Nodes.Nodes[0].LostAddress = true }},
			"problem: node m1 (10.0.0.1) has lost its address, so other machines cannot connect to it"},

		"a node's clock": {plants{func(e *Evidence) { e.setClocks(0, time.Hour, time.Second) }}, "warning: the clock of node m2 (10.0.0.2) is 59m59s ahead"},
		"the leader's clock": {plants{func(e *Evidence) {
			e.setClocks(0, -twoYears, -twoYears)
			e.Ends = map[string]time.Time{"10.0.0.2:5555": e.Now.Add(-time.Hour)}
		}}, "warning: the clock of node m1 (10.0.0.1) is 2 years ahead"},
		"a node rejects":            {plants{down, func(e *Evidence) { e.rejectWithClock(-twoYears) }}, rejectingNode},
		"also the caller":           {plants{down, func(e *Evidence) { e.rejectWithClock(-twoYears) }, asked(0, -twoYears, nil)}, rejectingNode},
		"before the leader knows":   {plants{down, asked(0, -twoYears, nil)}, rejectingServer},
		"a server denies the query": {plants{asked(0, -twoYears, refusal)}, rejectingServer},
		"there is no leader":        {plants{asked(0, -twoYears, new(NoLeader))}, rejectingServer + "\nproblem: the server that has replied knows no leader"},
		"the caller's clock":        {plants{asked(twoYears, 0, errors.New("x509"))}, "problem: the clock of this machine is 2 years ahead, so it rejects the servers' certificates"},
		"the clocks are right":      {plants{asked(0, 0, refusal)}, "problem: the cluster denied the status request: the certificate is not valid"},
		"all clocks are behind": {plants{asked(-twoYears, -twoYears, errors.New("x509"))},
			"problem: the clocks of this machine and server 10.0.0.1:5555 are behind, so they reject the cluster's certificates"},
	} {
		e := onNodes(systemd)
		for _, plant := range tt.plant {
			plant(e)
		}
		var got []string
		for _, f := range Judge(e) {
			got = append(got, fmt.Sprint(f.Severity, ": ", f.What))
		}
		if got := strings.Join(got, "\n"); got != tt.want {
			t.Errorf("%s:\ngot  %s\nwant %s", name, got, tt.want)
		}
	}
}

// A machine that has joined with a token runs a node, also before its first report.
func TestAdviceBeforeTheFirstReport(t *testing.T) {
	t.Parallel()
	e := onNodes(systemd)
	e.stopNode(client.NodeDown)
	e.Nodes.Nodes[0].Reports, e.Nodes.Nodes[0].Manager = false, ""
	advises := func(step string) bool { return slices.Contains(Judge(e)[0].Steps(), step) }
	if !advises("on 10.0.0.1: systemctl start localsnap-server") {
		t.Errorf("for separate roles: %s", Judge(e)[0].Do)
	}
	expires := uint64(e.Now.AddDate(1, 0, 0).UnixMicro())
	e.Machines.Machines = []client.Machine{{Name: "m1", State: client.MachineEnrolled, Addresses: []string{"10.0.0.1"}, Expires: expires}}
	if do := Judge(e)[0].Do; !advises("on m1: systemctl start localsnap-node") || strings.Count(do, "systemctl start") > 1 {
		t.Errorf("for a node: %s", do)
	}
}
