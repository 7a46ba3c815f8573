package doctor

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/dustin/go-humanize/english"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/internal/quote"
)

const planned = "the operator has asked for it"

func nodeName(n client.Node) string { return fmt.Sprintf("node %s (%s)", n.Name, machine(n.Address)) }

// checkNodes reports the machines that are down. Each of these findings absorbs those about the
// machine's drives and its server.
func checkNodes(e *examination) {
	for _, n := range e.Nodes.Nodes {
		checkNode(e, n)
		checkMaintenance(e, n)
	}
}

func checkNode(e *examination, n client.Node) {
	k, name := nodeKey(n), nodeName(n)
	switch {
	case n.State == client.NodeRetired:
		e.add(Finding{Key: k, Severity: Note, What: name + " is retired, but still runs", Why: "The cluster no longer uses it.", Actions: steps(installOf(n).stop())})
	case n.State == client.NodeRestarting:
		e.add(Finding{
			Key: k, Severity: Warning, What: name + " is restarting",
			Why: "The cluster tolerates one failure fewer until it has resynced.", Actions: steps(watchDrives),
		}).quiet(planned)
	case n.State == client.NodeMaintenance, n.State == client.NodeRetiring && n.Up:
		e.unknown(k)
	case n.Up:
		e.sound(k, k+" is back"+e.catchingUp(n.Drives...))
	case n.State == client.NodeRetiring:
		e.add(Finding{
			Key: k, Severity: Problem, Title: k + " is down", What: name + " is down, and being retired",
			Why: e.impact(n), Actions: steps(watchDrives, cancelRetirement(n).or()),
		})
	case joining(n):
		e.add(Finding{
			Key: k, Severity: Problem, Title: k + " is down", What: name + " has joined, but has not started",
			Why: e.impact(n), Actions: installOf(n).start(),
		}).waitFor(stallLimit, name+" has joined, and is starting", "It takes over from the machine of that name.")
	default:
		severity := Problem
		if !hasServer(n) && len(n.Drives) == 0 { // it only uses volumes
			severity = Warning
		}
		down := e.add(Finding{
			Key: k, Severity: severity, Title: k + " is down", What: name + " is down" + rolesOf(n),
			Why: e.impact(n), Actions: append(e.startNode(n), e.replaceNode(n)...),
		}).absorbedBy(e.expiredOn(n))
		if n.DroppedServer != "" && !e.locatesReplicas() {
			down.during(afterResumption)
			e.explainLostDrives(k, n)
		}
	}
}

// hasServer reports whether a node has a metadata server, or had one until a restore.
func hasServer(n client.Node) bool { return n.Server != "" || n.DroppedServer != "" }

// joining reports whether a new machine has taken the name of a node, and has not reported yet.
func joining(n client.Node) bool { return !n.Reports && n.Manager != "" }

var watchDrives = wait("wait", "localsnap drive list")

func checkMaintenance(e *examination, n client.Node) {
	if n.State != client.NodeMaintenance {
		e.sound(maintenanceKey(n), "the maintenance of "+nodeKey(n)+" ended").immediately()
		return
	}
	left := micros(n.Maintenance).Round(time.Second)
	end := run("", fmt.Sprintf("localsnap node maintenance %s --end", quote.Argument(n.Name)))
	f := Finding{
		Key: maintenanceKey(n), Severity: Note, Title: nodeKey(n) + " is in maintenance", What: fmt.Sprintf("%s is in maintenance for another %v", nodeName(n), left),
		Why: "It can be shut down without a rebuild.", Actions: steps(wait("wait", ""), end.or()),
	}
	stopped := func(c client.Chunkserver) bool { return !e.up(c.ID) }
	if !n.Up || slices.ContainsFunc(e.chunkserversOf(n.Drives...), stopped) {
		f.Severity, f.What = Warning, fmt.Sprintf("%s is down for maintenance, which ends in %v", nodeName(n), left)
		f.Why, f.Actions = "Its replicas are not rebuilt until then, so the cluster tolerates one failure fewer.", steps(e.startNode(n)[0], end.in(Lost))
	}
	e.add(f).logged()
}

// absence returns the key of the finding that explains why the roles of a node are down, or "".
func (e *examination) absence(n client.Node) string {
	if n.State == client.NodeMaintenance {
		return e.shown(maintenanceKey(n))
	}
	return e.shown(nodeKey(n))
}

// excuse returns the reason to send no message about the roles of a node, or "".
func excuse(n client.Node) string {
	if n.State == client.NodeMaintenance || n.State == client.NodeRestarting {
		return planned
	}
	return ""
}

// expiredOn returns the key of the finding that a certificate of a node has expired, or "".
func (e *examination) expiredOn(n client.Node) string {
	cause := e.expiry(n.Address)
	for _, d := range n.Drives {
		if cause == "" {
			cause = e.expiry(d.Address)
		}
	}
	return cause
}

// rolesOf names what the cluster loses with a node, as the end of a sentence.
func rolesOf(n client.Node) string {
	var roles, drives []string
	for _, d := range n.Drives {
		drives = append(drives, d.Name)
	}
	if len(drives) > 0 {
		roles = append(roles, english.PluralWord(len(drives), "drive", "")+" "+firstFew(drives))
	}
	if hasServer(n) {
		roles = append(roles, "a metadata server")
	}
	if len(roles) == 0 {
		return ""
	}
	return ", with " + strings.Join(roles, " and ")
}

// impact describes the effect of a node's absence.
func (e *examination) impact(n client.Node) string {
	effect := e.risk(e.chunkserversOf(n.Drives...)...)
	if hasServer(n) && e.Servers.MayFail == 0 {
		effect += " " + MayFail(0)
	}
	return effect
}

// startNode returns the steps that start the roles of a machine.
func (e *examination) startNode(n client.Node) (do []Action) {
	if n.Reports && !n.Up {
		return installOf(n).start()
	}
	for _, s := range e.Servers.Servers {
		if s.ID == n.Server && !s.Connected {
			do = e.startServer(s)
		}
	}
	away := slices.DeleteFunc(e.chunkserversOf(n.Drives...), func(c client.Chunkserver) bool { return c.Connected })
	do = append(do, e.start(away...)...)
	if len(do) == 0 {
		return steps(hand("start its roles"))
	}
	return do
}

// replaceNode returns the steps for a node that is permanently lost.
func (e *examination) replaceNode(n client.Node) []Action {
	switch {
	case !n.Reports:
		return e.replaceRoles(n)
	case n.Manager == kubernetes:
		return steps(hand(nodesInKubernetes).in(Lost))
	case e.locatesReplicas():
		return steps(wait("first resolve the findings about the drives, because no machine can be replaced before that", "").in(Lost))
	}
	var roles []string
	if hasServer(n) {
		roles = append(roles, "server")
	}
	if len(n.Drives) > 0 {
		roles = append(roles, "chunkserver")
	}
	if n.Gateway != "" {
		roles = append(roles, "gateway")
	}
	token := run("", fmt.Sprintf("localsnap node token %s --replace --address ADDRESS", quote.Argument(n.Name))).in(Lost)
	if len(roles) == 1 || len(roles) == 2 {
		token.Command += " --role " + strings.Join(roles, ",")
	}
	join := run("on its successor", "localsnap node join"+strings.Repeat(" --drive DEVICE", len(n.Drives))).in(Lost)
	if !n.Retirable {
		return steps(token, join)
	}

	retire := run("", fmt.Sprintf("localsnap node retire %s --dead", quote.Argument(n.Name))).in(Lost)
	if n.DroppedServer != "" { // the leader allows the retirement only because a restore has already dropped the server
		retire.Hint = "to continue with fewer machines"
		return steps(token, join, retire.or())
	}
	return steps(retire, token.or(), join)
}

// replaceRoles is replaceNode for a machine with separate roles.
func (e *examination) replaceRoles(n client.Node) (do []Action) {
	if n.Server != "" {
		do = append(do, removeServer(n.Server))
	}
	for _, c := range e.chunkserversOf(n.Drives...) {
		do = append(do, e.replaceLost(c)...)
	}
	return do
}
