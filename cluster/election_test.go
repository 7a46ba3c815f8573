package cluster

import (
	"testing"
	"testing/synctest"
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

// The first member has campaigned in vain when the second one starts. The third one finds a leader.
func TestStaggeredStartWaitsForNoElectionTimeout(t *testing.T) {
	t.Parallel()
	for gap := time.Second; gap < 3*time.Second; gap += 300 * time.Millisecond {
		synctest.Test(t, func(t *testing.T) {
			c := newTrio(t)
			c.start(0)
			for i := 1; i < len(c.node); i++ {
				time.Sleep(gap)
				began := time.Now()
				c.start(i)
				c.leader()
				if took := time.Since(began); took >= timebudget.MemberTimeout {
					t.Errorf("with a gap of %v, member %d knows the leader after %v", gap, i, took)
				}
			}
		})
	}
}

// A transfer waits for one idle pause of the replication, and for no heartbeat or election timeout.
func TestTransferWaitsForNoElectionTimeout(t *testing.T) {
	virtual(t, func(t *testing.T) {
		c := newTrio(t)
		for i := range c.config {
			c.config[i].ElectionTimeout = 10 * time.Second
		}
		c.startAll()

		for range 5 {
			from, began := c.leader(), time.Now()
			to := (from + 1) % len(c.node)
			err := c.node[from].Transfer(t.Context(), c.config[to].ID)
			if leader, took := c.leader(), time.Since(began); err != nil || leader != to || took > timebudget.MemberTimeout/2 {
				t.Errorf("member %d leads %v after a transfer to member %d, %v", leader, took, to, err)
			}
		}
	})
}
