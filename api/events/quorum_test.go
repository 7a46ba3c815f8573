package events

import (
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/fsm"
)

func TestServerReportsThatThereIsNoLeader(t *testing.T) {
	run(t, func(r *rig) {
		r.after(maxLeaderless-period, func() { r.leaderless = true })
		r.received()
		r.after(maxLeaderless, func() { r.refusal = errors.New("refused") })
		r.after(maxLeaderless, func() { r.refusal = nil })
		for _, want := range []string{"s1 has not reached s2 (h2) since", "s1 is cut off itself", "writes to open volumes wait", "- on h2: systemctl start"} {
			if text := strings.Join(r.messages, ""); !strings.Contains(text, want) {
				t.Errorf("the message lacks %q: %s", want, text)
			}
		}
		r.received("the cluster has no leader")
		r.after(period, func() { r.leaderless = false })
		r.received("the cluster has a leader again")
	})
}

func TestServerReportsWrongClock(t *testing.T) {
	run(t, func(r *rig) {
		r.after(maxLeaderless+2*period, func() { r.leaderless, r.clockError = true, -time.Hour*24*30 })
		if text := strings.Join(r.messages, ""); !strings.Contains(text, "the clock of s2 (h2) is 30 days behind") {
			t.Errorf("the message is %q", text)
		}
		r.received("the cluster has no leader")
	})
}

// One server has been down for an hour when the second one fails.
func TestQuorumDatesEachServer(t *testing.T) {
	run(t, func(r *rig) {
		r.stop()
		r.Do(t.Context(), fsm.RecordEvents{Events: []fsm.Event{
			{Key: "node s3", Severity: fsm.Problem, What: "node s3 is down", Open: true, Time: uint64(time.Now().Add(-time.Hour).UnixMicro())},
		}})
		r.start()
		r.after(2*quorumPeriod, func() { r.leaderless = true })
		q := r.watcher.Quorum()
		if q.Leadership != client.LeaderMissing || !q.Isolated || len(q.Unreachable) != 2 {
			t.Fatalf("the server reports %+v", q)
		}
		if second, third := q.Unreachable[0].Silent, q.Unreachable[1].Silent; second > micros(2*quorumPeriod) || third < micros(time.Hour) {
			t.Errorf("the servers are silent for %d and %d microseconds", second, third)
		}
	})
}

// An ordinary election is no outage, but one that does not end is.
func TestQuorumDuringElection(t *testing.T) {
	run(t, func(r *rig) {
		r.after(2*quorumPeriod-time.Millisecond, func() { r.leaderless, r.electing = true, true })
		if q := r.watcher.Quorum(); q.Leadership != client.LeaderAwaited {
			t.Errorf("during an election, the server reports %+v", q)
		}
		r.after(maxElection, func() {})
		if q := r.watcher.Quorum(); q.Leadership != client.LeaderMissing || q.Isolated {
			t.Errorf("after %v, the server reports %+v", maxElection, q)
		}
		r.after(0, func() { r.leaderless = false })
		if q := r.watcher.Quorum(); q.Leadership != client.LeaderKnown || q.Leader != "10.0.0.1:5555" {
			t.Errorf("after the election, the server reports %+v", q)
		}
	})
}
