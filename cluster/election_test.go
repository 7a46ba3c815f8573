package cluster

import (
	"testing"
	"time"

	"github.com/hashicorp/raft"

	"github.com/localsnap/localsnap/internal/timebudget"
)

// A leader keeps its role if it has no contact with its followers for most of a second, as on busy machines.
func TestBriefSilenceCausesNoElection(t *testing.T) {
	virtual(t, func(t *testing.T) {
		c := startTrio(t)
		leader := c.node[c.leader()]
		term := leader.Term()

		for range 10 {
			release := c.net.hold(leader.self.Raft)
			time.Sleep(timebudget.ElectionTimeout * 3 / 4)
			release()
			time.Sleep(timebudget.ElectionTimeout)
		}
		if leader.raft.State() != raft.Leader || leader.Term() != term {
			t.Errorf("the leader of term %d is %s in term %d", term, leader.raft.State(), leader.Term())
		}
	})
}

func TestNewClusterWaitsForNoElectionTimeout(t *testing.T) {
	virtual(t, func(t *testing.T) {
		c, began := newMembers(t, "a"), time.Now()
		c.startAll()
		c.leader()
		if took := time.Since(began); took >= timebudget.ElectionTimeout {
			t.Errorf("the first election has ended after %v", took)
		}
	})
}
