package doctor

import (
	"slices"
	"strings"
	"testing"

	"github.com/localsnap/localsnap/api/client"
)

// restoredOnM1 returns the evidence after a restore on m1. The node m2 runs with its old server, and m3 is dead.
func restoredOnM1() *Evidence {
	e := onNodes(systemd)
	e.Servers.Servers, e.Servers.MayFail, e.Servers.Restored = e.Servers.Servers[:1], 0, true
	for i := 1; i < len(e.Nodes.Nodes); i++ {
		n := &e.Nodes.Nodes[i]
		n.Server, n.DroppedServer = "", n.Server
	}
	dead := &e.Nodes.Nodes[2]
	dead.State, dead.Up, dead.Drives[0].State = client.NodeDown, false, client.DriveDown

	e.Watch = &client.WatchReply{Unaccepted: &client.UnacceptedRestore{Time: 1}}
	e.Open.Reservations = []client.Reservation{{UUID: "1234", File: "/db", Machine: "app", Doubtful: true}}
	e.Nodes.RemovedAddress = &client.RemovedAddress{
		Address: "10.0.0.50", Hosts: []string{"disks.example.com"},
		Clients: []client.PlainClient{{Client: "10.0.0.20", For: "a b"}, {Client: "10.0.1.0/28", For: "root", Admin: true}},
	}
	return e
}

// expectInOrder checks that the steps of all findings contain some texts in their order, and returns those steps.
func expectInOrder(t *testing.T, found []Finding, texts ...string) string {
	t.Helper()
	var lines []string
	for _, f := range found {
		lines = append(lines, f.Steps()...)
	}

	all := strings.Join(lines, "\n") + "\n"
	rest := all
	for _, text := range texts {
		var has bool
		if _, rest, has = strings.Cut(rest, text); !has {
			t.Fatalf("%q is missing, or too early, in:\n%s", text, all)
		}
	}
	return all
}

func TestStepsWhileADriveIsAwaited(t *testing.T) {
	t.Parallel()
	e := restoredOnM1()
	e.Fleet.Chunkservers[2].Connected, e.Fleet.Chunkservers[2].Awaited = false, true
	for i := range e.Pool.Copysets {
		e.Pool.Copysets[i].Members = nil
	}

	steps := expectInOrder(t, leadersVerdict(e).Findings(),
		"on m2: localsnap node restore --rejoin\n", "this is final: localsnap chunkserver remove 3 --lost\n", "this is final: localsnap cluster accept-access\n",
		"localsnap reservation take-over disk:1234 --user root\n", "first add a second node", "localsnap cluster address set")
	for _, harmful := range []string{"node token", "systemctl start"} {
		if strings.Contains(steps, harmful) {
			t.Errorf("doctor advises %q:\n%s", harmful, steps)
		}
	}
}

func TestStepsOnceTheDriveIsLost(t *testing.T) {
	t.Parallel()
	e := restoredOnM1()
	e.Nodes.Nodes[1].Server, e.Nodes.Nodes[1].DroppedServer = "s2", ""
	e.Servers.Servers = healthy().Servers.Servers[:2]
	e.Fleet.Chunkservers, e.Nodes.Nodes[2].Drives[0].Chunkserver = e.Fleet.Chunkservers[:2], 0
	e.Nodes.Nodes[2].Retirable = true
	e.Pools.Pools = []client.Pool{{Name: "p", Replicas: 3, Copysets: 64, Degraded: 64, Free: 100, Health: client.PoolDegraded}}
	for i := range e.Pool.Copysets {
		e.Pool.Copysets[i].Members = e.Pool.Copysets[i].Members[:2]
	}

	steps := expectInOrder(t, leadersVerdict(e).Findings(),
		"localsnap cluster accept-access\n", "localsnap reservation take-over",
		"localsnap cluster address set 10.0.0.50 --host disks.example.com\n",
		"unless you have denied this client since: localsnap cluster address allow 10.0.0.20 --as 'a b'\n",
		"localsnap cluster address allow 10.0.1.0/28 --as root --admin\n",
		"permanently lost: localsnap node token m3 --replace --address ADDRESS\n", "localsnap node join --drive DEVICE\n", "localsnap node retire m3 --dead\n")
	if strings.Contains(steps, "add a drive: ") {
		t.Errorf("doctor advises a drive, which the dead machine's successor brings:\n%s", steps)
	}
}

func TestStepsForADriveThatReturnsBeforeTheAcceptance(t *testing.T) {
	t.Parallel()
	e := restoredOnM1()
	e.Nodes.Nodes[1].Server, e.Nodes.Nodes[1].DroppedServer = "s2", ""
	e.Servers.Servers = healthy().Servers.Servers[:2]
	e.Fleet.Strangers = []client.Stranger{{Address: "c4", Copies: 3}}
	expectInOrder(t, leadersVerdict(e).Findings(), "on m2: systemctl stop", "on m1: localsnap node restore --chunkservers 4\n", "localsnap cluster accept-access\n")

	e.Watch.Unaccepted = nil
	expectInOrder(t, leadersVerdict(e).Findings(), "decide whether to keep them")
}

func TestStepsForALostQuorum(t *testing.T) {
	t.Parallel()
	down := func(id string) client.UnreachableServer {
		return client.UnreachableServer{ID: id, Address: id + ":5555"}
	}
	damaged := func(id string) client.UnreachableServer {
		s := down(id)
		s.Damage = damagedMember(id).Damage
		return s
	}
	const restore, rejoin = "on s1: localsnap node restore\n", "on s2: localsnap node restore --rejoin\n"

	for name, c := range map[string]struct {
		unreachable []client.UnreachableServer
		want        []string
	}{
		"two are down":    {[]client.UnreachableServer{down("s2"), down("s3")}, []string{"systemctl start", "will not return: " + restore}},
		"one of each":     {[]client.UnreachableServer{damaged("s2"), down("s3")}, []string{"systemctl start", "will not return: " + restore, rejoin}},
		"two are damaged": {[]client.UnreachableServer{damaged("s2"), damaged("s3")}, []string{"on s2: systemctl stop", "on s3: systemctl stop", restore, rejoin}},
	} {
		t.Run(name, func(t *testing.T) {
			q := client.QuorumReply{Server: "s1", Address: "s1:5555", Dir: "/d", OnNode: true, Isolated: true, Reached: 1, Unreachable: c.unreachable}
			expectInOrder(t, Judge(&Evidence{Refusal: &NoLeader{q}}), c.want...)

			q.OnNode = false
			advisesNode := func(f Finding) bool { return strings.Contains(f.Do, nodeRestore) }
			if slices.ContainsFunc(Judge(&Evidence{Refusal: &NoLeader{q}}), advisesNode) {
				t.Error("doctor advises the command of a node for separate roles")
			}
		})
	}
}
