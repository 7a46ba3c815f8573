package doctor

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/localsnap/localsnap/api/client"
)

// onNodes returns the evidence of healthy, on three nodes that manager runs.
func onNodes(manager string) *Evidence {
	e := healthy()
	for i := range 3 {
		name, host := fmt.Sprint("m", i+1), fmt.Sprint("10.0.0.", i+1)
		if manager == kubernetes {
			host = "storage-" + name + "-0.localsnap-storage.space.svc"
		}
		s, c := &e.Servers.Servers[i], &e.Fleet.Chunkservers[i]
		s.Address, c.Address, c.Host = host+":5555", host+":5585", host
		e.Nodes.Nodes = append(e.Nodes.Nodes, client.Node{
			Name: name, Address: s.Address, State: client.NodeUp, Up: true, Reports: true, Manager: manager, Server: s.ID, Gateway: "g",
			Drives: []client.Drive{{Name: name + ":2", Chunkserver: c.ID, Address: c.Address, Dir: "/a b", Device: "/dev/sdb", Replicas: 64, State: client.DriveOK}},
		})
	}
	for i := range e.Pool.Copysets {
		e.Pool.Copysets[i].Primary = 1
	}
	return e
}

func TestAdviceSuitsTheInstall(t *testing.T) {
	t.Parallel()
	drive := func(state client.DriveState, lastError string) func(*Evidence) {
		return func(e *Evidence) {
			d := &e.Nodes.Nodes[2].Drives[0]
			d.State, d.LastError, e.Fleet.Chunkservers[2].Connected = state, lastError, false
		}
	}
	down := func(e *Evidence) {
		drive(client.DriveDown, "")(e)
		e.Nodes.Nodes[2].State, e.Nodes.Nodes[2].Up, e.Servers.Servers[2].Connected = client.NodeDown, false, false
	}
	fourth := func(e *Evidence) {
		e.Fleet.Chunkservers = append(e.Fleet.Chunkservers, client.Chunkserver{ID: 4, Address: "c4", Host: "c4", Connected: true, Free: 1})
		e.Nodes.Nodes[2].Retirable, e.Nodes.Nodes[2].Drives[0].Removable = true, true
	}
	maintained := func(e *Evidence) { e.Nodes.Nodes[2].State, e.Nodes.Nodes[2].Maintenance = client.NodeMaintenance, 60e6 }
	corrupt := func(e *Evidence) { e.Fleet.Chunkservers[2].Search = &client.Search{Left: 1, Done: 1} }
	leaderless := func(e *Evidence) {
		refused := errors.New("refused")
		*e = Evidence{Refusal: refused, Asked: []Asked{{Address: e.Servers.Servers[2].Address, Err: refused}}, OnNode: e.Nodes.Nodes[0].Manager == systemd}
	}
	mixed := func(e *Evidence) {
		e.Nodes.Nodes[0].Drives[0].Medium, e.Nodes.Nodes[2].Drives[0].Medium = "ssd", "hdd"
	}
	demoted := func(e *Evidence) { e.Fleet.Chunkservers[2].Latency, e.Fleet.Chunkservers[2].UsualLatency = 9000, 200 }
	weak := func(e *Evidence) { e.Fleet.Chunkservers[2].ReadLatency = 308_000 }
	blocks := func(ofDrive, ofJournal int) func(*Evidence) {
		return func(e *Evidence) {
			d := &e.Nodes.Nodes[2].Drives[0]
			d.BlockSize, d.Journal = ofDrive, &client.DriveJournal{State: client.JournalOK, BlockSize: ofJournal}
		}
	}
	const reclassify = "add a drive of the faster kind, if the class cannot spare this one: localsnap drive add DEVICE; " +
		"localsnap drive remove m3:2; on m3: give it a class of its own: localsnap drive add DEVICE --wipe --class NAME"
	type plants = []func(*Evidence)
	for _, tt := range []struct {
		manager string
		plant   plants
		want    string // "severity: what -> advice" of each finding
	}{
		{systemd, nil, ""},
		{systemd, plants{mixed, demoted}, "warning: drive m3:2 (/dev/sdb) is a hard disk, but its class default has SSDs -> " + reclassify},
		{systemd, plants{mixed, demoted, weak}, "warning: drive m3:2 (/dev/sdb) is a hard disk, but its class default has SSDs -> " + reclassify},
		{systemd, plants{weak}, "warning: drive m3:2 (/dev/sdb) takes 308 ms per read -> on m3: watch its load: iostat -x 1; on m3: look for I/O errors: dmesg; " +
			"on m3: check the drive: smartctl -a /dev/sdb   (to replace it: on m3: localsnap drive replace m3:2 DEVICE)"},
		{systemd, plants{demoted}, "warning: drive m3:2 (/dev/sdb) takes 9.0 ms per sync, like a hard disk or a consumer SSD, but the others of class default take 0.2 ms -> " +
			"on m3: check the drive: smartctl -a /dev/sdb; " + reclassify},
		{systemd, plants{drive(client.DriveFailed, "I/O error")}, "problem: drive m3:2 (/dev/sdb) has failed: I/O error -> on m3: the node retries by itself; find why the drive fails: " +
			"journalctl -u localsnap-node   (if it is permanently lost: on m3: localsnap drive replace m3:2 DEVICE)"},
		{systemd, plants{drive(client.DriveMissing, ""), fourth}, "problem: drive m3:2 (/dev/sdb) is missing -> on m3: connect the drive, or mount it at '/a b'; the node then starts it" +
			"   (if it is permanently lost: on m3: localsnap drive replace m3:2 DEVICE; or localsnap drive remove m3:2)"},
		{systemd, plants{down}, "problem: node m3 (10.0.0.3) is down, with drive m3:2 and a metadata server -> on m3: systemctl start localsnap-node; on m3: find why it stopped: journalctl -u localsnap-node" +
			"   (if it is permanently lost: localsnap node token m3 --replace --address ADDRESS; on its successor: localsnap node join --drive DEVICE)"},
		{"", plants{down, fourth, func(e *Evidence) { e.Nodes.Nodes[2].Server, e.Servers.Servers = "", e.Servers.Servers[:2] }},
			"problem: node m3 (10.0.0.3) is down, with drive m3:2 -> on m3: start its node process   (if it is permanently lost: localsnap node retire m3 --dead; " +
				"or localsnap node token m3 --replace --address ADDRESS --role chunkserver,gateway; on its successor: localsnap node join --drive DEVICE)"},
		{"", plants{func(e *Evidence) { e.Nodes.Nodes[2].Server, e.Servers.Servers[2].Connected = "", false }}, "problem: server s3 (10.0.0.3:5555) is unreachable from the leader -> " +
			"on 10.0.0.3: start its process   (if it is permanently lost: localsnap cluster remove-dead s3)"},
		{kubernetes, plants{down}, "problem: node m3 (storage-m3-0.localsnap-storage.space.svc) is down, with drive m3:2 and a metadata server -> find why its pod does not run: kubectl -n space describe pod storage-m3-0" +
			`   (if it is permanently lost: see "Add and remove nodes" in docs/install/kubernetes.md)`},
		{systemd, plants{maintained}, "note: node m3 (10.0.0.3) is in maintenance for another 1m0s -> wait; or localsnap node maintenance m3 --end"},
		{systemd, plants{down, maintained}, "warning: node m3 (10.0.0.3) is down for maintenance, which ends in 1m0s -> on m3: systemctl start localsnap-node" +
			"   (if it is permanently lost: localsnap node maintenance m3 --end)"},
		{systemd, plants{func(e *Evidence) { e.Nodes.Nodes[2].Drives[0].System = true }},
			"note: drive m3:2 (/dev/sdb) is on the system's own file system -> on m3: localsnap drive replace m3:2 DEVICE"},
		{systemd, plants{blocks(4096, 4096)}, ""},
		{systemd, plants{blocks(16384, 4096)}, "note: drive m3:2 (/dev/sdb) has a file system with blocks of 16 KiB -> on m3: localsnap drive replace m3:2 DEVICE"},
		{systemd, plants{blocks(4096, 65536)}, "note: the journal device of node m3 has a file system with blocks of 64 KiB -> on m3: localsnap drive journal DEVICE m3:2"},
		{systemd, plants{func(e *Evidence) { e.Servers.Servers[2].Connected = false }}, "problem: server s3 (10.0.0.3:5555) is unreachable from the leader -> " +
			"on m3: the node retries by itself; find why the server fails: journalctl -u localsnap-node   (if it is permanently lost: localsnap cluster remove-dead s3)"},
		{systemd, plants{corrupt}, "problem: drive m3:2 (/dev/sdb) has 1 unrepaired corrupt block or index page; a scrub is 100% complete -> " +
			"on m3: list the blocks: journalctl -u localsnap-node -g 'corrupt|damage'; on m3: check the drive: smartctl -a /dev/sdb"},
		{kubernetes, plants{corrupt}, "problem: drive m3:2 (/dev/sdb) has 1 unrepaired corrupt block or index page; a scrub is 100% complete -> " +
			"list the blocks: kubectl -n space logs storage-m3-0 | grep -E 'corrupt|damage'; on m3: check the drive: smartctl -a /dev/sdb"},
		{systemd, plants{func(e *Evidence) { e.Fleet.Chunkservers[2].Full = true }}, "problem: drive m3:2 (/dev/sdb) is full -> delete unneeded snapshots and volumes: " +
			"localsnap snapshot list --all; or add a drive for replicas to move to: localsnap drive add DEVICE"},
		{systemd, plants{func(e *Evidence) { e.Fleet.Chunkservers[2].Version = "0.9" }},
			"warning: versions older than 1.0 are still running: drive m3:2 (0.9) -> install the new package on every node; localsnap cluster restart"},
		{systemd, plants{leaderless}, "problem: server 10.0.0.3:5555 is unreachable: refused -> on 10.0.0.3: systemctl start localsnap-node; on 10.0.0.3: find why it stopped: journalctl -u localsnap-node; or correct --servers\n" +
			"problem: no metadata server responds -> start the unreachable servers; if they are running, check this machine's cable and firewall; " +
			"only if the files of all servers are permanently lost, restore a backup of the metadata: localsnap node restore BACKUP"},
		{systemd, plants{func(e *Evidence) { *e = Evidence{Refusal: errors.New("no answer"), SilentLeader: "10.0.0.3:5555"} }},
			"problem: the leader does not respond at 10.0.0.3:5555, although a server follows it -> " +
				"on the leader's machine: localsnap doctor; if its address has changed: follow docs/operate/scaling.md"},
	} {
		e := onNodes(tt.manager)
		for _, plant := range tt.plant {
			plant(e)
		}
		var got []string
		for _, f := range Judge(e) {
			got = append(got, fmt.Sprintf("%s: %s -> %s", f.Severity, f.What, f.Do))
		}
		if text := strings.Join(got, "\n"); text != tt.want {
			t.Errorf("found\n%s\nwant\n%s", text, tt.want)
		}
	}
}

// A dead chunkserver whose replicas found no space elsewhere is still needed.
func TestDeadChunkserverOfDegradedPool(t *testing.T) {
	t.Parallel()
	e := healthy()
	e.Fleet.Chunkservers = append(e.Fleet.Chunkservers, client.Chunkserver{ID: 4, Address: "c4"})
	e.Fleet.Chunkservers[0].Crowded, e.Pool.Copysets[9].Members[0].State = 1, client.MemberOut
	found := Judge(e)
	i := slices.IndexFunc(found, func(f Finding) bool { return strings.HasPrefix(f.What, "chunkserver 4") })
	if i < 0 || found[i].Severity != Problem || strings.Contains(found[i].Do, "remove") {
		t.Errorf("found %+v", found)
	}
}

func TestBurstDoesNotMakeADriveUnsuitable(t *testing.T) {
	t.Parallel()
	e := onNodes(systemd)
	e.Fleet.Chunkservers[2].Latency, e.Fleet.Chunkservers[2].UsualLatency = 9000, 200
	early := aged("mixed-classes", e, mixedPatience/2)
	if len(early) != 1 || early[0].Severity != Note || strings.Contains(early[0].Do, "remove") {
		t.Errorf("during one demotion: %+v", early)
	}
	if slow := aged("slow-drives", e, mixedPatience/2); len(slow) != 1 || strings.Contains(slow[0].Do, "replace") {
		t.Errorf("a drive that may be of a slower kind: %+v", slow)
	}
	late := aged("mixed-classes", e, mixedPatience)
	if len(late) != 1 || late[0].Severity != Warning {
		t.Errorf("later: %+v", late)
	}
}

// Between the join of a reinstalled machine and its first report, nothing is an alarm.
func TestReinstalledNode(t *testing.T) {
	t.Parallel()
	e := onNodes(systemd)
	e.Watch = new(client.WatchReply)
	n := &e.Nodes.Nodes[2]
	n.State, n.Up, n.Reports, n.Server = client.NodeDown, false, false, ""
	for i := range e.Fleet.Chunkservers {
		if c := &e.Fleet.Chunkservers[i]; slices.ContainsFunc(n.Drives, func(d client.Drive) bool { return d.Chunkserver == c.ID }) {
			c.Connected = false
		}
	}
	for _, s := range Assess(e).Subjects {
		if s.Status == Reported && s.Severity != Note {
			t.Errorf("%q sends a message", s.What)
		}
	}
	e.Watch = nil // it has lasted for long
	if found := Judge(e); len(found) == 0 || !strings.Contains(found[0].Do, "systemctl start localsnap-node") || strings.Contains(fmt.Sprint(found), "localsnap-chunkserver") {
		t.Errorf("got %+v", found)
	}
}
