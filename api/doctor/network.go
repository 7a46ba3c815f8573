package doctor

import (
	"slices"
	"strings"
	"time"

	"github.com/localsnap/localsnap/api/client"
)

// maxReconnect is how long chunkservers may take to find each other after a restart.
const maxReconnect = 15 * time.Second

// checkNetwork reports chunkservers that reach the leader but not each other. A
// chunkserver that is partitioned from several others gets a single finding. checkLinks absorbs it if they
// are on different nodes.
func checkNetwork(e *examination) {
	var most []client.Chunkserver
	for _, c := range e.Fleet.Chunkservers {
		if len(c.Unreachable) > 0 {
			most = append(most, c)
		}
	}
	slices.SortStableFunc(most, func(a, b client.Chunkserver) int { return len(b.Unreachable) - len(a.Unreachable) })
	named := make(map[uint64]bool)
	for _, c := range most {
		var others []string
		for _, o := range e.Fleet.Chunkservers {
			if slices.Contains(c.Unreachable, o.ID) && !named[o.ID] {
				others = append(others, e.name(o))
			}
		}
		if len(others) == 0 {
			continue
		}
		named[c.ID] = true
		why := "The data that they share stays in sync only while a third drive can reach both."
		if e.replicas(c) < 3 {
			why = "I/O on the data that they share continues on one of them. Clients that cannot reach that one wait."
		}
		if blocked := e.partitioned(c); blocked.copysets > 0 {
			why = "I/O on " + e.share(blocked) + " blocks until the connection returns or a replica is rebuilt elsewhere."
		}
		pair := e.name(c) + " and " + strings.Join(others, ", ")
		e.add(Finding{
			Key: keyOf("unreachable", c), Severity: Problem, Title: e.label(c) + " cannot reach other drives", What: pair + " cannot reach each other",
			Why: why, Actions: steps(e.at(c).logs("check the network and firewalls between them")),
		}).waitFor(maxReconnect, pair+" do not reach each other yet", "Drives reconnect for some seconds after a crash, so waiting is enough for now.")
	}
}

// partitioned returns the copysets whose primary cannot reach an in-sync member, where
// c is either of the two.
func (e *examination) partitioned(c client.Chunkserver) (g group) {
	for _, set := range e.memberships[c.ID] {
		if slices.ContainsFunc(set.Members, func(m client.CopysetMember) bool {
			return m.State == client.MemberInSync && (set.Primary == c.ID && slices.Contains(c.Unreachable, m.Chunkserver) ||
				m.Chunkserver == c.ID && slices.Contains(c.Unreachable, set.Primary))
		}) {
			g.add(*set)
		}
	}
	return g
}
