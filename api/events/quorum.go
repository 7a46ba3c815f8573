package events

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/api/doctor"
	"github.com/localsnap/localsnap/api/internal/webhook"
	"github.com/localsnap/localsnap/cluster"
	"github.com/localsnap/localsnap/fsm"
	"github.com/localsnap/localsnap/internal/sleep"
)

// Without a leader no event can be recorded. So each server finds out by itself which others it reaches, and
// reports that to the API and to the webhook.

const (
	// quorumPeriod is the interval between two checks for a leader, and between two probes without one.
	quorumPeriod = time.Second
	// maxElection is how long a server that reaches a majority expects an election to take.
	maxElection = 3 * time.Second
	// maxLeaderless is how long a server may know no leader before it reports that to the webhook.
	maxLeaderless = time.Minute
)

// An isolation is what a server has found out since it last knew a leader. Its maps are never modified.
type isolation struct {
	since       time.Time
	self        cluster.Member
	minority    bool // it does not reach a majority of the voters
	reached     int  // servers, including itself and nonvoters
	unreachable []cluster.Member
	silentSince map[string]time.Time           // by the IDs of unreachable
	clocks      map[string]*client.ServerClock // likewise, for those whose API replies
}

// trackQuorum probes the other servers while this one knows no leader.
func (w *Watcher) trackQuorum(ctx context.Context) {
	last := isolation{since: time.Now()}
	for {
		if _, _, known := w.Metadata.Leader(); known {
			last = isolation{since: time.Now()}
		} else {
			last = w.probeServers(ctx, last)
		}
		w.mu.Lock()
		w.isolation = last
		w.mu.Unlock()
		if sleep.For(ctx, sleep.UntilNext(quorumPeriod)) != nil {
			return
		}
	}
}

// probeServers returns the isolation that follows last.
func (w *Watcher) probeServers(ctx context.Context, last isolation) isolation {
	next := isolation{since: last.since, silentSince: make(map[string]time.Time)}
	began := time.Now()
	var reading sync.WaitGroup
	reading.Go(func() { next.clocks = w.readClocks(ctx, last.unreachable) }) // meanwhile, so that dead servers delay nothing further
	members := w.Metadata.Members(ctx)
	reading.Wait()
	voters, reached := 0, 0
	for _, m := range members {
		if m.ID == w.Server {
			next.self = m
		}
		if m.Voter {
			voters++
		}
		if m.Voter && m.Health != nil {
			reached++
		}
		if m.Health != nil {
			next.reached++
			continue
		}
		since, known := last.silentSince[m.ID]
		if !known {
			since = w.downSince(m.ID, began)
		}
		next.unreachable, next.silentSince[m.ID] = append(next.unreachable, m), since
	}
	next.minority = reached <= voters/2 && len(next.unreachable) > 0
	return next
}

// readClocks returns the clocks of the servers whose API replies, by ID.
func (w *Watcher) readClocks(ctx context.Context, servers []cluster.Member) map[string]*client.ServerClock {
	if w.ReadClock == nil {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, quorumPeriod)
	defer cancel()
	clocks := make(map[string]*client.ServerClock)
	var mu sync.Mutex
	var all sync.WaitGroup
	for _, s := range servers {
		all.Go(func() {
			r, err := w.ReadClock(ctx, s.API)
			if err != nil {
				return
			}
			mu.Lock()
			defer mu.Unlock()
			clocks[s.ID] = &client.ServerClock{Offset: r.Ahead.Microseconds(), ValidFrom: uint64(r.ValidFrom.UnixMicro()), ValidUntil: uint64(r.ValidUntil.UnixMicro())}
		})
	}
	all.Wait()
	return clocks
}

// downSince returns when the last leader has recorded that a server is down, or now if it has not.
func (w *Watcher) downSince(id string, now time.Time) time.Time {
	_ = w.Metadata.ReadLocal(func(s *fsm.State) error { // the server exits if its state stays unreadable
		for _, e := range w.log.read(s) {
			recorded := time.UnixMicro(int64(e.Time))
			if slices.Contains(doctor.DownTitles(id), e.What) && recorded.Before(now) {
				now = recorded
			}
		}
		return nil
	})
	return now
}

// Quorum returns this server's own view of the metadata servers, with the details for administrators.
func (w *Watcher) Quorum() client.QuorumReply {
	if leader, _, known := w.Metadata.Leader(); known {
		return client.QuorumReply{Leadership: client.LeaderKnown, Leader: leader}
	}
	w.mu.Lock()
	last := w.isolation
	w.mu.Unlock()
	probed := last.silentSince != nil
	if !probed || !last.minority && time.Since(last.since) < maxElection {
		return client.QuorumReply{Leadership: client.LeaderAwaited}
	}
	reply := client.QuorumReply{
		Leadership: client.LeaderMissing, Server: w.Server, Address: last.self.API, Dir: w.Dir, OnNode: w.OnNode, ByHand: w.runsByHand(),
		Time: uint64(time.Now().UnixMicro()), Leaderless: micros(time.Since(last.since)), Isolated: last.minority, Reached: last.reached,
	}
	for _, m := range last.unreachable {
		silent := micros(time.Since(last.silentSince[m.ID]))
		reply.Unreachable = append(reply.Unreachable, client.UnreachableServer{
			ID: m.ID, Address: m.API, Silent: silent, Fault: m.Fault, Damage: (*client.ServerDamage)(m.Damage), Clock: last.clocks[m.ID],
		})
	}
	return reply
}

// runsByHand reports whether the cluster has nodes, and no service manager runs any of them.
func (w *Watcher) runsByHand() (byHand bool) {
	_ = w.Metadata.ReadLocal(func(s *fsm.State) error { // the server exits if its state stays unreadable
		nodes := s.NodeRecords()
		reports := func(n fsm.NodeRecord) bool { return n.Reports }
		managed := func(n fsm.NodeRecord) bool { return n.Manager != "" }
		byHand = slices.ContainsFunc(nodes, reports) && !slices.ContainsFunc(nodes, managed)
		return nil
	})
	return byHand
}

// reportQuorum sends a message when this server has known no leader for a while, and another when it knows
// one again.
func (w *Watcher) reportQuorum(ctx context.Context) {
	reported := false
	for sleep.For(ctx, period) == nil {
		q := w.Quorum()
		var m webhook.Message
		switch {
		case reported && q.Leadership == client.LeaderKnown:
			m = webhook.Message{Title: "the cluster has a leader again", Text: fmt.Sprintf("Server %s has found a leader.", w.Server), Urgency: webhook.Calm}
		case !reported && q.Leaderless >= micros(maxLeaderless):
			m = leaderlessMessage(q)
		default:
			continue
		}
		var err error
		url, _ := w.undelivered()
		if url != "" {
			err = w.post(ctx, url, m)
		}
		if err == nil {
			reported = !reported
		}
		w.pause(ctx, url, retryAfter(err))
	}
}

// leaderlessMessage returns doctor's finding as a message.
func leaderlessMessage(q client.QuorumReply) webhook.Message {
	f := (&doctor.NoLeader{QuorumReply: q}).Finding(time.Now())
	lines := []string{oneLine(f.What, maxMessage/2), oneLine(f.Why, maxMessage/2)}
	for _, step := range f.Steps() {
		lines = append(lines, "- "+oneLine(step, maxHeadline))
	}
	return webhook.Message{Title: f.Title, Text: strings.Join(lines, "\n"), Urgency: webhook.Urgent}
}
