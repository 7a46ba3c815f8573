package nemesis

import (
	"context"
	"encoding/json"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/api/doctor"
	"github.com/localsnap/localsnap/integration"
	"github.com/localsnap/localsnap/integration/internal/modeldrive"
	"github.com/localsnap/localsnap/integration/testkit/polltest"
)

// slowDrive is the timing of a data drive while a command measures it.
var slowDrive = modeldrive.Model{Flush: 40 * time.Millisecond}

// A journalFleet is three nodes with model drives, and a writer whose gateway is on a fourth machine.
type journalFleet struct {
	*fleet
	nodes  []*journalNode
	writer *writer
}

// A journalNode is a node with a data drive, and with a directory on an SSD for its journals.
type journalNode struct {
	*process
	drives []*modeldrive.Drive
	ssd    *modeldrive.Drive
	source string // the directory
}

// startJournalFleet starts nodes whose stores have small journals.
func startJournalFleet(t *testing.T) *journalFleet {
	return startJournalFleetWith(t, func(n *journalNode) { n.mountDrive("chunkserver") })
}

// startJournalFleetWith calls equip to give each node its drives, before the node starts.
func startJournalFleetWith(t *testing.T, equip func(*journalNode)) *journalFleet {
	f := new(journalFleet)
	f.fleet = startFleet(t, layout{nodes: true, gateways: 1, prepare: func(p *process) {
		if len(f.nodes) == 0 {
			t.Cleanup(f.closeDrives)
		}
		// The node has a mount namespace of its own, in which it must see the mounts of the commands.
		must(t, syscall.Mount(p.dir, p.dir, "", syscall.MS_BIND, ""))
		must(t, syscall.Mount("", p.dir, "", syscall.MS_SHARED, ""))
		n := &journalNode{process: p, source: p.dir + ".ssd/journals"}
		n.ssd = n.mountModel(filepath.Dir(n.source))
		must(t, os.Mkdir(n.source, 0o700))
		equip(n)
		f.nodes = append(f.nodes, n)
	}})
	f.createVolume(stampsVolume)
	f.whole(patient)
	f.writer = startWriter(t, f.open(f.gateways[len(f.nodes)], stampsVolume), newLedger(), 8)
	f.writer.thrifty.Store(true)
	t.Cleanup(func() {
		f.writer.mayFail.Store(true)
		f.writer.disk.close()
		f.writer.stop()
	})
	f.writer.goOn()
	return f
}

// mountModel mounts a model drive, which closeDrives removes.
func (n *journalNode) mountModel(dir string) *modeldrive.Drive {
	d, err := modeldrive.Mount(n.t.Context(), dir, "ext4", smallDisk)
	must(n.t, err)
	n.t.Cleanup(func() { must(n.t, d.Use(modeldrive.Model{})) }) // a process cannot die while it waits for a drive
	return d
}

// closeDrives first ends all nodes, because the mount namespace of each has the drives of the others.
func (f *journalFleet) closeDrives() {
	for _, n := range f.nodes {
		n.kill()
	}
	for _, n := range f.nodes {
		for _, point := range append(n.mountPoints(), n.serverDir()) {
			syscall.Unmount(point, syscall.MNT_DETACH) // it may not be mounted
		}
		for _, d := range append(n.drives, n.ssd) {
			must(n.t, d.Close())
		}
		must(n.t, syscall.Unmount(n.dir, syscall.MNT_DETACH))
	}
}

// mountDrive mounts a model drive in the node's data directory, with a store whose journal is small.
func (n *journalNode) mountDrive(name string) (dir string) {
	dir, small := filepath.Join(n.dir, name), filepath.Join(n.t.TempDir(), "store")
	n.drives = append(n.drives, n.mountModel(dir))
	must(n.t, integration.BeginSmall(small))
	must(n.t, tool("", "cp", "-a", small+"/.", dir))
	return dir
}

// slowly calls do while the node's data drives are clearly slower than its SSD.
func (n *journalNode) slowly(do func()) {
	for _, d := range n.drives {
		must(n.t, d.Use(slowDrive))
		defer func() { must(n.t, d.Use(modeldrive.Model{})) }()
	}
	do()
}

// driveCommand returns a command of localsnap drive for the node.
func (n *journalNode) driveCommand(ctx context.Context, args ...string) *exec.Cmd {
	args = slices.Concat([]string{"drive"}, args, []string{"--data-dir=" + n.dir, "--config-dir=" + n.dir + ".etc/localsnap"})
	return exec.CommandContext(ctx, n.program, args...)
}

// drive runs a command of localsnap drive, checks its result, and returns its output, which must contain want.
func (n *journalNode) drive(succeeds bool, want string, args ...string) string {
	n.t.Helper()
	ctx, cancel := context.WithTimeout(n.t.Context(), 2*patient)
	defer cancel()
	out, err := n.driveCommand(ctx, args...).CombinedOutput()
	n.t.Logf("%s: localsnap drive %s\n%s", n.name, strings.Join(args, " "), out)
	if (err == nil) != succeeds || !strings.Contains(string(out), want) {
		n.t.Fatalf("got %v; want success: %t, and %q", err, succeeds, want)
	}
	return string(out)
}

func (n *journalNode) serverDir() string { return filepath.Join(n.dir, "server") }

// mountPoints returns those of the node's journal devices.
func (n *journalNode) mountPoints() []string {
	points, err := filepath.Glob(filepath.Join(n.dir, "journal-*"))
	must(n.t, err)
	return points
}

// unplug makes the journal device of a stopped node absent.
func (n *journalNode) unplug() {
	must(n.t, syscall.Unmount(n.mountPoints()[0], syscall.MNT_DETACH))
}

// drivesOf returns the drives of a node as the leader lists them, or none.
func (f *journalFleet) drivesOf(n *journalNode) []client.Drive {
	ctx, cancel := context.WithTimeout(f.t.Context(), patient)
	defer cancel()
	reply, _ := f.api.ListNodes(ctx, client.ListNodesRequest{})
	for _, listed := range reply.Nodes {
		if listed.Name == n.name {
			return listed.Drives
		}
	}
	return nil
}

// awaitJournals waits until the journal devices of all drives of some nodes are in a state. That is "" for a drive without one.
func (f *journalFleet) awaitJournals(nodes []*journalNode, want client.JournalState) {
	f.t.Helper()
	differs := func(d client.Drive) bool {
		if d.Journal == nil {
			return want != "" || !d.State.Works()
		}
		return d.Journal.State != want || want == client.JournalOK && !d.State.Works()
	}
	for _, n := range nodes {
		polltest.AwaitWithin(f.t, patient, "the journals of "+n.name+" to be "+string(want), func() bool {
			drives := f.drivesOf(n)
			return len(drives) > 0 && !slices.ContainsFunc(drives, differs)
		})
	}
}

// faults returns the problems that doctor finds on a node.
func (f *journalFleet) faults(n *journalNode) (problems []doctor.Finding) {
	out, _ := exec.CommandContext(f.t.Context(), f.program, "doctor", "--json", "--user=root", "--data", n.dir, "--servers", f.addresses()).Output() // it exits with 1
	must(f.t, json.Unmarshal(out, &problems))
	return slices.DeleteFunc(problems, func(finding doctor.Finding) bool { return finding.Severity != doctor.Problem })
}

// awaitDiagnosis waits until doctor finds one fault for the journal device of each of some nodes, and none for their drives.
// With one node, it must find nothing else. With more, it also reports the data that is unavailable.
func (f *journalFleet) awaitDiagnosis(nodes []*journalNode, fault string) {
	f.t.Helper()
	var found []doctor.Finding
	defer func() {
		for _, finding := range found {
			f.t.Logf("doctor: %s\n%s\n%s", finding.What, finding.Why, strings.Join(finding.Steps(), "\n"))
		}
	}()
	polltest.AwaitWithin(f.t, patient, "doctor to find that the journal device "+fault, func() bool {
		time.Sleep(time.Second / 2) // each query starts a process
		found = f.faults(nodes[0])
		named := 0
		for _, finding := range found {
			if finding.Check == "journals" && strings.Contains(finding.What, fault) && strings.Contains(finding.What, "/dev/loop") {
				named++
			} else if len(nodes) == 1 || strings.Contains(finding.Do, "drive replace") {
				return false
			}
		}
		return named == len(nodes)
	})
}

// end checks everything that was written.
func (f *journalFleet) end() {
	f.t.Helper()
	f.writer.goOn()
	f.writer.stop()
	f.writer.checkAll()
	f.allRun()
	f.verify()
}
