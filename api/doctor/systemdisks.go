package doctor

import (
	"fmt"
	"slices"

	"github.com/dustin/go-humanize/english"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/internal/bytesize"
	"github.com/localsnap/localsnap/internal/quote"
)

// A floor is the least that a file system should have free. Its share applies to small file systems, and its
// absolute values to large ones.
type floor struct {
	share         float64
	bytes, inodes uint64
}

var (
	fullFloor    = floor{0.01, 64 << 20, 100}
	warningFloor = floor{0.10, 10 << 30, 100_000}
	// A warning ends only above reliefFloor, so that the daily rotation of logs does not repeat it.
	reliefFloor = floor{0.15, 15 << 30, 150_000}
)

// shortage describes the resource that d has too little of, or returns "".
func (f floor) shortage(d client.SystemDisk) string {
	switch {
	case d.Free < min(f.bytes, uint64(f.share*float64(d.Size))):
		return fmt.Sprintf("%s of %s are free", bytesize.About(d.Free), bytesize.About(d.Size))
	case f.lacksInodes(d):
		return fmt.Sprintf("%s free, of %d", english.Plural(int(d.FreeInodes), "inode is", "inodes are"), d.Inodes)
	}
	return ""
}

func (f floor) lacksInodes(d client.SystemDisk) bool {
	return d.FreeInodes < min(f.inodes, uint64(f.share*float64(d.Inodes)))
}

// A diskFault is the fault of a system disk. Its zero value means none.
type diskFault struct {
	client.SystemDisk
	state      string // continues the disk's name
	figures    string // continues state
	unwritable bool
}

// judgeSystemDisk returns the fault of d. low is the floor for a warning.
func judgeSystemDisk(d client.SystemDisk, low floor) diskFault {
	switch {
	case d.ReadOnly:
		return diskFault{d, "is read-only", "", true}
	case fullFloor.shortage(d) != "":
		return diskFault{d, "is full", ": " + fullFloor.shortage(d), true}
	case low.shortage(d) != "":
		return diskFault{d, "is nearly full", ": " + low.shortage(d), false}
	}
	return diskFault{}
}

func (f diskFault) severity() Severity {
	if f.unwritable && f.Server {
		return Problem
	}
	return Warning
}

func (f diskFault) effect() string {
	if f.Server {
		return "A metadata server stops when it cannot write, and the cluster stops without a majority of them. Data drives are not affected."
	}
	return "A node that cannot write can neither renew its certificate nor record a change of its drives. Data drives are not affected."
}

func (f diskFault) remedy(at install) []Action {
	if f.ReadOnly {
		return steps(at.run("look for I/O errors", "dmesg"), at.hand("repair the file system of "+quote.Argument(f.Dir)+", and reboot"))
	}
	df := "df -h "
	if warningFloor.lacksInodes(f.SystemDisk) {
		df = "df -i "
	}
	return steps(at.run("find the file system", df+quote.Argument(f.Dir)), at.hand("delete files there, such as old logs, but none of localsnap's; stopped roles then start by themselves"))
}

func systemDiskKey(n client.Node) string { return key("system-disk", n.Name) }

// checkSystemDisks reports for each node the system disk that is worst off.
func checkSystemDisks(e *examination) {
	for _, n := range e.Nodes.Nodes {
		k, subject := systemDiskKey(n), "the system disk of "+nodeKey(n)
		fault := e.systemDiskFault(n)
		switch {
		case len(n.SystemDisks) == 0:
			e.unknown(k)
			continue
		case fault.state == "":
			e.sound(k, subject+" is writable, and has enough free space")
			continue
		}
		f := Finding{
			Key: k, Severity: fault.severity(), Title: subject + " " + fault.state,
			What: fmt.Sprintf("the system disk of %s %s%s", nodeName(n), fault.state, fault.figures), Why: fault.effect(), Actions: fault.remedy(installOf(n)),
		}
		stopped := func(s client.Server) bool { return s.ID == n.Server && !s.Connected }
		if f.Severity == Problem && slices.ContainsFunc(e.Servers.Servers, stopped) {
			f.Why = "Its metadata server has stopped, but its data drives are not affected. " + MayFail(e.Servers.MayFail)
			e.explain(k, serverKey(client.Server{ID: n.Server}))
		}
		e.add(f)
	}
}

// systemDiskFault returns the worst fault of a node's system disks.
func (e *examination) systemDiskFault(n client.Node) (worst diskFault) {
	low := warningFloor
	if e.isOpen(systemDiskKey(n)) {
		low = reliefFloor
	}
	for _, d := range n.SystemDisks { // that of the server is the last
		fault := judgeSystemDisk(d, low)
		if fault.unwritable || fault.state != "" && !worst.unwritable {
			worst = fault
		}
	}
	return worst
}

// diskFault returns the fault of the file system of a server or a gateway. A data drive has other checks.
func (r *Role) diskFault() diskFault {
	if r.Role == "chunkserver" {
		return diskFault{}
	}
	d := client.SystemDisk{Dir: r.Dir, Server: r.Role == "server", Size: r.Size, Free: r.Free, Inodes: r.Inodes, FreeInodes: r.FreeInodes}
	d.ReadOnly = r.ReadOnly && r.Err != nil // the caller may see a read-only mount of a disk that the role can write
	return judgeSystemDisk(d, warningFloor)
}

// checkOwnSystemDisk reports the system disk of this machine, also without a leader or a node.
func checkOwnSystemDisk(e *examination) {
	var worst diskFault
	for _, r := range e.Roles {
		if fault := r.diskFault(); fault.state != "" && !worst.Server {
			worst = fault
		}
	}
	if worst.state == "" {
		return
	}
	// The evidence does not name this machine's node, so the size identifies the disk.
	n, _ := e.findNode(func(n client.Node) bool {
		reported := e.systemDiskFault(n)
		return e.OnNode && reported.Size == worst.Size && reported.state == worst.state
	})
	e.add(Finding{
		Key: key("role-space", ""), Severity: worst.severity(), Title: "the system disk of this machine " + worst.state,
		What: "the system disk of this machine " + worst.state + worst.figures, Why: worst.effect(), Actions: worst.remedy(install{}),
	}).absorbedBy(e.shown(systemDiskKey(n)))
}
