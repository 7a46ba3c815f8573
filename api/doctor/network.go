package doctor

import (
	"fmt"
	"slices"
	"strings"

	"github.com/dustin/go-humanize/english"

	"github.com/localsnap/localsnap/api/client"
)

// checkNetwork reports chunkservers that reach the leader but not each other. A
// chunkserver that is partitioned from several others gets a single finding.
func checkNetwork(e *Evidence, found *findings) {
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
		why := "Their shared copysets stay in sync only while a third chunkserver can reach both."
		if e.replicas(c) < 3 {
			why = "Their shared copysets continue on one of them. Gateways that cannot reach that one wait."
		}
		if n := e.partitioned(c); n > 0 {
			why = "I/O on " + english.Plural(n, "copyset", "") + " blocks until the connection returns or a replica is rebuilt elsewhere."
		}
		found.add(Problem, fmt.Sprintf("%s and %s cannot reach each other", e.name(c), strings.Join(others, ", ")), why,
			handAt(c, "check the network and firewalls between them: journalctl -u localsnap-chunkserver"))
	}
}

// partitioned counts the copysets whose primary cannot reach an in-sync member, where
// c is either of the two.
func (e *Evidence) partitioned(c client.Chunkserver) (n int) {
	for _, set := range e.Pool.Copysets {
		if slices.ContainsFunc(set.Members, func(m client.CopysetMember) bool {
			return m.State == client.MemberInSync && (set.Primary == c.ID && slices.Contains(c.Unreachable, m.Chunkserver) ||
				m.Chunkserver == c.ID && slices.Contains(c.Unreachable, set.Primary))
		}) {
			n++
		}
	}
	return n
}
