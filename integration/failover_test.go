package integration

import (
	"flag"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"testing"
	"text/tabwriter"
	"time"

	"github.com/localsnap/localsnap/integration/internal/balancer"
	"github.com/localsnap/localsnap/integration/testkit/testneed"
)

var (
	failoverBalancer = flag.String("failover-balancer", "haproxy", "the balancer in TestFailoversGoUnnoticed: haproxy, nginx or caddy")
	failoverServers  = flag.Int("failover-servers", 3, "the number of nodes in that test")
	failoverFaults   = flag.String("failover-faults", "", "a regular expression that selects its faults by name, such as . for all; by default it runs a short form")
	failoverHold     = flag.Duration("failover-hold", 0, "the least time for which each of its faults lasts")
)

// Clients that do not retry, poll or send keys call all actions of Curve's API through a balancer, and write to their
// volumes, while one node after the other fails. No request may fail. Each reply, and the data of each snapshot,
// must agree with the client's model.
func TestFailoversGoUnnoticed(t *testing.T) {
	t.Parallel()
	testneed.Root(t)
	testneed.Programs(t, *failoverBalancer, "ip", "nft", "nsenter", "mkfs.ext4", "fsfreeze", "findmnt")
	testneed.Devices(t, "/dev/loop-control")
	faults := selectFaults(t)
	if !isolateMachines(t) {
		return
	}

	c := startSecuredCluster(t, balancer.Kind(*failoverBalancer), *failoverServers)
	load := startPlainLoad(c)
	defer func() { t.Log("\n" + formatPhases(load.stop())) }()

	load.awaitProgress()
	for _, fault := range faults {
		victim, elections := c.pick(fault.ofLeader), c.elections()
		t.Logf("%s %s: %s", time.Now().Format(time.TimeOnly), victim.name, fault.name)
		phase := load.beginPhase(fault.name)

		end := fault.inject(c, victim)
		held := time.After(*failoverHold)
		load.awaitProgress()
		<-held

		end()
		c.awaitHealthy()
		load.awaitProgress()
		if c.kind == balancer.Caddy { // the next fault may be a reload, after which Caddy repeats no earlier request
			load.awaitRunningRequests()
		}
		phase.elections = c.elections() - elections
		phase.needless = max(0, phase.elections-fault.elections)
	}
	load.checkCoverage()
}

func selectFaults(t *testing.T) []nodeFault {
	if *failoverFaults == "" {
		return nodeFaults[:shortFaults]
	}

	wanted, err := regexp.Compile(*failoverFaults)
	if err != nil {
		t.Fatal(err)
	}
	faults := slices.DeleteFunc(slices.Clone(nodeFaults), func(f nodeFault) bool { return !wanted.MatchString(f.name) })
	if len(faults) == 0 {
		t.Fatalf("-failover-faults %q selects no fault", *failoverFaults)
	}
	return faults
}

// A faultPhase has the figures of one fault and of the recovery from it. The test only reports the elections, because
// a busy machine can cause one too.
type faultPhase struct {
	name                string
	sent, failed        int
	slow                int           // the requests that have taken longer than timebudget.Request
	longest             time.Duration // of one request
	silence             time.Duration // the longest time in which no client has got a reply
	elections, needless int
}

func formatPhases(phases []*faultPhase) string {
	var text strings.Builder
	table := tabwriter.NewWriter(&text, 0, 0, 2, ' ', 0)
	fmt.Fprintln(table, "FAULT\tREQUESTS\tFAILED\tABOVE 10 S\tLONGEST PAUSE\tNO REPLY FOR\tELECTIONS\tNEEDLESS")
	for _, p := range phases {
		fmt.Fprintf(table, "%s\t%d\t%d\t%d\t%.1f s\t%.1f s\t%d\t%d\n",
			p.name, p.sent, p.failed, p.slow, p.longest.Seconds(), p.silence.Seconds(), p.elections, p.needless)
	}
	table.Flush()
	return text.String()
}
