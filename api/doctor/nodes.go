package doctor

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/dustin/go-humanize/english"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/internal/quote"
)

// The findings in this file concern nodes that report to the leader. Separate roles and nodes of
// older versions are judged by their chunkservers and servers.

// findNode returns the first reporting node that satisfies which.
func (e *Evidence) findNode(which func(client.Node) bool) (client.Node, bool) {
	for _, n := range e.Nodes.Nodes {
		if n.Reports && which(n) {
			return n, true
		}
	}
	return client.Node{}, false
}

// driveOf returns the drive of a chunkserver, and its node.
func (e *Evidence) driveOf(id uint64) (n client.Node, d client.Drive, ok bool) {
	is := func(d client.Drive) bool { return id != 0 && d.Chunkserver == id }
	n, ok = e.findNode(func(n client.Node) bool { return slices.ContainsFunc(n.Drives, is) })
	if ok {
		d = n.Drives[slices.IndexFunc(n.Drives, is)]
	}
	return n, d, ok
}

// chunkserverOf returns the chunkserver of a drive, if it has registered.
func (e *Evidence) chunkserverOf(d client.Drive) (client.Chunkserver, bool) {
	i := slices.IndexFunc(e.Fleet.Chunkservers, func(c client.Chunkserver) bool { return c.ID == d.Chunkserver })
	if i < 0 {
		return client.Chunkserver{}, false
	}
	return e.Fleet.Chunkservers[i], true
}

// name returns the name of a chunkserver's drive, or else its ID and address.
func (e *Evidence) name(c client.Chunkserver) string {
	if _, d, ok := e.driveOf(c.ID); ok {
		return driveName(d)
	}
	return fmt.Sprintf("chunkserver %d (%s)", c.ID, c.Address)
}

// brief is name without the device or address.
func (e *Evidence) brief(c client.Chunkserver) string {
	if _, d, ok := e.driveOf(c.ID); ok {
		return "drive " + d.Name
	}
	return fmt.Sprint("chunkserver ", c.ID)
}

func driveName(d client.Drive) string {
	return fmt.Sprintf("drive %s (%s)", d.Name, cmp.Or(d.Device, d.Dir, d.Address))
}

// explained reports whether checkNodes reports why a chunkserver is down.
func (e *Evidence) explained(c client.Chunkserver) bool {
	n, d, ok := e.driveOf(c.ID)
	return ok && (!n.Up || d.State == client.DriveMissing || d.State == client.DriveFailed || d.State == client.DriveStarting)
}

// removing reports whether the leader will remove a chunkserver by itself.
func (e *Evidence) removing(c client.Chunkserver) bool {
	_, d, _ := e.driveOf(c.ID)
	return d.State == client.DriveRemoving
}

func checkNodes(e *Evidence, found *findings) {
	for _, n := range e.Nodes.Nodes {
		if !n.Reports {
			continue
		}
		checkNode(e, n, found)
		for _, d := range n.Drives {
			if n.Up {
				checkDrive(e, n, d, found)
			}
			if d.State == client.DriveRemoving && n.State != client.NodeRetiring {
				found.add(Note, driveName(d)+" is being removed", waitsFor(d.Waiting), wait("wait: localsnap drive list"),
					hand(fmt.Sprintf("localsnap drive remove %s --cancel", quote.Argument(d.Name))).or())
			}
		}
	}
	if r := e.Nodes.Restart; r != nil && r.Failure != "" {
		found.add(Warning, "the rolling restart has stopped: "+r.Failure, "These nodes were not restarted: "+strings.Join(r.Pending, ", ")+".",
			hand("resolve that, and repeat it: localsnap cluster restart"), hand("localsnap cluster restart --cancel").or())
	}
}

func waitsFor(waiting string) string {
	if waiting == "" {
		return "The leader finishes this by itself."
	}
	return "Progress: " + waiting + "."
}

func checkNode(e *Evidence, n client.Node, found *findings) {
	name := fmt.Sprintf("node %s (%s)", n.Name, machine(n.Address))
	start := Action{Do: Start, Role: "node", On: []string{machine(n.Address)}}
	left := (time.Duration(n.Maintenance) * time.Microsecond).Round(time.Second)
	end := hand(fmt.Sprintf("localsnap node maintenance %s --end", quote.Argument(n.Name)))
	switch {
	case n.State == client.NodeRetired:
		found.add(Note, name+" is retired, but still runs", "The cluster no longer uses it.", Action{Do: Stop, Role: "node", On: start.On})
	case n.State == client.NodeRetiring:
		severity, what := Note, name+" is being retired"
		if !n.Up {
			severity, what = Warning, name+" is down, and being retired"
		}
		found.add(severity, what, waitsFor(n.Waiting), wait("wait: localsnap drive list"),
			hand(fmt.Sprintf("localsnap node retire %s --cancel", quote.Argument(n.Name))).or())
	case n.State == client.NodeRestarting:
		found.add(Warning, name+" is restarting", "The cluster tolerates one failure fewer until it has resynced.", wait("wait: localsnap drive list"))
	case n.State == client.NodeMaintenance && n.Up:
		found.add(Note, fmt.Sprintf("%s is in maintenance for another %v", name, left), "It can be shut down without a rebuild.", wait("wait"), end.or())
	case n.State == client.NodeMaintenance:
		found.add(Warning, fmt.Sprintf("%s is down for maintenance, which ends in %v", name, left),
			"Its replicas are not rebuilt until then, so the cluster tolerates one failure fewer.", start, end.in(Lost))
	case n.Up, e.expired(n): // checkCertificates reports an expired certificate
	case n.Server == "" && len(n.Drives) == 0:
		found.add(Note, name+" is down", "It stores no data.", append([]Action{start}, e.replaceNode(n)...)...)
	default:
		found.add(Problem, name+" is down", e.impact(n), append([]Action{start}, e.replaceNode(n)...)...)
	}
}

// expired reports whether one of a node's roles presents an expired certificate.
func (e *Evidence) expired(n client.Node) bool {
	return e.ended(n.Address) || slices.ContainsFunc(n.Drives, func(d client.Drive) bool { return e.ended(d.Address) })
}

// impact describes the effect of a node's absence.
func (e *Evidence) impact(n client.Node) string {
	var sentences, names []string
	for _, d := range n.Drives {
		names = append(names, d.Name)
	}
	if len(names) > 0 {
		sentences = append(sentences, "Its drives are unavailable: "+strings.Join(names, ", ")+".")
	}
	if n.Server != "" {
		sentences = append(sentences, MayFail(e.Servers.MayFail))
	}
	return strings.Join(sentences, " ")
}

// replaceNode returns the actions for a node that is permanently lost.
func (e *Evidence) replaceNode(n client.Node) []Action {
	if n.Manager == kubernetes {
		return []Action{hand(`see "Add and remove nodes" in docs/install/kubernetes.md`).in(Lost)}
	}
	var roles []string
	if n.Server != "" {
		roles = append(roles, "server")
	}
	if len(n.Drives) > 0 {
		roles = append(roles, "chunkserver")
	}
	if n.Gateway != "" {
		roles = append(roles, "gateway")
	}
	command := fmt.Sprintf("localsnap node token %s --replace --address ADDRESS", quote.Argument(n.Name))
	if len(roles) == 1 || len(roles) == 2 {
		command += " --role " + strings.Join(roles, ",")
	}
	join := "localsnap node join" + strings.Repeat(" --drive DEVICE", len(n.Drives))
	replace := hand(command + "; then, on its successor: " + join).in(Lost)
	needed := func(d client.Drive) bool { return !e.spare(d, n.Drives) }
	if n.Server != "" && len(e.Servers.Servers) <= 3 || slices.ContainsFunc(n.Drives, needed) {
		return []Action{replace}
	}
	return []Action{hand(fmt.Sprintf("localsnap node retire %s --dead", quote.Argument(n.Name))).in(Lost), replace.or()}
}

// spare reports whether the replicas of d fit on enough machines without the drives in leaving.
func (e *Evidence) spare(d client.Drive, leaving []client.Drive) bool {
	c, registered := e.chunkserverOf(d)
	if !registered {
		return true
	}
	var hosts []string
	for _, o := range e.Fleet.Chunkservers {
		leaves := slices.ContainsFunc(leaving, func(d client.Drive) bool { return d.Chunkserver == o.ID })
		if o.Class == c.Class && o.Crowded > 0 && !leaves {
			return false
		}
		if o.Class == c.Class && o.Connected && !o.Draining && !o.Full && !leaves {
			hosts = append(hosts, o.Host)
		}
	}
	slices.Sort(hosts)
	return len(slices.Compact(hosts)) >= e.replicas(c)
}

// checkDrive judges a drive of a node that is up.
func checkDrive(e *Evidence, n client.Node, d client.Drive, found *findings) {
	c, registered := e.chunkserverOf(d)
	what := driveName(d)
	switch {
	case d.State == client.DriveOK && d.System:
		found.add(Note, what+" is on the system's own file system", "That suits a trial. Other programs compete for its space and its I/O.", replaceDrive(n, d))
		return
	case d.State == client.DriveStarting:
		found.add(Warning, what+" is starting", "It does not serve its "+english.Plural(d.Replicas, "replica", "")+" yet.", wait("wait: localsnap drive list"), revive(n, d).or())
		return
	case d.State == client.DriveMissing:
		what += " is missing"
	case d.State == client.DriveFailed:
		what += " has failed"
	default:
		return
	}
	if d.LastError != "" {
		what += ": " + d.LastError
	}
	severity, why := Problem, english.Plural(d.Replicas, "copyset is", "copysets are")+" degraded."
	switch {
	case d.Replicas > 0:
	case registered && e.degraded(c):
		why = "Its replicas have not been rebuilt on other drives."
	default:
		severity, why = Warning, "It holds no replicas."
	}
	do := []Action{revive(n, d)}
	if !c.Awaited && !e.holdsLast(c) { // these have findings of their own, with the risk
		do = append(do, replaceDrive(n, d).in(Lost))
		if e.spare(d, []client.Drive{d}) {
			do = append(do, hand(fmt.Sprintf("localsnap drive remove %s", quote.Argument(d.Name))).in(Lost).or())
		}
	}
	found.add(severity, what, why, do...)
}

// revive returns the action that brings back a drive of a node that is up.
func revive(n client.Node, d client.Drive) Action {
	at := installOf(n)
	if d.State == client.DriveMissing {
		return at.do(Mend, "connect the drive, or mount it at "+quote.Argument(d.Dir)+"; the node then starts it")
	}
	return at.do(Mend, "check the drive; the node retries by itself: "+at.logs())
}

// replaceDrive returns the action that puts another drive in the place of d.
func replaceDrive(n client.Node, d client.Drive) Action {
	at := installOf(n)
	if at.manager == kubernetes {
		return at.do(Mend, `replace the disk as "Add and remove nodes" in docs/install/kubernetes.md describes`)
	}
	return at.do(Mend, fmt.Sprintf("localsnap drive replace %s DEVICE", quote.Argument(d.Name)))
}

// degraded reports whether a copyset on the chunkservers of c's class lacks an in-sync replica.
func (e *Evidence) degraded(c client.Chunkserver) bool {
	classes := make(map[uint64]string)
	for _, o := range e.Fleet.Chunkservers {
		classes[o.ID] = o.Class
	}
	return slices.ContainsFunc(e.Pool.Copysets, func(set client.Copyset) bool {
		return len(set.Members) > 0 && classes[set.Primary] == c.Class && len(inSync(set)) < set.ReplicaCount()
	})
}
