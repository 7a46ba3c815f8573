package raftguard

import (
	"math/rand/v2"
	"time"

	"github.com/hashicorp/raft"
)

// A follower of the library wakes every one to two election timeouts, and starts an election if its leader has been
// silent for a whole timeout by then. A follower that wakes just too early therefore notices a dead leader only after
// three timeouts. The slowest follower of a majority decides, because a follower refuses its vote while it knows a leader.
//
// The guard only adds wakeups. The library still decides whether the leader has been silent for long enough.

// watchLeader makes a follower notice a silent leader within two election timeouts, until the member stops. Its
// waits are random, so that the followers do not split the vote.
func (g *Guards) watchLeader() {
	drawLimit := func() time.Duration { return 2*g.election - rand.N(g.election/2) }

	// A member that has heard from no leader since its start need not wait for an election timeout. If the others
	// have a leader, they refuse its pre-vote.
	pause := g.timeout + rand.N(g.timeout)
	for limit := drawLimit(); g.sleep(pause); {
		pause = limit - g.silence()
		if pause <= 0 {
			g.wakeFollower()
			pause, limit = g.election, drawLimit()
		}
	}
}

// silence returns the time since the member has last heard from a leader or has voted. Before the first contact, that
// is the longest time.Duration.
func (g *Guards) silence() time.Duration {
	_, heartbeat := g.LastHeartbeat() // the main loop may be waiting for the disk, and then has not seen this one
	return min(time.Since(heartbeat), time.Since(g.Raft.LastContact()))
}

// wakeFollower makes the library check now whether the leader is silent. The library does that whenever its
// timeout is lowered, so wakeFollower raises the timeout by a nanosecond, and restores it.
func (g *Guards) wakeFollower() {
	if g.Raft.State() != raft.Follower {
		return
	}

	usual := g.Raft.ReloadableConfig()
	raised := usual
	raised.HeartbeatTimeout++
	raised.ElectionTimeout++
	for _, config := range []raft.ReloadableConfig{raised, usual} {
		if err := g.Raft.ReloadConfig(config); err != nil {
			g.log.Error("cluster: cannot wake the follower, so an election may start late", "err", err)
		}
	}
}

// requestPreVote sends a pre-vote request. A member that has known no leader since its start repeats a request that
// fails, for as long as the library's campaign can last. The others may just be starting, and the library would ask
// them again only after one to two election timeouts.
//
// Each pause is shorter than the first pause of watchLeader. So this member asks a new one before that one campaigns
// itself, and the two do not split the vote.
func (g *Guards) requestPreVote(id raft.ServerID, to raft.ServerAddress, req *raft.RequestPreVoteRequest, resp *raft.RequestPreVoteResponse) error {
	end := time.Now().Add(2 * g.election)
	awaitsFirstLeader := func() bool {
		campaigns := g.currentTerm() < req.Term && g.Raft.State() == raft.Candidate && time.Now().Before(end)
		return campaigns && g.Raft.LastContact().IsZero()
	}

	err := g.network.RequestPreVote(id, to, req, resp)
	for err != nil && awaitsFirstLeader() {
		if !g.sleep(g.timeout/4+rand.N(g.timeout/2)) || !awaitsFirstLeader() {
			break
		}
		err = g.network.RequestPreVote(id, to, req, resp)
	}
	return err
}
