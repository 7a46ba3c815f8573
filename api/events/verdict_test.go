package events

import (
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/api/internal/webhook"
	"github.com/localsnap/localsnap/fsm"
)

// newLeader replaces the Watcher.
func (r *rig) newLeader() {
	r.stop()
	r.start()
}

// The open events that format 7 has stored stay as they are.
func TestUpgradeRepeatsNoEvent(t *testing.T) {
	run(t, func(r *rig) {
		old := []fsm.Event{
			{Key: "drive m1:1", Severity: fsm.Problem, What: "drive m1:1 is missing"},
			{Key: "pool p space", Severity: fsm.Warning, What: "pool p is over 80% full"},
			{Key: "corruption 1", Severity: fsm.Warning, What: "corruption on drive m1:1 was repaired"},
			{Key: "backups", Severity: fsm.Warning, What: "backups are overdue"},
			{Key: "doubtful backups", Severity: fsm.Problem, What: "backups are doubtful"},
			{Key: "backup job n", Severity: fsm.Problem, What: "backup job n has missed a run"},
			{Key: "the certificate of m9", Severity: fsm.Problem, What: "the certificate of m9 has expired"},
		}
		for i := range old {
			old[i].Open, old[i].Time = true, now()
		}
		r.stop()
		r.Do(t.Context(), fsm.RecordEvents{Events: old})
		r.read += uint64(len(old))
		r.start()
		r.expect(func() {
			c, p := &r.fleet.Chunkservers[0], &r.pools.Pools[0]
			r.nodes.Nodes[0].Drives[0].State, c.Search.Suspect, c.Forgetful = client.DriveMissing, true, true
			p.Used, p.Free, r.backups.TotalCount, r.backups.DoubtfulCount = 77, 23, 1, 1
			r.jobs.Jobs = []client.BackupJob{{Name: "n", Fault: client.JobMissed}}
			r.machines.Machines = []client.Machine{{Name: "m9", Addresses: []string{"h9"}, State: client.MachineExpired, Expires: 1}}
		}, "problem: drive m1:1 has lost acknowledged writes")
	})
}

func TestAbsorbedOrUnknownFindingIsNotResolved(t *testing.T) {
	run(t, func(r *rig) {
		c, d := &r.fleet.Chunkservers[0], &r.nodes.Nodes[0].Drives[0]
		r.expect(func() { r.fleet.Differing, c.Copysets = []client.DifferingRange{{File: "/v", Length: 1}}, 1 }, "problem: replicas of volume /v differ")
		r.expect(func() { r.fleet.Differing[0].Length = 7 }) // a figure
		r.expect(func() { d.State, c.Connected, c.Search, r.fleet.Differing = client.DriveFailed, false, nil, nil }, "problem: drive m1:1 has failed")
		r.expect(r.down, "problem: node m1 is down")
		r.newLeader()
		r.expect(func() {})
		r.expect(r.up, "resolved: node m1 is back", "resolved: drive m1:1 is back", "resolved: no longer applies: replicas of volume /v differ")
	})
}

// A dead machine closes no connection, so its drives stay connected for a while.
func TestSilentDriveOfDeadNodeIsNoEvent(t *testing.T) {
	run(t, func(r *rig) {
		r.expect(func() {
			r.down()
			c := &r.fleet.Chunkservers[0]
			c.Connected, c.Silent = true, uint64(time.Minute.Microseconds())
		}, "problem: node m1 is down")
	})
}

// The log cuts long texts. A finding must still match its event, and no other.
func TestLongPathsAreReportedOnce(t *testing.T) {
	run(t, func(r *rig) {
		long := strings.Repeat("/é", 1200)
		r.after(time.Minute, func() {
			r.fleet.Unreadable = []client.UnreadableRange{{File: long + "a", Length: 4096}, {File: long + "b", Length: 4096}}
		})
		r.expect(func() {}, "problem: volume /é", "problem: volume /é")
		r.expect(func() {})
		r.expect(func() { r.fleet.Unreadable = r.fleet.Unreadable[:1] }, "resolved: volume /é")
	})
}

// The drives of a replaced machine are down until they are rebuilt. That is a message only if the rebuild stalls.
func TestRemovalOfDeadDriveIsQuietWhileItAdvances(t *testing.T) {
	run(t, func(r *rig) {
		r.expect(func() {
			c := &r.fleet.Chunkservers[0]
			r.nodes.Nodes[0].Drives[0].State, c.Connected, c.Copysets = client.DriveRemoving, false, 1
			r.fleet.Rebuild = &client.Rebuild{Missing: true, Copysets: 1}
		}, "note: a rebuild began")
		r.after(10*time.Minute, func() {})
		r.expect(func() {}, "problem: the rebuild makes no progress")
	})
}

// Only one leader sees that a drive has lost writes.
func TestLostWritesOutliveTheLeader(t *testing.T) {
	run(t, func(r *rig) {
		c := &r.fleet.Chunkservers[0]
		r.expect(func() { c.Forgetful = true }, "problem: drive m1:1 has lost acknowledged writes")
		r.newLeader()
		r.expect(func() { c.Forgetful = false })
		if found, _ := r.watcher.Findings(); len(found) != 1 {
			t.Errorf("the new leader finds %+v", found)
		}
	})
}

func TestStalledRunOutlivesTheLeader(t *testing.T) {
	run(t, func(r *rig) {
		current := &client.BackupRun{State: client.RunRunning, Runner: "a", Summary: "it is pruning"}
		r.expect(func() { r.jobs.Jobs = []client.BackupJob{{Name: "n", Runners: []string{"a", "b"}, Current: current}} })
		for range 5 {
			r.after(time.Minute, func() { current.Done++ })
		}
		r.expect(func() { current.Done++ })
		r.after(time.Minute, func() {})
		r.expect(func() {}, "problem: backup job n makes no progress: backup job n has made no progress on a for 1m35s: it is pruning")
		r.newLeader()
		r.expect(func() {})
		r.expect(func() { current.Done++ }, "resolved: backup job n is no longer stalled")
	})
}

// expectBeats makes a change, and checks the calls of the heartbeat URL in the ten minutes after it has settled.
func (r *rig) expectBeats(want int, change func()) {
	r.t.Helper()
	r.after(5*time.Minute, change)
	r.after(10*time.Minute, func() { r.beats = 0 })
	r.wantBeats(want, "in ten minutes")
}

func (r *rig) wantBeats(want int, when string) {
	r.t.Helper()
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.beats != want {
		r.t.Errorf("the heartbeat URL was called %d times %s, want %d", r.beats, when, want)
	}
}

func TestHeartbeatStopsWhenTheOperatorWouldHearNothing(t *testing.T) {
	run(t, func(r *rig) {
		r.expectBeats(0, func() {})
		r.Do(t.Context(), fsm.SetHeartbeat{URL: "http://monitor"})
		r.expectBeats(20, r.down) // a fault is no reason to stop
		r.expectBeats(0, func() { r.pools.Code = client.Internal })
		r.expectBeats(20, func() { r.pools.Code = 0 })
		r.expectBeats(0, func() { r.up(); r.refusal = errors.New("refused") })
		r.expectBeats(20, func() { r.refusal = nil })
		r.expectBeats(0, func() { r.leaderless = true })
	})
}

func TestHeartbeatFollowsAnElectionAtOnce(t *testing.T) {
	run(t, func(r *rig) {
		r.Do(t.Context(), fsm.SetHeartbeat{URL: "http://monitor"})
		for name, elect := range map[string]func(){
			"another server": r.newLeader,
			"the same server": func() {
				r.after(2*period, func() { r.leaderless = true })
				r.after(0, func() { r.leaderless = false })
			},
		} {
			r.after(time.Minute, func() {})
			elect()
			r.after(electionPoll, func() { r.beats = 0 })
			r.wantBeats(1, "after the election of "+name)
			r.after(beatPeriod, func() {})
			r.wantBeats(2, "one period after the election of "+name)
		}
	})
}

func TestHeartbeatStopsWhileNoLeaderLasts(t *testing.T) {
	run(t, func(r *rig) {
		r.Do(t.Context(), fsm.SetHeartbeat{URL: "http://monitor"})
		r.after(time.Minute, func() { r.leaderless, r.beats = true, 0 })
		for range 20 {
			r.after(period, func() { r.leaderless = false })
			r.after(period, func() { r.leaderless = true })
		}
		r.wantBeats(1, "in 20 short terms")
	})
}

func TestDeliveryHonorsRetryAfter(t *testing.T) {
	run(t, func(r *rig) {
		r.after(time.Minute, func() { r.down(); r.refusal = &webhook.StatusError{Status: 429, RetryAfter: 10 * time.Minute} })
		r.after(9*time.Minute, func() { r.refusal = nil })
		r.received()
		r.after(time.Minute, func() {})
		r.received("node m1 () is down, with drive m1:1 and a metadata server")
		if r.attempts != 2 {
			t.Errorf("%d attempts, want 2", r.attempts)
		}
	})
}

func TestMessageIsBoundedAndLeadsWithTheWorst(t *testing.T) {
	t.Parallel()
	m, n := compose([]fsm.Event{{Severity: fsm.Resolved, What: "a"}, {Severity: fsm.Problem, What: "b", Do: "c d"}})
	if n != 2 || m.Title != "b, and 1 more" || m.Urgency != webhook.Urgent || !strings.HasSuffix(m.Text, "\n- c d") {
		t.Errorf("%d events yield %+v", n, m)
	}
	long := strings.Repeat("é", 1000)
	huge := fsm.Event{Severity: fsm.Warning, What: long, Why: long, Do: long}
	m, n = compose([]fsm.Event{huge, huge})
	if n != 1 || len(m.Text) > maxMessage || strings.Contains(fmt.Sprintf("%q", m.Text), `\x`) {
		t.Errorf("%d events yield %d bytes: %q", n, len(m.Text), m.Text)
	}
}

func TestTitleIsShortAndHasNoError(t *testing.T) {
	t.Parallel()
	const raw = "Put https://s3.example/b: dial tcp: connection refused"
	long := "/" + strings.Repeat("v", 200)
	for want, e := range map[string]fsm.Event{
		"backup job nightly failed on m1": {What: "backup job nightly has failed", Why: "backup job nightly failed on m1: " + raw + ". Backups are old."},
		"a backup by ann failed":          {What: "a backup by ann failed", Why: "/v: " + raw},
		"the restart has stopped":         {What: "the restart has stopped: " + raw, Why: "Nodes wait."},
		long[:maxHeadline]:                {What: long + " cannot move: " + raw},
	} {
		e.Severity = fsm.Problem
		if m, _ := compose([]fsm.Event{e}); m.Title != want || !strings.Contains(m.Text, raw) {
			t.Errorf("got %+v, want the title %q", m, want)
		}
	}
}
