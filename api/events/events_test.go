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

	"github.com/google/uuid"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/api/events/peerclock"
	"github.com/localsnap/localsnap/api/inprocess"
	"github.com/localsnap/localsnap/api/internal/webhook"
	"github.com/localsnap/localsnap/cluster"
	"github.com/localsnap/localsnap/fsm"
)

// lists holds the replies of a rig's API.
type lists struct {
	nodes    client.NodesReply
	servers  client.ServersReply
	fleet    client.ChunkserversReply
	pools    client.PoolsReply
	copysets client.CopysetsReply
	machines client.MachinesReply
	jobs     client.BackupJobsReply
	backups  client.OverdueBackupsReply
}

// rig is a cluster with real metadata and made-up lists, in virtual time.
type rig struct {
	t     *testing.T
	state *fsm.FSM
	stop  func() // kills the current Watcher

	watcher *Watcher

	mu sync.Mutex
	lists
	leaderless bool
	electing   bool          // the other servers reply although there is no leader
	clockError time.Duration // of the other servers; if it is 0, their API does not reply
	refusal    error         // of the webhook
	messages   []string      // that it has accepted
	beats      int           // calls of the heartbeat URL
	attempts   int           // to send a message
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
		r.nodes.Nodes = []client.Node{{Name: "m1", State: client.NodeUp, Up: true, Reports: true, Manager: "systemd", Server: "s1", Drives: []client.Drive{{Name: "m1:1", Chunkserver: 1, Device: "/dev/sdb", State: client.DriveOK}}}}
		r.servers.Servers = []client.Server{{ID: "s1", Address: "h1:1", Connected: true, Healthy: true}}
		r.fleet.Chunkservers = []client.Chunkserver{{ID: 1, Address: "h1:2", Connected: true, Free: 100, Search: &client.Search{}}}
		r.pools.Pools = []client.Pool{{Name: "p", Replicas: 1, Copysets: 1, Free: 100, Health: client.PoolHealthy}}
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
	w := &Watcher{Server: "s1", Page: "https://s1", Metadata: r, Log: slog.New(slog.DiscardHandler), send: r.send, ping: r.ping, ReadClock: r.readClock}
	r.watcher = w
	api := client.New("localhost")
	api.HTTP.Transport = inprocess.Transport{Handler: r}
	w.Expiries = func(context.Context, []string) map[string]time.Time {
		r.mu.Lock()
		defer r.mu.Unlock()
		return map[string]time.Time{"h1:2": r.expiry}
	}
	ctx, cancel := context.WithCancel(r.t.Context())
	var running sync.WaitGroup
	running.Go(func() { w.Run(ctx, api) })
	r.stop = func() { cancel(); running.Wait() }
}

func (r *rig) Do(_ context.Context, c fsm.Command) (any, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	result := r.state.Apply([]fsm.LogEntry{{Index: r.state.Applied() + 1, Data: fsm.Encode(c, fsm.Format)}})[0]
	if result.Err != nil {
		r.t.Error(result.Err)
	}
	return result.Value, result.Err
}

func (r *rig) ReadLocal(fn func(*fsm.State) error) error { return r.state.View(fn) }

func (r *rig) Leader() (string, bool, bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	return "10.0.0.1:5555", !r.leaderless, !r.leaderless
}

// Members returns the watcher's server and two others, which reply unless the cluster has no leader.
func (r *rig) Members(context.Context) (members []cluster.Member) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, n := range []string{"1", "2", "3"} {
		m := cluster.Member{Server: cluster.Server{ID: "s" + n, API: "h" + n + ":1"}, Voter: true}
		if n == "1" || !r.leaderless || r.electing {
			m.Health = new(cluster.Health)
		}
		members = append(members, m)
	}
	return members
}

func (r *rig) readClock(context.Context, string) (peerclock.Reading, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.clockError == 0 {
		return peerclock.Reading{}, errors.New("connection refused")
	}
	return peerclock.Reading{Ahead: r.clockError, ValidFrom: time.Now().Add(-time.Hour), ValidUntil: r.expiry}, nil
}

func (r *rig) ServeHTTP(w http.ResponseWriter, request *http.Request) {
	watch, _ := r.watcher.Watch()
	r.mu.Lock()
	defer r.mu.Unlock()
	reply, listed := map[string]interface{ Head() *client.Reply }{
		"ListNodes": &r.nodes, "ListServers": &r.servers, "ListChunkservers": &r.fleet, "ListPools": &r.pools, "ListMachines": &r.machines, "ListOverdueBackups": &r.backups,
		"ListBackupJobs": &r.jobs, "ListCopysets": &r.copysets, "GetWatch": &watch,
	}[request.FormValue("Action")]
	if !listed {
		reply = new(client.Reply)
	}
	reply.Head().Message = "any"
	json.NewEncoder(w).Encode(reply)
}

func (r *rig) send(_ context.Context, _ string, m webhook.Message) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.attempts++
	if r.refusal == nil {
		r.messages = append(r.messages, m.Title+"\n"+m.Text)
	}
	return r.refusal
}

func (r *rig) ping(context.Context, string) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.beats++
	return nil
}

// setNode changes the state of the node, and of the roles that depend on it. r.mu must be held.
func (r *rig) setNode(state client.NodeState, up bool) {
	n := &r.nodes.Nodes[0]
	n.State, n.Up, n.Drives[0].State = state, up, map[bool]client.DriveState{true: client.DriveOK, false: client.DriveDown}[up]
	r.servers.Servers[0].Connected, r.fleet.Chunkservers[0].Connected = up, up
}

func (r *rig) down() { r.setNode(client.NodeDown, false) }
func (r *rig) up()   { r.setNode(client.NodeUp, true) }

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
		r.expect(func() {
			r.jobs.Jobs = []client.BackupJob{{Name: "n", Runners: []string{"a", "b"}, Last: &client.BackupRun{Runner: "a"}}}
		})
		j := &r.jobs.Jobs[0]
		r.expect(func() { j.Fault, j.Trouble = client.JobMissed, "no runner" }, "problem: backup job n has missed a run: backup job n has missed a run: no runner")
		r.expect(func() { j.Fault, j.Trouble = client.JobFailed, "full" }, "problem: backup job n has failed: backup job n failed on a: full")
		r.received("backup job n has missed a run", "backup job n failed on a")
		r.expect(func() { j.Fault, j.Trouble, j.Paused = "", "", client.PausedByRestore }, "warning: backup job n is paused: backup job n is paused, because the cluster was restored")
		r.expect(func() { j.Paused = "" }, "resolved: backup job n was resumed", "resolved: backup job n works again")
	})
}

func TestEveryKindOfEvent(t *testing.T) {
	run(t, func(r *rig) {
		d, s, c, p := &r.nodes.Nodes[0].Drives[0], &r.servers.Servers[0], &r.fleet.Chunkservers[0], &r.pools.Pools[0]
		r.expect(func() { d.State, d.LastError = client.DriveFailed, "I/O error" }, "problem: drive m1:1 has failed: drive m1:1 (/dev/sdb) has failed: I/O error")
		r.expect(func() { d.State, d.Replicas, d.Replayed = client.DriveStarting, 1, 40 })
		r.after(time.Minute, func() {})
		r.expect(func() {}, "problem: drive m1:1 is down: drive m1:1 (/dev/sdb) is starting, and has replayed 40% of its journal")
		r.expect(func() { d.State = client.DriveOK }, "resolved: drive m1:1 is back: after ")
		r.expect(r.down, "problem: node m1 is down")
		r.expect(func() { r.up(); s.Connected = false }, "resolved: node m1 is back", "problem: server s1 is down")
		r.expect(func() { s.Connected = true }, "resolved: server s1 is back")
		r.expect(func() { r.setNode(client.NodeMaintenance, false) }, "note: node m1 is in maintenance")
		r.expect(func() { r.setNode(client.NodeMaintenance, true) })
		r.expect(r.up, "note: the maintenance of node m1 ended")
		r.expect(func() { r.setNode(client.NodeRestarting, false) })
		r.expect(r.up)

		r.expect(func() { r.fleet.Rebuild, p.Degraded = &client.Rebuild{Missing: true, Copysets: 2}, 2 }, "note: a rebuild began: rebuilding replicas")
		r.expect(func() { r.fleet.Rebuild = nil }) // it has stalled
		r.expect(func() { p.Degraded = 0 }, "note: the rebuild ended")

		r.expect(func() { c.Search.Recent = true }, "warning: corruption on drive m1:1 was repaired")
		r.expect(func() { c.Search.Recent = false }, "resolved: drive m1:1 has passed a scrub")
		r.expect(func() { c.Search.Left = 9 }) // the repair may be in progress
		r.after(30*time.Second, func() { c.Search.Left = 3 })
		r.expect(func() {}, "problem: drive m1:1 has unrepaired corrupt blocks")
		r.expect(func() { *c.Search = client.Search{Suspect: true} }, "warning: corruption on drive m1:1 was repaired")

		r.expect(func() { p.Used, p.Free = 80, 20 }, "warning: pool p is over 80% full: pool p is 80% full, with 80 B used")
		r.expect(func() { p.Used, p.Free = 79, 21 })
		r.expect(func() { p.Used, p.Free = 70, 30 }, "resolved: pool p is below 75% again")
		r.expect(func() { p.Health = client.PoolFull }, "problem: pool p is full")
		r.expect(func() { p.Name, p.Health = "q", client.PoolHealthy }, "resolved: no longer applies: pool p is full")

		r.expect(func() { r.backups.TotalCount = 1 }, "warning: backups are overdue")
		r.expect(func() { r.backups.TotalCount = 0 }, "resolved: no backup is overdue")
		r.expect(func() { r.backups.DoubtfulCount = 1 }, "problem: backups are doubtful")
		r.expect(func() { r.backups.DoubtfulCount = 0 }, "resolved: no backup has been found wrong")

		r.after(probePeriod, func() { r.expiry = time.Now().AddDate(0, 0, 29) })
		r.expect(func() {}, "warning: the certificate of h1 expires soon: the certificate of h1 expires on 2000-01-30")
		r.expect(func() {
			r.machines.Machines = []client.Machine{{Name: "m9", Addresses: []string{"h9"}, State: client.MachineExpired, Expires: 1}}
		}, "problem: the certificate of m9 has expired")
	})
}

// A restart that takes a few seconds is no event, and a failed query resolves nothing.
func TestOnlyLastingChangesAreRecorded(t *testing.T) {
	run(t, func(r *rig) {
		r.after(period, r.down)
		r.expect(r.up)
		r.expect(r.down, "problem: node m1 is down")
		r.expect(func() { r.nodes = client.NodesReply{Reply: client.Reply{Code: client.Internal}} })
	})
}

// The next leader neither repeats an open event nor loses an undelivered one.
func TestDeliverySurvivesTheLeader(t *testing.T) {
	run(t, func(r *rig) {
		r.after(time.Minute, func() { r.down(); r.refusal = errors.New("refused") })
		r.expect(func() {}, "problem: node m1 is down", "note: deliveries to the webhook fail: deliveries to the webhook fail: refused")
		r.stop()
		r.start()
		r.expect(func() { r.refusal = nil }, "note: deliveries to the webhook no longer fail")
		r.received("node m1 () is down, with drive m1:1 and a metadata server")
		r.stop()
		r.start()
		r.expect(r.up, "resolved: node m1 is back")
		r.received("node m1 is back")
	})
}

func TestFlappingFloodsNothing(t *testing.T) {
	run(t, func(r *rig) {
		for range 20 {
			r.after(3*period, r.down)
			r.after(3*period, r.up)
		}
		r.after(repeatPause, func() {})
		r.expect(func() {}, "problem: node m1 is down", "resolved: node m1 is back")
		if last := r.messages[len(r.messages)-1]; len(r.messages) > 2*maxPrompt+3 || !strings.Contains(last, "is back") || !strings.Contains(last, "20 times") {
			r.t.Errorf("the webhook received %q", r.messages)
		}
	})
}

func TestMessageSaysEachThingOnce(t *testing.T) {
	run(t, func(r *rig) {
		r.Do(t.Context(), fsm.InitCluster{Settings: fsm.DefaultSettings(uuid.New())})
		r.Do(t.Context(), fsm.SetCluster{Name: "office"})
		d := &r.nodes.Nodes[0].Drives[0]
		r.expect(func() { d.State, d.LastError = client.DriveFailed, "I/O error" }, "problem: drive m1:1 has failed")
		r.mu.Lock()
		defer r.mu.Unlock()
		m := strings.Join(r.messages, "")
		if !strings.HasPrefix(m, "localsnap office: drive m1:1 (/dev/sdb) has failed\n") || !strings.Contains(m, "\nI/O error. ") || strings.Count(m, "has failed") != 1 || !strings.HasSuffix(m, "\nhttps://s1") {
			t.Errorf("the message is %q", m)
		}
	})
}

func TestUseIsSampledDaily(t *testing.T) {
	run(t, func(r *rig) {
		r.after(time.Minute, func() { r.pools.Pools[0].Name, r.pools.Pools[0].Used = fsm.DefaultPool, 5 })
		r.after(time.Minute, func() { r.pools.Pools[0].Used = 6 })
		r.ReadLocal(func(s *fsm.State) error {
			if got := s.UseHistory(fsm.DefaultPool); len(got) != 1 || got[0].Bytes != 5 {
				t.Errorf("the samples are %+v", got)
			}
			return nil
		})
	})
}

func TestWarningsInAdvance(t *testing.T) {
	run(t, func(r *rig) {
		d, p := &r.nodes.Nodes[0].Drives[0], &r.pools.Pools[0]
		r.expect(func() { d.Serial, d.Health = "S1", &client.DriveHealth{BadSectors: 6, Wear: new(89)} })
		r.expect(func() { d.Health = &client.DriveHealth{BadSectors: 8, NewBadSectors: 2} }, "warning: drive m1:1 has new bad sectors")
		r.expect(func() { d.Health = nil })
		r.expect(func() { d.Health = &client.DriveHealth{BadSectors: 8} }, "resolved: drive m1:1 has no new bad sectors")
		r.expect(func() { d.Health = &client.DriveHealth{Wear: new(91)} }, "warning: drive m1:1 is wearing out")
		r.expect(func() { d.Health = &client.DriveHealth{Failed: true} }, "warning: drive m1:1 has failed its self-assessment")
		r.expect(func() { d.Health = &client.DriveHealth{Failed: true, CriticalWarning: 4} }, "warning: drive m1:1 reports a critical warning")

		r.expect(func() { p.FullInDays = 15 })
		r.expect(func() { p.FullInDays = 12 }, "warning: pool p is filling up: pool p will be full in about 12 days")
		r.expect(func() { p.FullInDays = 16 })
		r.expect(func() { p.FullInDays = 0 }, "resolved: pool p is no longer filling up")
		r.mu.Lock()
		defer r.mu.Unlock()
		t.Log(strings.Join(r.messages, "\n\n"))
	})
}
