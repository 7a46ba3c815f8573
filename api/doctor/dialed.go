package doctor

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/dustin/go-humanize/english"
)

// Dialed is the result of connecting to one of the caller's addresses, or to one of a metadata server.
type Dialed struct {
	Address  string
	Clusters []string // the IDs of the clusters that have replied there; a load balancer can lead to several

	// Unchecked has the metadata servers that a load balancer there does not check, although it checks others.
	Unchecked []string

	// The validity period of the certificate there, if it is that of a load balancer.
	ValidFrom, ValidUntil time.Time
	Public                bool // the cluster's CA has not issued that certificate
}

func (d Dialed) isBalancer() bool { return !d.ValidUntil.IsZero() }

// balancerAt returns the load balancer that has shown its certificate at address, or nil.
func (e *Evidence) balancerAt(address string) *Dialed {
	for i, d := range e.Dialed {
		if d.Address == address && d.isBalancer() {
			return &e.Dialed[i]
		}
	}
	return nil
}

// checkDialed judges the addresses to which the caller has connected. The leader knows none of them.
func checkDialed(e *examination) {
	checkOneCluster(e)
	for _, d := range e.Dialed {
		if d.isBalancer() {
			checkBalancerCertificate(e, d)
		}
		checkBalancerList(e, d)
	}
}

// checkBalancerList reports a load balancer whose list of servers is out of date.
func checkBalancerList(e *examination, d Dialed) {
	if len(d.Unchecked) == 0 {
		return
	}

	title := "the load balancer at " + d.Address + " omits servers"
	e.add(Finding{
		Key: key("balancer-list", d.Address), Severity: Warning, Title: title,
		What:    title + ": it does not check " + english.WordSeries(d.Unchecked, "and"),
		Why:     "It sends them no requests. If the servers that it knows fail, its clients fail too, although the cluster still works.",
		Actions: steps(hand("add them to the load balancer's list, or let it reach them: see docs/install/balancer.md")),
	})
}

// checkOneCluster reports addresses that lead to different clusters.
func checkOneCluster(e *examination) {
	addresses := make(map[string][]string) // by cluster
	for _, d := range e.Dialed {
		for _, cluster := range d.Clusters {
			addresses[cluster] = append(addresses[cluster], d.Address)
		}
	}
	if len(addresses) < 2 {
		return
	}

	var clusters []string
	for _, cluster := range slices.Sorted(maps.Keys(addresses)) {
		clusters = append(clusters, fmt.Sprintf("%s at %s", cluster, english.WordSeries(addresses[cluster], "and")))
	}
	e.add(Finding{
		Key: key("clusters", ""), Severity: Problem, Title: "the addresses lead to different clusters",
		What: "the addresses lead to different clusters: " + strings.Join(clusters, "; "),
		Why: "A request can reach the wrong cluster, and the other findings may concern either one. " +
			"A reinstalled machine founds a new cluster if it is set up as the first node again.",
		Actions: steps(
			hand("remove the wrong address from --servers or LOCALSNAP_SERVERS, and from the load balancer"),
			hand("give the load balancer the cluster's ID: see docs/install/balancer.md"),
			hand("let a reinstalled machine join its old cluster: follow docs/operate/scaling.md")),
	})
}

// checkBalancerCertificate reports a load balancer's certificate that has expired, or soon will.
func checkBalancerCertificate(e *examination, d Dialed) {
	left := d.ValidUntil.Sub(e.Now)
	if left >= renewBefore {
		return
	}

	k, date := certificateKey("the load balancer at "+d.Address), d.ValidUntil.UTC().Format(time.DateOnly)
	f := Finding{
		Key: k, Severity: Warning, Title: k + " expires soon", What: k + " expires on " + date,
		Why:     "After that date, clients reject its connections. The cluster does not renew this certificate.",
		Actions: steps(hand("install a new certificate there, and reload the load balancer: see docs/install/balancer.md")),
	}
	// Public certificates can be short-lived, and their tools renew them when a third of the time is left.
	renewalIsNotDue := d.Public && left > d.ValidUntil.Sub(d.ValidFrom)/4
	switch {
	case left < 0:
		f.Severity, f.Title, f.What = Problem, k+" has expired", k+" expired on "+date
		f.Why = "Clients reject its connections, although the cluster may be healthy."
	case renewalIsNotDue:
		f.Severity = Note
	}
	e.add(f).absorbedBy(e.misleadingClock)
}
