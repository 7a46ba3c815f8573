package doctor

import (
	"fmt"
	"slices"
	"strings"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/internal/quote"
)

// This file has the steps from a lost quorum to a healthy cluster. They belong to several findings, which
// doctor prints in the order of their stages:
//
//  1. The operator restores the metadata on one node.
//  2. The other servers join, and each drive either connects or is declared lost. All other findings have this stage too.
//  3. The operator accepts the restore.
//  4. The disks and the cluster's address come back.
//  5. New machines replace the dead ones, which can take days.

// A stage orders the findings of one severity.
type stage int

const (
	beforeAcceptance stage = iota
	atAcceptance
	afterAcceptance
	afterResumption
)

// during sets the stage of the finding.
func (n *entry) during(s stage) *entry {
	n.stage = s
	return n
}

const (
	nodeRestore = "localsnap node restore"
	nodeRejoin  = "localsnap node restore --rejoin"
)

var nextSteps = wait("see the next steps", "localsnap doctor")

// restoreLostQuorum returns the last steps for a cluster whose other servers are unreachable from the one that has sent q.
// Two clusters would diverge if the lost servers came back.
func restoreLostQuorum(q client.QuorumReply, damaged ...*client.ServerDamage) []Action {
	if serverInstall(q, q.Server, q.Address).manager != systemd {
		return steps(hand("follow " + lostServersPage).in(Gone))
	}
	return allIn(Gone, restoreNode(q, damaged))
}

// restoreNode returns the steps that restore the cluster on the node whose server has sent q. Damaged servers stop
// first if they could recover and form a second cluster. So does one whose disk stalls, because its ports stay open.
func restoreNode(q client.QuorumReply, damaged []*client.ServerDamage) []Action {
	couldFormQuorum := 2*len(damaged) > q.Reached+len(q.Unreachable)
	var stop, rejoin []Action
	for _, d := range damaged {
		at := serverInstall(q, d.Server, d.Address)
		if couldFormQuorum || d.Stalled {
			stop = append(stop, at.pause())
		}
		rejoin = append(rejoin, at.run("", nodeRejoin))
	}
	if q.Reached > 1 {
		stop = append(stop, run("on each other machine whose server still runs", "systemctl stop localsnap-node"))
	}

	restore := serverInstall(q, q.Server, q.Address).run("", nodeRestore)
	return slices.Concat(stop, steps(restore), rejoin, steps(nextSteps))
}

// CountLate returns the number of drives that are rejected because the restored cluster has resumed without them.
func CountLate(strangers []client.Stranger) (late int) {
	for _, s := range strangers {
		if s.Cluster == "" && !s.Newer && s.CopyOf == 0 {
			late++
		}
	}
	return late
}

// restoreAgain returns the steps that repeat an unaccepted restore on the leader's node. The metadata does not know
// the late drives. So the command names the number of all drives, or the cluster could resume without them again.
func (e *examination) restoreAgain() []Action {
	command := fmt.Sprintf("%s --chunkservers %d", nodeRestore, len(e.Fleet.Chunkservers)+CountLate(e.Fleet.Strangers))

	var stop, restore []Action
	for _, s := range e.Servers.Servers {
		switch at := e.atServer(s); {
		case s.Role != client.ServerLeader:
			stop = append(stop, at.pause())
		case at.manager == systemd:
			restore = steps(at.run("", command), nextSteps)
		}
	}

	if restore == nil {
		return steps(hand(`follow "Restore another source" in ` + lostServersPage))
	}
	return append(stop, restore...)
}

// checkDroppedServers reports the running nodes whose servers a restore has dropped. Without these findings, the
// cluster would look healthy with a single server.
func checkDroppedServers(e *examination) {
	for _, n := range e.Nodes.Nodes {
		at := installOf(n)
		k := serverKey(client.Server{ID: n.DroppedServer})
		hasOtherFinding := n.ServerDamage != nil || e.byKey[k] != nil
		if !at.mustRejoin || n.State != client.NodeUp || hasOtherFinding {
			continue
		}

		e.add(Finding{
			Key: k, Severity: Problem, Title: k + " has not joined the restored cluster",
			What:    fmt.Sprintf("the metadata server of %s has not joined the restored cluster", nodeName(n)),
			Why:     "It can join only with an empty directory. The command moves its old files aside. " + MayFail(e.Servers.MayFail),
			Actions: at.start(),
		}).waitFor(joinTime, nodeName(n)+" runs, and its metadata server may be about to join the restored cluster", "A server with an empty directory joins by itself.")
	}
}

// locatesReplicas reports whether the leader still refuses to retire or replace a node, because it does not know
// since a restore where all replicas are.
func (e *examination) locatesReplicas() bool {
	unlocated := func(set client.Copyset) bool { return len(set.Members) == 0 }
	return slices.ContainsFunc(e.Pool.Copysets, unlocated) || len(e.Pools.Unknown) > 0
}

// explainLostDrives makes the finding about a dead node absorb the lack of drives, if the operator has declared one of
// its drives lost. The node's successor brings new ones, so a further drive would be the wrong advice.
func (e *examination) explainLostDrives(cause string, n client.Node) {
	if !slices.ContainsFunc(n.Drives, func(d client.Drive) bool { return d.Chunkserver == 0 }) {
		return
	}

	e.explain(cause, key("too-few", ""), lackingKey, singleKey)
}

// declareLost returns the step that ends the wait for a drive after a restore.
func declareLost(c client.Chunkserver) Action {
	a := giveUp(Remove, c)
	a.Hint = "give up the writes that no other drive has; this is final"
	return a
}

// minHolders is the number of nodes with a server that the cluster's address needs.
const minHolders = 2

// checkRemovedAddress reports the address that a restore has removed.
func checkRemovedAddress(e *examination) {
	removed := e.Nodes.RemovedAddress
	if removed == nil {
		return
	}

	f := Finding{
		Key: key("removed-address", ""), Severity: Problem, Title: "the restore has removed the cluster's address",
		What: "the restore of the metadata has removed the cluster's address " + removed.Address,
		Why:  "The old machines might still have held it. Clients and disks that know only this address wait, and then fail.",
	}
	if len(removed.Clients) > 0 {
		f.Why += " Its allowed clients are from the restored metadata, so you may have denied one since."
	}

	when := afterAcceptance
	servers := slices.DeleteFunc(slices.Clone(e.Servers.Servers), func(s client.Server) bool { return !s.Connected })
	if len(servers) < minHolders {
		when = afterResumption
		f.Actions = steps(wait("first add a second node with a metadata server, because the address needs two", ""))
	}

	f.Actions = append(f.Actions, run("", setAddressCommand(removed)))
	for _, c := range removed.Clients {
		f.Actions = append(f.Actions, run("unless you have denied this client since", AllowCommand(c)))
	}
	f.Actions = append(f.Actions, run("to do without an address", "localsnap cluster address remove").or())
	e.add(f).during(when)
}

func setAddressCommand(a *client.RemovedAddress) string {
	var command strings.Builder
	fmt.Fprintf(&command, "localsnap cluster address set %s", quote.Argument(a.Address))
	for _, host := range a.Hosts {
		command.WriteString(" --host " + quote.Argument(host))
	}
	return command.String()
}

// AllowCommand returns the command that opens the plain port of the cluster's address to a client.
func AllowCommand(c client.PlainClient) string {
	command := fmt.Sprintf("localsnap cluster address allow %s --as %s", quote.Argument(c.Client), quote.Argument(c.For))
	if c.Admin {
		command += " --admin"
	}
	return command
}
