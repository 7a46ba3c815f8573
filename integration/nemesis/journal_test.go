package nemesis

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/api/doctor"
	"github.com/localsnap/localsnap/cmd/role"
	"github.com/localsnap/localsnap/cmd/role/scrape"
	"github.com/localsnap/localsnap/integration/internal/modeldrive"
	"github.com/localsnap/localsnap/integration/testkit/pages"
	"github.com/localsnap/localsnap/integration/testkit/polltest"
)

// TestJournalFaults loses, fills, stalls and rolls back the journal devices of one, two and three machines. No
// acknowledged write may be lost while one machine has it, and never without the operator's consent.
func TestJournalFaults(t *testing.T) {
	needLong(t)
	needNamespaces(t)
	for _, fault := range []struct {
		name   string
		strike func(*journalFleet, []*journalNode)
	}{{"lose", loseJournals}, {"fill", fillJournals}, {"stall", stallJournals}, {"rollback", rollBackBriefly}, {"outdated", rollBackFar}} {
		for machines := 1; machines <= 3; machines++ {
			t.Run(fmt.Sprint(fault.name, machines), func(t *testing.T) {
				f := startJournalFleet(t)
				for _, n := range f.nodes {
					n.slowly(func() { n.drive(true, "moved the journal", "journal", n.source) })
				}
				f.awaitJournals(f.nodes, client.JournalOK)
				f.whole(patient)
				f.writer.goOn()
				fault.strike(f, f.nodes[:machines])
				f.end()
			})
		}
	}
}

// crash kills some nodes at once, calls change for each, and starts them.
func crash(nodes []*journalNode, change func(*journalNode)) {
	for _, n := range nodes {
		n.signal(syscall.SIGSTOP)
	}
	for _, n := range nodes {
		n.kill()
		change(n)
	}
	for _, n := range nodes {
		n.start()
	}
}

// loseJournals first removes the devices for a while, and then permanently.
func loseJournals(f *journalFleet, nodes []*journalNode) {
	nodes[0].drive(false, "no drive of this node waits", "journal", "--lost")
	crash(nodes, (*journalNode).unplug)
	f.awaitDiagnosis(nodes, "is missing")
	for _, n := range nodes {
		if created, err := os.ReadDir(n.mountPoints()[0]); err != nil || len(created) > 0 {
			f.t.Fatalf("the empty mount point has %v, or %v", created, err)
		}
		n.drive(true, "has its journal on", "journal", n.source)
	}
	f.whole(patient)
	f.writer.goOn()

	everywhere := len(nodes) == len(f.nodes)
	f.writer.mayFail.Store(everywhere)
	crash(nodes, (*journalNode).unplug)
	f.awaitDiagnosis(nodes, "is missing")
	for _, n := range nodes {
		if everywhere {
			n.drive(false, "may have the only copy", "journal", "--lost")
			n.drive(true, "from its last checkpoint", "journal", "--lost", "--confirm")
		} else {
			n.drive(true, "from its last checkpoint", "journal", "--lost")
		}
	}
	f.awaitJournals(nodes, "")
	if everywhere {
		f.acceptLoss()
	}
}

// fillJournals leaves no free space on the devices, also during a crash and a restart.
func fillJournals(f *journalFleet, nodes []*journalNode) {
	for _, n := range nodes {
		must(f.t, fillDisk(filepath.Dir(n.source)))
	}
	f.wrapJournals()
	f.writer.goOn()
	f.awaitJournals(nodes, client.JournalOK)
	crash(nodes, func(*journalNode) {})
	f.writer.goOn()
	for _, n := range nodes {
		f.whole(patient)
		n.restart()
		f.writer.goOn()
	}
	f.whole(patient) // or the leader may still list the journal as it was before the restart
	f.awaitJournals(nodes, client.JournalOK)
}

// wrapJournals writes more than a journal holds, in pieces that pass through it.
func (f *journalFleet) wrapJournals() {
	f.createVolume("/large")
	d, piece := f.open(f.gateways[len(f.nodes)], "/large"), make([]byte, 128<<10)
	defer d.close()
	for i := range uint64(768) {
		must(f.t, d.writeAt(piece, i%64*uint64(len(piece))))
	}
}

// stallJournals keeps the devices from completing any request.
func stallJournals(f *journalFleet, nodes []*journalNode) {
	for _, n := range nodes {
		must(f.t, n.ssd.Use(modeldrive.Model{Hung: true}))
	}
	f.awaitDiagnosis(nodes, "does not respond")
	if len(nodes) == 1 {
		f.writer.goOn()
	}
	nodes[0].drive(false, "hangs", "journal", "--lost")
	for _, n := range nodes {
		must(f.t, n.ssd.Use(modeldrive.Model{}))
	}
	f.awaitJournals(nodes, client.JournalOK)
	f.whole(3 * patient)
}

// rollBackBriefly exchanges the journals for copies that probably still cover their stores' checkpoints.
func rollBackBriefly(f *journalFleet, nodes []*journalNode) {
	for _, n := range nodes {
		n.restart() // takes a checkpoint
		f.awaitJournals(nodes, client.JournalOK)
		f.whole(patient)
	}
	rollBackJournals(f, nodes, func() {
		enough := f.writer.ops.Load() + 50
		if len(nodes) == len(f.nodes) { // only the leader's records can tell, which lag by up to two seconds
			enough += 700 // the thrifty writer takes longer for these
		}
		polltest.AwaitWithin(f.t, patient, "further writes", func() bool { return f.writer.ops.Load() > enough })
	})
}

// rollBackFar exchanges the journals for copies that end before their stores' checkpoints.
func rollBackFar(f *journalFleet, nodes []*journalNode) {
	rollBackJournals(f, nodes, f.wrapJournals)
}

// rollBackJournals copies the journals, calls write, and puts the copies back during a crash.
func rollBackJournals(f *journalFleet, nodes []*journalNode, write func()) {
	for _, n := range nodes {
		n.signal(syscall.SIGSTOP)
		must(f.t, tool("", "cp", "-a", n.source, n.dir+".earlier"))
		n.signal(syscall.SIGCONT)
	}
	write()
	f.whole(patient)
	everywhere := len(nodes) == len(f.nodes)
	f.writer.mayFail.Store(everywhere)
	crash(nodes, func(n *journalNode) {
		must(f.t, tool("", "find", n.source, "-mindepth", "1", "-delete"))
		must(f.t, tool("", "cp", "-a", n.dir+".earlier/.", n.source))
	})
	// A store refuses a journal that ends before its checkpoint. The cluster must detect the others.
	for _, n := range nodes {
		var refused bool
		polltest.AwaitWithin(f.t, patient, n.name+" to judge its journal", func() bool {
			return slices.ContainsFunc(f.drivesOf(n), func(d client.Drive) bool {
				refused = d.Journal != nil && d.Journal.State == client.JournalRefused
				return refused || d.Journal != nil && d.State.Works()
			})
		})
		f.t.Logf("%s has refused its journal: %t", n.name, refused)
		if refused {
			n.drive(true, "from its last checkpoint", "journal", "--lost", "--confirm")
		}
	}
	if everywhere {
		f.acceptLoss()
	}
}

// acceptLoss checks that no I/O succeeds while all replicas lack writes, and follows doctor's advice. It then checks that
// each sector is unreadable or has data that was written to it, and starts a new writer.
func (f *journalFleet) acceptLoss() {
	t, old := f.t, f.writer
	before := old.ops.Load()
	var command string
	polltest.AwaitWithin(t, 3*patient, "doctor to advise accept-loss", func() bool {
		for _, finding := range f.faults(f.nodes[0]) {
			if i := slices.IndexFunc(finding.Actions, func(a doctor.Action) bool { return a.Do == doctor.AcceptLoss }); i >= 0 {
				command = finding.Actions[i].Command
			}
		}
		if old.ops.Load() > before+8 { // those in flight may fail
			t.Fatal("I/O continues although all replicas have lost writes")
		}
		return command != ""
	})
	old.disk.close()
	old.stop()
	out, err := run(t.Context(), "", f.program, append(strings.Fields(command)[1:], "--confirm", "--user=root", "--servers="+f.addresses())...)
	t.Logf("%s\n%s", command, out)
	must(t, err)
	f.whole(patient)

	d, p := f.open(f.gateways[0], stampsVolume), make([]byte, sectorSize)
	unreadable := 0
	for sector := range writerSectors() {
		if d.readAt(p, old.offset(sector)) != nil {
			unreadable++
		} else if _, err := readStamp(p, old.volume, sector); err != nil {
			t.Error(err)
		}
	}
	t.Logf("%d of %d sectors are unreadable", unreadable, writerSectors())
	f.createVolume("/after")
	f.writer = startWriter(t, f.open(f.gateways[len(f.nodes)], "/after"), newLedger(), 8)
}

// TestJournalsBesideRaftLog puts journals of the full size on the consumer SSD that has each node's Raft log. Neither
// their preallocation nor a flood of writes may cause an election.
func TestJournalsBesideRaftLog(t *testing.T) {
	needLong(t)
	needNamespaces(t)
	f := startJournalFleetWith(t, func(n *journalNode) {
		n.drives = append(n.drives, n.mountModel(filepath.Join(n.dir, "chunkserver")))
		onSSD := filepath.Join(filepath.Dir(n.source), "server")
		must(t, errors.Join(os.Mkdir(onSSD, 0o700), os.Mkdir(n.serverDir(), 0o700)))
		must(t, syscall.Mount(onSSD, n.serverDir(), "", syscall.MS_BIND, ""))
	})
	for _, n := range f.nodes {
		must(t, n.ssd.Use(modeldrive.Model{Flush: 5 * time.Millisecond}))
	}
	term := f.raftTerm()

	ctx, cancel := context.WithCancel(t.Context())
	var changes errgroup.Group
	var slowest time.Duration
	changes.Go(func() error { // an idle Raft log would not wait for the SSD
		for i := 0; ctx.Err() == nil; i++ {
			began := time.Now()
			if err := f.api.CreateDir(t.Context(), client.CreateDirRequest{User: "root", File: fmt.Sprint("/", i)}); err != nil {
				return err
			}
			slowest = max(slowest, time.Since(began))
		}
		return nil
	})
	defer changes.Wait()
	defer cancel()
	for _, n := range f.nodes {
		n.slowly(func() { n.drive(true, "moved the journal", "journal", n.source) })
	}
	f.wrapJournals()
	cancel()
	must(t, changes.Wait())
	t.Logf("the slowest change of the metadata took %v", slowest)
	if now := f.raftTerm(); now != term {
		t.Errorf("the Raft term has changed from %v to %v", term, now)
	}
	f.end()
}

// raftTerm returns the leader's term.
func (f *journalFleet) raftTerm() float64 {
	c := http.Client{Timeout: patient}
	defer c.CloseIdleConnections()
	metrics, err := scrape.Role(f.t.Context(), &c, "http://"+f.leader().address+":"+apiPort)
	must(f.t, err)
	term := metrics.Sum("localsnap_raft_term")
	if term == 0 {
		f.t.Fatal("the leader reports no term")
	}
	return term
}

// TestJournalCommand takes a node through the life of its journal devices, under load.
func TestJournalCommand(t *testing.T) {
	needLong(t)
	needNamespaces(t)
	f := startJournalFleet(t)
	n, only := f.nodes[0], f.nodes[:1]
	device := n.newLoopDevice("fast", "4G")
	n.slowly(func() {
		n.drive(false, "too small", "journal", n.newLoopDevice("small", "500M"))
		n.drive(false, "has no drive", "journal", device, f.nodes[1].name+":1")
	})
	must(t, n.ssd.Use(slowDrive))
	n.drive(false, "not clearly faster", "journal", n.source)
	must(t, n.ssd.Use(modeldrive.Model{}))
	if points := n.mountPoints(); len(points) > 0 {
		t.Fatalf("a refused command has left %v", points)
	}

	second, third := n.mountDrive("second"), n.mountDrive("third")
	n.slowly(func() {
		out := n.drive(true, "formatting", "journal", device)
		must(t, pages.CheckSample("../../docs/operate/drives.md", "localsnap drive journal /dev/", out))
		n.drive(true, "has its journal on", "journal", device)
		n.drive(false, "is a journal device", "add", device, "--wipe", "--yes")
		n.drive(true, "moved the journal of drive "+n.name+":2", "add", second)
	})
	journals := func() []string {
		found, err := filepath.Glob(filepath.Join(n.dir, "journal-*", "*-*-*"))
		must(t, err)
		return found
	}
	first := f.drivesOf(n)[0]
	if f.drivesOf(n)[1].Journal == nil {
		t.Error("the command has ended before the leader lists its result")
	}
	n.slowly(func() { n.drive(true, "moved the journal of drive "+n.name+":3", "add", third) })
	n.drive(true, "replaced drive", "replace", n.name+":2", third)
	if left := journals(); len(left) != 2 || !slices.Contains(left, filepath.Join(first.Journal.Dir, first.Store)) {
		t.Errorf("after the replacement of a drive, the device has %v", left)
	}

	// After a clean stop, the drives need no device.
	n.stop()
	n.unplug()
	n.start()
	f.awaitJournals(only, client.JournalUnused)
	f.whole(patient)
	n.drive(true, "mounted", "journal", device)
	f.awaitJournals(only, client.JournalOK)

	n.slowly(func() { n.drive(true, "released the journal device", "journal", n.source) })
	n.drive(true, "released the journal device", "journal", "--remove")
	f.awaitJournals(only, "")
	if left, err := os.ReadDir(n.source); err != nil || len(left)+len(n.mountPoints()) > 0 {
		t.Errorf("--remove has left %v and %v, or %v", left, n.mountPoints(), err)
	}

	out, err := run(t.Context(), "", f.program, "pool", "create", "scratch", "--replicas=1", "--user=root", "--servers="+f.addresses())
	must(t, err)
	t.Log(out)
	n.slowly(func() {
		n.drive(false, "pool scratch has one replica", "journal", n.source)
		n.drive(true, "moved the journal", "journal", n.source, "--confirm")
	})
	f.end()
}

// newLoopDevice returns a blank device.
func (n *journalNode) newLoopDevice(name, size string) string {
	image := n.dir + "." + name
	must(n.t, tool("", "truncate", "-s", size, image))
	out, err := run(n.t.Context(), "", "losetup", "--find", "--show", image)
	must(n.t, err)
	device := strings.TrimSpace(out)
	n.t.Cleanup(func() { must(n.t, tool("", "losetup", "--detach", device)) })
	return device
}

// TestJournalCommandIsInterrupted kills the command, or the node, at each step that can be seen from outside. The store's
// own tests cover the steps within a move.
func TestJournalCommandIsInterrupted(t *testing.T) {
	needLong(t)
	needNamespaces(t)
	f := startJournalFleet(t)
	n := f.nodes[0]
	n.drive(true, "added drive", "add", n.mountDrive("second"))
	count := func(pattern string) int {
		found, err := filepath.Glob(n.dir + pattern)
		must(t, err)
		return len(found)
	}
	const entries, markers, journals, segments = ".etc/localsnap/drives/*.json", "/journal-*/journal-device", "/journal-*/*-*-*", "/journal-*/*-*-*/*"
	for i, step := range []struct {
		name, pattern string
		count         int
		killNode      bool
	}{
		{"the device is being formatted", entries, 1, false},
		{"it is mounted", markers, 1, false},
		{"the first journal begins to move", journals, 1, false},
		{"the first journal begins to move", journals, 1, true},
		{"its first file exists", segments, 1, true},
		{"the second journal begins to move", journals, 2, false},
		{"the second journal begins to move", journals, 2, true},
	} {
		t.Logf("%s; the node is killed too: %t", step.name, step.killNode)
		device := n.newLoopDevice(fmt.Sprint(i), "3G")
		n.slowly(func() {
			f.interrupt(n, step.killNode, func() bool { return count(step.pattern) >= step.count }, device)
			n.drive(true, "drive "+n.name+":2", "journal", device)
		})
		f.awaitJournals(f.nodes[:1], client.JournalOK)

		full := count(segments)
		f.interrupt(n, step.killNode, func() bool { return count(segments) < full }, "--remove")
		n.drive(true, "", "journal", "--remove")
		if left := count(entries) + len(n.mountPoints()); left > 0 {
			t.Fatal("the device was not released")
		}
	}
	f.end()
}

// interrupt starts localsnap drive journal, and kills it when due returns true. It may kill and restart the node too.
func (f *journalFleet) interrupt(n *journalNode, killNode bool, due func() bool, argument string) {
	f.t.Helper()
	f.whole(patient)
	cmd := n.driveCommand(f.t.Context(), "journal", argument)
	must(f.t, cmd.Start())
	polltest.AwaitWithin(f.t, patient, "the step at which to interrupt the command", due)
	if killNode {
		n.kill()
	}
	cmd.Process.Kill()
	cmd.Wait()
	if !killNode {
		if !f.inSync() {
			f.t.Error("a move has cost a replica its place")
		}
		return
	}
	n.start()
	ctx, cancel := context.WithTimeout(f.t.Context(), patient)
	defer cancel()
	must(f.t, role.AwaitNode(ctx, filepath.Join(n.dir, "node")))
	f.whole(patient)
}
