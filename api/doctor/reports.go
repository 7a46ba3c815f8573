package doctor

import (
	"fmt"
	"time"

	"github.com/localsnap/localsnap/api/client"
)

// firstReport is how long after its roles a starting node may reach the leader with a report.
const firstReport = 10 * time.Second

func reportsKey(n client.Node) string { return key("reports", n.Name) }

// checkReports reports the nodes that run, but do not report to the leader.
func checkReports(e *examination) {
	for _, n := range e.Nodes.Nodes {
		switch {
		case n.Unreported > 0:
			checkUnreported(e, n)
		case n.Up:
			e.sound(reportsKey(n), nodeKey(n)+" reports again")
		default:
			e.unknown(reportsKey(n))
		}
	}
}

func checkUnreported(e *examination, n client.Node) {
	at := installOf(n)
	f := Finding{
		Key: reportsKey(n), Severity: Warning, Title: nodeKey(n) + " does not report",
		What: fmt.Sprintf("%s runs, but the leader has had no report from it for %v", nodeName(n), micros(n.Unreported).Round(time.Second)),
		Why:  "The cluster cannot warn of faults of its drives or its system disk, and a rolling restart or the removal of a drive waits for it.",
		Actions: steps(at.search("see whether a server rejects it", "report|certificate"),
			at.hand("check that it reaches the API port of each metadata server"), at.restart().or()),
	}
	patience := firstReport
	if n.Fault != "" {
		fault := " runs, but cannot start its drives"
		if n.RejectsCertificates {
			fault = " runs, but rejects a server's certificate"
		}
		f.Severity, f.Title, f.What, f.Why = Problem, nodeKey(n)+fault, nodeName(n)+fault+": "+n.Fault, e.impact(n)
		f.Actions, patience = steps(at.logs("the node retries by itself; follow the advice in that error")), 0
	}
	found := e.add(f).quiet(excuse(n)).noteFor(patience).absorbedBy(e.expiredOn(n))
	if found.Status != Absorbed && !n.Up {
		e.explain(f.Key, nodeKey(n))
	}
}
