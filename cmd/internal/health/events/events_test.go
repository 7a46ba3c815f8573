package events

import (
	"context"
	"encoding/json"
	"errors"
	"log/slog"
	"net/http"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/fsm"
	"github.com/localsnap/localsnap/internal/inprocess"
)

// rig is a cluster with real metadata and made-up lists, in virtual time.
type rig struct {
	t     *testing.T
	state *fsm.FSM
	stop  func() // kills the current Watcher

	mu sync.Mutex
	lists
	leaderless bool
	refusal    error    // of the webhook
	messages   []string // that it has accepted
	expiry     time.Time
	read       uint64 // number of the last event that expect has seen
}

func run(t *testing.T, test func(*rig)) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		state, err := fsm.Open(filepath.Join(t.TempDir(), "state"))
		if err != nil {
			t.Fatal(err)
		}
		defer state.Close()
		r := &rig{t: t, state: state, expiry: time.Now().AddDate(1, 0, 0)}
		r.nodes.Nodes = []client.Node{{Name: "m1", State: client.NodeUp, Server: "s1", Drives: []client.Drive{{Name: "m1:1", Chunkserver: 1, Device: "/dev/sdb", State: client.DriveOK}}}}
		r.servers.Servers = []client.Server{{ID: "s1", Address: "h1:1", Connected: true}}
		r.fleet.Chunkservers = []client.Chunkserver{{ID: 1, Address: "h1:2", Connected: true, Search: &client.Search{}}}
		r.pools.Pools = []client.Pool{{Name: "p", Copysets: 1, Free: 100}}
		r.Do(t.Context(), fsm.Upgrade{Format: fsm.Format})
		r.Do(t.Context(), fsm.SetWebhook{URL: "http://hook"})
		r.start()
		defer func() { r.stop() }()
		r.expect(func() {})
		test(r)
	})
}

// start runs a new Watcher, as a new leader would.
func (r *rig) start() {
	w := &Watcher{Server: "s1", Metadata: r, API: client.New("localhost"), Log: slog.New(slog.DiscardHandler), send: r.send}
	w.API.HTTP.Transport = inprocess.Transport{Handler: r}
	w.Expiries = func(context.Context, []string) map[string]time.Time {
		r.mu.Lock()
		defer r.mu.Unlock()
		return map[string]time.Time{"h1:2": r.expiry}
	}
	ctx, cancel := context.WithCancel(r.t.Context())
	var running sync.WaitGroup
	running.Go(func() { w.Run(ctx) })
	r.stop = func() { cancel(); running.Wait() }
}

func (r *rig) Do(_ context.Context, c fsm.Command) (any, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	result := r.state.Apply([]fsm.LogEntry{{Index: r.state.Applied() + 1, Data: fsm.Encode(c)}})[0]
	if result.Err != nil {
		r.t.Error(result.Err)
	}
	return result.Value, result.Err
}

func (r *rig) ReadLocal(fn func(*fsm.State) error) error { return r.state.View(fn) }

func (r *rig) Leader() (string, bool, bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	return "", !r.leaderless, !r.leaderless
}

func (r *rig) ServeHTTP(w http.ResponseWriter, request *http.Request) {
	r.mu.Lock()
	defer r.mu.Unlock()
	reply := map[string]interface{ Head() *client.Reply }{
		"ListNodes": &r.nodes, "ListServers": &r.servers, "ListChunkservers": &r.fleet, "ListPools": &r.pools, "ListMachines": &r.machines, "ListOverdueBackups": &r.backups,
		"ListBackupJobs": &r.jobs,
	}[request.FormValue("Action")]
	reply.Head().Message = "any"
	json.NewEncoder(w).Encode(reply)
}

func (r *rig) send(_ context.Context, _, title, message string) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.refusal == nil {
		r.messages = append(r.messages, title+"\n"+message)
	}
	return r.refusal
}

// after makes a change, and lets time pass.
func (r *rig) after(d time.Duration, change func()) {
	r.mu.Lock()
	change()
	r.mu.Unlock()
	time.Sleep(d)
	synctest.Wait()
}

// expect makes a change, and checks the new events. Each of want begins "severity: what: why".
func (r *rig) expect(change func(), want ...string) {
	r.t.Helper()
	r.after(settle+3*period, change)
	var got []string
	r.ReadLocal(func(s *fsm.State) error {
		for _, e := range s.Events() {
			if e.Number > r.read {
				got, r.read = append(got, string(e.Severity)+": "+e.What+": "+e.Why), e.Number
			}
		}
		return nil
	})
	if !slices.EqualFunc(got, want, strings.HasPrefix) {
		r.t.Errorf("the new events are %q, want %q", got, want)
	}
}

// received checks the titles of the new messages.
func (r *rig) received(want ...string) {
	r.t.Helper()
	r.mu.Lock()
	defer r.mu.Unlock()
	if !slices.EqualFunc(r.messages, want, func(m, title string) bool { return strings.HasPrefix(m, "localsnap: "+title+"\n") }) {
		r.t.Errorf("the webhook received %q, want %q", r.messages, want)
	}
	r.messages = nil
}

func TestBackupJobEvents(t *testing.T) {
	run(t, func(r *rig) {
		r.expect(func() { r.jobs.Jobs = []client.BackupJob{{Name: "n"}} })
		j := &r.jobs.Jobs[0]
		r.expect(func() { j.Fault, j.Trouble = client.JobMissed, "no runner" }, "problem: backup job n has missed a run: no runner")
		r.expect(func() { j.Fault, j.Trouble = client.JobFailed, "full" }, "problem: backup job n has failed: full")
		r.received("backup job n has missed a run", "backup job n has failed")
		r.expect(func() { j.Fault, j.Trouble, j.Paused = "", "", client.PausedByRestore }, "warning: backup job n is paused: the cluster was restored")
		r.expect(func() { j.Paused = "" }, "resolved: backup job n was resumed", "resolved: backup job n works again")
	})
}

func TestEveryKindOfEvent(t *testing.T) {
	run(t, func(r *rig) {
		n, s, c, p := &r.nodes.Nodes[0], &r.servers.Servers[0], &r.fleet.Chunkservers[0], &r.pools.Pools[0]
		d := &n.Drives[0]
		r.expect(func() { d.State, d.LastError = client.DriveFailed, "I/O error" }, "problem: drive m1:1 has failed: /dev/sdb: I/O error")
		r.expect(func() { d.State, d.Replicas = client.DriveStarting, 1 }, "problem: drive m1:1 is down: /dev/sdb: its chunkserver has not finished starting")
		r.expect(func() { d.State = client.DriveOK }, "resolved: drive m1:1 is back: after ")
		r.expect(func() { n.State, d.State, s.Connected = client.NodeDown, client.DriveDown, false }, "problem: node m1 is down: the leader")
		r.expect(func() { n.State, d.State = client.NodeUp, client.DriveOK }, "resolved: node m1 is back", "problem: server s1 is down")
		r.expect(func() { s.Connected = true }, "resolved: server s1 is back")
		r.expect(func() { n.State, d.State = client.NodeMaintenance, client.DriveDown }, "note: node m1 is in maintenance")
		r.expect(func() { n.State, d.State = client.NodeUp, client.DriveOK }, "note: the maintenance of node m1 ended")

		r.expect(func() { r.fleet.Rebuild, p.Degraded = &client.Rebuild{Missing: true, Copysets: 2}, 2 }, "note: a rebuild began: rebuilding 2 copysets")
		r.expect(func() { r.fleet.Rebuild = nil }) // it has stalled
		r.expect(func() { p.Degraded = 0 }, "note: the rebuild ended")

		r.expect(func() { c.Damaged++ }, "warning: corruption on drive m1:1 was repaired", "resolved: drive m1:1 has passed a scrub")
		r.expect(func() { c.Search.Left = 3 }, "problem: drive m1:1 has unrepaired corrupt blocks")
		r.expect(func() { *c.Search = client.Search{Suspect: true} }, "warning: corruption on drive m1:1 was repaired")

		r.expect(func() { p.Used, p.Free = 80, 20 }, "warning: pool p is over 80% full: 80 B used")
		r.expect(func() { p.Used, p.Free = 79, 21 })
		r.expect(func() { p.Used, p.Free = 70, 30 }, "resolved: pool p is below 75% again")
		r.expect(func() { p.Health = client.PoolFull }, "problem: pool p is full")
		r.expect(func() { r.pools.Pools = nil }, "resolved: no longer applies: pool p is full")

		r.expect(func() { r.backups.TotalCount = 1 }, "warning: backups are overdue")
		r.expect(func() { r.backups.TotalCount = 0 }, "resolved: no backup is overdue")
		r.expect(func() { r.backups.DoubtfulCount = 1 }, "problem: backups are doubtful")
		r.expect(func() { r.backups.DoubtfulCount = 0 }, "resolved: no backup has been found wrong")

		r.after(probePeriod, func() { r.expiry = time.Now().AddDate(0, 0, 29) })
		r.expect(func() {}, "warning: the certificate of h1 expires soon: it is valid until 2000-01-30")
		r.expect(func() {
			r.machines.Machines = []client.Machine{{Name: "m9", Addresses: []string{"h9"}, State: client.MachineExpired, Expires: 1}}
		}, "problem: the certificate of m9 has expired")
	})
}

// A restart that takes a few seconds is no event, and a failed query resolves nothing.
func TestOnlyLastingChangesAreRecorded(t *testing.T) {
	run(t, func(r *rig) {
		n := &r.nodes.Nodes[0]
		r.after(period, func() { n.State = client.NodeDown })
		r.expect(func() { n.State = client.NodeUp })
		r.expect(func() { n.State = client.NodeDown }, "problem: node m1 is down")
		r.expect(func() { r.nodes = client.NodesReply{Reply: client.Reply{Code: client.Internal}} })
	})
}

// The next leader neither repeats an open event nor loses an undelivered one.
func TestDeliverySurvivesTheLeader(t *testing.T) {
	run(t, func(r *rig) {
		n := &r.nodes.Nodes[0]
		r.after(time.Minute, func() { n.State, r.refusal = client.NodeDown, errors.New("refused") })
		r.expect(func() {}, "problem: node m1 is down", "note: deliveries to the webhook fail: refused")
		r.stop()
		r.start()
		r.expect(func() { r.refusal = nil }, "note: deliveries to the webhook no longer fail")
		r.received("node m1 is down")
		r.stop()
		r.start()
		r.expect(func() { n.State = client.NodeUp }, "resolved: node m1 is back")
		r.received("node m1 is back")
	})
}

func TestFlappingFloodsNothing(t *testing.T) {
	run(t, func(r *rig) {
		n := &r.nodes.Nodes[0]
		for range 20 {
			r.after(3*period, func() { n.State = client.NodeDown })
			r.after(3*period, func() { n.State = client.NodeUp })
		}
		r.after(repeatPause, func() {})
		r.expect(func() {}, "problem: node m1 is down", "resolved: node m1 is back")
		if last := r.messages[len(r.messages)-1]; len(r.messages) > 2*maxPrompt+3 || !strings.Contains(last, "is back") || !strings.HasSuffix(last, "20 times") {
			r.t.Errorf("the webhook received %q", r.messages)
		}
	})
}

func TestServerReportsThatThereIsNoLeader(t *testing.T) {
	run(t, func(r *rig) {
		r.after(maxLeaderless-period, func() { r.leaderless = true })
		r.received()
		r.after(maxLeaderless, func() { r.refusal = errors.New("refused") })
		r.after(maxLeaderless, func() { r.refusal = nil })
		r.received("the cluster has no leader")
		r.after(period, func() { r.leaderless = false })
		r.received("the cluster has a leader again")
	})
}
