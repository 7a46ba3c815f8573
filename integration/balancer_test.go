package integration

import (
	"bufio"
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/integration/internal/balancer"
	"github.com/localsnap/localsnap/integration/testkit/tier"
	"github.com/localsnap/localsnap/internal/launch"
)

// eachBalancer is like [balancer.Each], with parallel tests.
func eachBalancer(t *testing.T, test func(*testing.T, balancer.Kind)) {
	tier.Full(t)
	t.Parallel()
	balancer.Each(t, func(t *testing.T, kind balancer.Kind) {
		t.Parallel()
		test(t, kind)
	})
}

// shippedFiles is the directory of the balancers' files.
const shippedFiles = "../deploy"

// launchBalancer runs a balancer until the test ends, and waits until it listens. By default, it has the shipped file.
func launchBalancer(t *testing.T, setup balancer.Setup, log string) *launch.Process {
	t.Helper()
	if setup.Deploy == "" {
		setup.Deploy = shippedFiles
	}
	return launchBalancerCommand(t, setup, setup.Command(t), log)
}

// launchBalancerService is like launchBalancer, for a balancer that can reload.
func launchBalancerService(t *testing.T, setup balancer.Setup, log string) *balancer.Service {
	t.Helper()
	setup.Deploy = shippedFiles
	service := setup.Service(t)
	launchBalancerCommand(t, setup, service.Command(), log)
	return service
}

func launchBalancerCommand(t *testing.T, setup balancer.Setup, cmd *exec.Cmd, log string) *launch.Process {
	t.Helper()
	process := launch.Command(t, cmd, log)
	t.Cleanup(func() {
		if t.Failed() {
			t.Logf("%s:\n%s", setup.Kind, Tail(log))
		}
	})

	err := wait(testContext(t, time.Minute), "the balancer to listen", func() (bool, error) {
		if !process.Running() {
			return false, fmt.Errorf("%s has exited", setup.Kind)
		}
		conn, err := net.Dial("tcp", setup.Listen)
		if err != nil {
			return false, nil
		}
		return true, conn.Close()
	})
	if err != nil {
		t.Fatal(err)
	}
	return process
}

// startBalancer runs HAProxy in front of the servers.
func (r *roles) startBalancer() (address string) { return r.startBalancerOf(balancer.HAProxy) }

// startBalancerOf runs a balancer once the servers are ready. A balancer assumes that a server is up until its first
// health check.
func (r *roles) startBalancerOf(kind balancer.Kind) (address string) {
	r.t.Helper()
	setup := balancer.Setup{Kind: kind, Listen: r.address(45), Socket: r.balancerSocket()}
	for i := range r.servers {
		r.awaitServer(i)
		setup.Servers = append(setup.Servers, r.address(i))
	}
	launchBalancer(r.t, setup, r.balancerLog())
	return setup.Listen
}

func (r *roles) balancerLog() string { return filepath.Join(r.dir, "balancer.log") }

// balancerSocket returns a Unix socket of the balancer. Requests on it count as remote,
// because they do not arrive at a loopback address.
func (r *roles) balancerSocket() string { return filepath.Join(r.dir, "balancer.sock") }

var maxOutage = flag.Duration("max-outage", 0, "on an idle machine, the longest time without a reply after a leader is killed")

// The metadata leader is killed repeatedly under a mixed request load through the load
// balancer. Every request must succeed or fail with a retryable error, acknowledged changes
// must survive, and the service must recover quickly.
func TestLeadersDieBehindABalancer(t *testing.T) { eachBalancer(t, testLeadersDieBehindABalancer) }

func testLeadersDieBehindABalancer(t *testing.T, kind balancer.Kind) {
	p := startPublic(t, kind)
	for range *leaderKills {
		leader := p.leader(p.ctx)
		p.servers[leader].Kill()
		p.goOn()
		p.startServer(leader)
		p.awaitServer(leader)
	}
	p.end()
	t.Logf("the longest time without a reply was %v", p.longest)
	if *maxOutage > 0 && p.longest > *maxOutage {
		t.Errorf("no request was answered for %v", p.longest)
	}
	if diff := cmp.Diff(userActions(t), p.asked); diff != "" {
		t.Errorf("(*life).live must call every action (-defined +called):\n%s", diff)
	}
}

// A rolling restart of the metadata servers causes no errors for clients of the load balancer,
// not even retryable ones.
func TestServersRestartBehindABalancer(t *testing.T) {
	eachBalancer(t, testServersRestartBehindABalancer)
}

func testServersRestartBehindABalancer(t *testing.T, kind balancer.Kind) {
	p := startPublic(t, kind)
	for i, s := range p.servers {
		p.goOn()
		if err := errors.Join(s.Signal(syscall.SIGTERM), s.Wait()); err != nil {
			t.Errorf("server %d: %v", i, err)
		}
		p.startServer(i)
		p.awaitServer(i)
	}
	p.end()
	if p.repeated > 0 {
		t.Errorf("%d requests failed", p.repeated)
	}
}

// Without a leader, no server passes the balancer's health check. The one that still runs must name the cause nonetheless.
func TestBalancerWithoutALeader(t *testing.T) { eachBalancer(t, testBalancerWithoutALeader) }

func testBalancerWithoutALeader(t *testing.T, kind balancer.Kind) {
	need(t, "curl")
	r := startRoles(t)
	front := r.startBalancerOf(kind)
	r.servers[1].Kill()
	r.servers[2].Kill()
	ctx := testContext(t, time.Minute)
	get := func(path string) string {
		body, _ := run(ctx, "", "curl", "--silent", "--max-time", "8", "http://"+front+path) // the checks of the body show a failure
		return body
	}
	r.await(ctx, "the balancer to take the last server out", func() (bool, error) {
		if kind == balancer.Nginx { // it has no health checks
			return strings.Contains(get("/readyz"), "no leader"), nil
		}
		message := map[balancer.Kind]string{balancer.HAProxy: "backend ready has no server available", balancer.Caddy: `"status_code":503`}
		log, err := os.ReadFile(r.balancerLog())
		return bytes.Contains(log, []byte(message[kind])), err
	})
	if body, err := run(ctx, "", "curl", "-sS", "-d", "Nothing={http.request.host}", "http://"+front+"/api/CreateFile"); !strings.Contains(body, "Nothing") {
		t.Errorf("a body has not reached the server: %s, %v", body, err)
	}
	for _, path := range []string{"/SnapshotCloneService?Action=Nothing", "/SnapshotCloneService/Nothing"} {
		if body := get(path); !strings.Contains(body, "unknown action") {
			t.Errorf("%s has not reached the server: %s", path, body)
		}
	}
	const title, detail = "the cluster has no leader", "server s0 has not reached s1"
	const cause = title + ": " + detail
	if page := get("/nodes"); !strings.Contains(page, title) || !strings.Contains(page, detail) {
		t.Errorf("the web UI does not name the cause: %s", page)
	}
	for _, command := range []string{"doctor", "status"} {
		out, err := exec.CommandContext(ctx, binary, command, "--user=root", "--servers="+front).CombinedOutput()
		if err == nil || !strings.Contains(string(out), cause) {
			t.Errorf("%s does not name the cause: %v: %s", command, err, out)
		}
	}
}

// public is a cluster with concurrent API clients behind the load balancer.
type public struct {
	*roles
	*witness
	ctx   context.Context
	stop  context.CancelFunc
	users sync.WaitGroup
	lives [4][]*life // indexed by user
}

func startPublic(t *testing.T, kind balancer.Kind) *public {
	t.Helper()
	p := &public{
		roles: startRoles(t), witness: &witness{t: t, asked: make(map[string]bool)},
		ctx: testContext(t, time.Minute+time.Duration(*leaderKills)*30*time.Second),
	}
	front := p.startBalancerOf(kind)
	api := client.New(front)
	api.HTTP.Transport = p.witness
	if err := api.CreateFile(p.ctx, client.CreateFileRequest{User: user, File: "/first", Size: 1}); err != nil {
		t.Fatal(err)
	}
	p.await(p.ctx, "all servers to support reservations", func() (bool, error) {
		_, err := api.CreateReservation(p.ctx, client.CreateReservationRequest{User: user, File: "/first", Machine: "m", Device: "d"})
		return err == nil, nil
	})
	p.repeated = 0 // ignore retries during startup
	running, stop := context.WithCancel(p.ctx)
	p.stop = stop
	for i := range p.lives {
		p.users.Go(func() {
			for n := 0; running.Err() == nil && !t.Failed(); n++ {
				l := &life{name: fmt.Sprintf("user%d-%d", i, n)}
				l.live(p.ctx, api)
				l.check(p.ctx, api)
				if l.err != nil {
					t.Errorf("%s: %v", l.name, l.err)
				}
				p.lives[i] = append(p.lives[i], l)
			}
		})
	}
	p.users.Go(func() { p.feelPulse(running, front) })
	t.Cleanup(func() { stop(); p.users.Wait() })
	return p
}

// goOn waits for more requests to complete.
func (p *public) goOn() {
	p.roles.t.Helper()
	enough := p.count() + 50
	p.await(p.ctx, "requests to be answered", func() (bool, error) { return p.roles.t.Failed() || p.count() > enough, nil })
}

// awaitServer waits until server i is ready.
func (r *roles) awaitServer(i int) {
	r.t.Helper()
	r.await(testContext(r.t, time.Minute), "the server to be ready", func() (bool, error) {
		resp, err := http.Get("http://" + r.address(i) + "/readyz")
		if err != nil {
			return false, nil
		}
		resp.Body.Close()
		return resp.StatusCode == http.StatusOK, nil
	})
}

// end stops the clients and checks that every server has all acknowledged changes.
func (p *public) end() {
	t := p.roles.t
	t.Helper()
	p.stop()
	p.users.Wait()
	t.Logf("%d requests were answered, %d had to be retried; the longest pause was %v", p.answered, p.repeated, p.longest)
	for i := range p.servers {
		api := client.New(p.address(i))
		for _, lives := range p.lives {
			for _, l := range lives {
				l.check(p.ctx, api)
				if l.err != nil {
					t.Fatalf("changes acknowledged to %s are missing: %v", l.name, l.err)
				}
			}
		}
		api.HTTP.CloseIdleConnections()
	}
}

// userActions returns the API's actions, except the administrative ones.
func userActions(t *testing.T) map[string]bool {
	t.Helper()
	rights, err := os.ReadFile("../api/testdata/rights")
	if err != nil {
		t.Fatal(err)
	}
	actions := make(map[string]bool)
	for _, row := range regexp.MustCompile(`(?m)^(\w+) .* user\b`).FindAllStringSubmatch(string(rights), -1) {
		actions[row[1]] = true
	}
	return actions
}

// witness records every request to the balancer and its outcome.
type witness struct {
	t *testing.T

	mu       sync.Mutex
	asked    map[string]bool // actions that got a reply
	answered int
	repeated int           // requests that failed with a retryable error
	longest  time.Duration // longest interval without a reply
}

func (w *witness) count() int {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.answered
}

// RoundTrip implements http.RoundTripper.
func (w *witness) RoundTrip(r *http.Request) (*http.Response, error) {
	response, err := http.DefaultTransport.RoundTrip(r)
	if err != nil {
		if r.Context().Err() == nil {
			w.t.Errorf("%s: %v", r.URL.RawQuery, err)
		}
		return nil, err
	}
	defer response.Body.Close()
	body, err := io.ReadAll(response.Body)
	if err != nil {
		return nil, err
	}
	response.Body = io.NopCloser(bytes.NewReader(body))
	var reply client.Reply
	if err := json.Unmarshal(body, &reply); err != nil || reply.Message != reply.Code.Message() || reply.RequestID != r.Header.Get("X-Request-Id") {
		w.t.Errorf("%s: %s response is not an API reply: %s", r.URL.RawQuery, response.Status, body)
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	if reply.Code == client.Stopped {
		w.repeated++
		w.t.Logf("%s %s: %s", time.Now().Format("05.000"), r.URL.Query().Get("Action"), reply.Detail)
		return response, nil
	}
	w.answered++
	w.asked[r.URL.Query().Get("Action")] = true
	return response, nil
}

// feelPulse sends one request in a loop to measure the length of outages.
func (w *witness) feelPulse(ctx context.Context, front string) {
	for last := time.Now(); ctx.Err() == nil; time.Sleep(pollInterval) {
		r, err := http.NewRequestWithContext(ctx, http.MethodGet,
			"http://"+front+"/SnapshotCloneService?Version=1.5&Action=CreateDir&File=/pulse&User="+user, nil)
		if err != nil {
			w.t.Error(err)
			return
		}
		r.Header.Set("X-Request-Id", "pulse")
		if response, err := w.RoundTrip(r); err == nil && response.StatusCode == http.StatusOK {
			w.longest = max(w.longest, time.Since(last))
			last = time.Now()
		}
	}
}

// A life is one client's run through every user action, in its own directory.
type life struct {
	name string
	err  error // first error

	snapshot, clone, old string // UUIDs
}

func (l *life) must(err error) {
	if l.err == nil {
		l.err = err
	}
}

func (l *life) uuid(uuid string, err error) string {
	l.must(err)
	return uuid
}

func (l *life) path(name string) string { return "/" + l.name + "/" + name }

// saveImage plays a job on an image volume, and removes that volume again.
func (l *life) saveImage(ctx context.Context, api *client.Client) {
	volume := l.path("images")
	l.must(api.CreateFile(ctx, client.CreateFileRequest{User: user, File: volume, Size: 1}))
	first, err := api.EnableImages(ctx, client.EnableImagesRequest{User: user, File: volume, Name: "first"})
	l.must(err)
	_, err = api.ConfirmImage(ctx, client.ConfirmImageRequest{User: user, File: volume, Name: "first"})
	l.must(err)

	if err := api.Rescue(ctx, client.RescueRequest{User: user, File: volume}); !client.Refused(err, client.InvalidStatus) {
		l.must(fmt.Errorf("the rescue of an intact volume returns %v", err))
	}

	draft, err := api.BeginDraft(ctx, client.BeginDraftRequest{User: user, File: volume, Machine: "m", Device: "job", ExpiresIn: 3600})
	l.must(err)
	l.must(api.RenewReservation(ctx, client.RenewReservationRequest{User: user, UUID: draft.UUID, ExpiresIn: 3600}))
	saved, err := api.SaveDraft(ctx, client.SaveDraftRequest{User: user, UUID: draft.UUID})
	l.must(err)
	_, err = api.ListImageVolumes(ctx, client.ImageVolumesRequest{User: user})
	l.must(err)

	l.must(api.DisableImages(ctx, client.DisableImagesRequest{User: user, File: volume}))
	for _, image := range append(first.Snapshots, saved.Snapshots...) {
		l.must(api.DeleteSnapshot(ctx, client.DeleteSnapshotRequest{User: user, UUID: image.UUID}))
	}
	l.must(api.DeleteFile(ctx, client.DeleteFileRequest{User: user, File: volume}))
}

// reset starts a new clone of volume over, and deletes it.
func (l *life) reset(ctx context.Context, api *client.Client, volume string) {
	branch := l.path("branch")
	old, err := api.CloneVolume(ctx, client.CloneRequest{User: user, File: volume, Name: "kept", Destination: branch})
	l.must(err)
	fresh, err := api.ResetClone(ctx, client.ResetCloneRequest{User: user, File: branch, ID: old.ID})
	l.must(err)
	l.must(api.DeleteFile(ctx, client.DeleteFileRequest{User: user, File: branch, ID: fresh.ID, Permanent: true}))
}

// live creates, modifies and deletes volumes and snapshots.
func (l *life) live(ctx context.Context, api *client.Client) {
	volume, clone, old, back := l.path("volume"), l.path("clone"), l.path("old"), l.path("back-"+l.name)
	_, err := api.GetCaller(ctx, client.CallerRequest{})
	l.must(err)
	l.must(api.CreateDir(ctx, client.CreateDirRequest{User: user, File: "/" + l.name}))
	l.must(api.CreateFile(ctx, client.CreateFileRequest{User: user, File: l.path("v"), Size: 1}))
	l.must(api.Extend(ctx, client.ExtendRequest{User: user, File: l.path("v"), Size: 2}))
	l.must(api.Rename(ctx, client.RenameRequest{User: user, File: l.path("v"), Destination: volume}))
	l.snapshot = l.uuid(api.CreateSnapshot(ctx, client.CreateSnapshotRequest{User: user, File: volume, Name: "kept"}))
	l.uuid(api.CreateSnapshot(ctx, client.CreateSnapshotRequest{User: user, File: volume, Name: "scrap"}))
	l.clone = l.uuid(api.Clone(ctx, client.CloneRequest{User: user, File: volume, Name: "kept", Destination: clone}))
	l.old = l.uuid(api.Clone(ctx, client.CloneRequest{User: user, Source: l.snapshot, Lazy: true, Destination: old}))
	l.must(api.SetExpiry(ctx, client.SetExpiryRequest{User: user, File: clone, ExpiresIn: 3600}))
	l.must(api.RemoveExpiry(ctx, client.RemoveExpiryRequest{User: user, File: clone}))
	l.reset(ctx, api, volume)
	l.saveImage(ctx, api)
	l.must(api.ShareSnapshot(ctx, client.ShareSnapshotRequest{User: user, UUID: l.snapshot, With: []string{"guest"}}))
	_, err = api.ListShares(ctx, client.ListSharesRequest{User: user})
	l.must(err)
	l.must(api.UnshareSnapshot(ctx, client.UnshareSnapshotRequest{User: user, UUID: l.snapshot}))
	_, err = api.ListLabeled(ctx, client.ListLabeledRequest{User: user, Label: l.name})
	l.must(err)
	l.must(api.Flatten(ctx, client.FlattenRequest{User: user, File: clone}))
	l.must(api.DeleteSnapshot(ctx, client.DeleteSnapshotRequest{User: user, File: volume, Name: "scrap"}))
	l.save(ctx, api, volume)
	l.follow(ctx, api, l.path("standby"))

	l.must(api.CheckRecover(ctx, client.CheckRecoverRequest{User: user, File: volume, Name: "kept"}))
	recovered := l.uuid(api.Recover(ctx, client.RecoverRequest{User: user, File: volume, Name: "kept"}))
	err = api.CleanCloneTask(ctx, client.CleanCloneTaskRequest{User: user, UUID: recovered})
	if !client.Refused(err, client.NotExist) { // expected after a retry
		l.must(err)
	}
	err = api.CancelSnapshot(ctx, client.CancelSnapshotRequest{User: user, File: volume, UUID: l.snapshot})
	if !client.Refused(err, client.CancelFinished) {
		l.must(fmt.Errorf("cancel a snapshot that is finished: %w", err))
	}

	l.must(api.CreateFile(ctx, client.CreateFileRequest{User: user, File: back, Size: 1}))
	l.move(ctx, api, back)
	l.must(api.DeleteFile(ctx, client.DeleteFileRequest{User: user, File: back}))
	deleted, err := api.ListFile(ctx, client.ListFileRequest{User: user, Dir: "/RecycleBin", Page: client.Page{Limit: 10000}})
	l.must(err)
	for _, f := range deleted.FileInfos {
		if strings.HasPrefix(f.File, "/RecycleBin/back-"+l.name+"-") {
			l.must(api.RestoreFile(ctx, client.RestoreFileRequest{User: user, File: f.File}))
		}
	}
}

// save exercises schedules, group snapshots, holds and changed ranges.
func (l *life) save(ctx context.Context, api *client.Client, volume string) {
	l.must(api.SetSchedule(ctx, client.SetScheduleRequest{User: user, File: volume, Every: 3600, Keep: "24h"}))
	l.must(api.RemoveSchedule(ctx, client.RemoveScheduleRequest{User: user, File: volume}))
	_, err := api.CreateSnapshots(ctx, client.CreateSnapshotsRequest{User: user, Snapshot: []string{volume + "@group"}})
	l.must(err)
	l.must(api.HoldSnapshot(ctx, client.HoldSnapshotRequest{User: user, File: volume, Name: "group", Owner: "test", Seconds: 60}))
	changed, err := api.GetChangedRanges(ctx, client.ChangedRangesRequest{User: user, File: volume, Name: "group", Base: "kept"})
	l.must(err)
	if len(changed.Ranges) > 0 {
		l.must(fmt.Errorf("%s was never written but reports changed ranges %v", volume, changed.Ranges))
	}
	l.must(api.ReleaseSnapshot(ctx, client.ReleaseSnapshotRequest{User: user, File: volume, Name: "group", Owner: "test"}))
	l.must(api.DeleteSnapshot(ctx, client.DeleteSnapshotRequest{User: user, File: volume, Name: "group"}))
}

// follow updates and activates a standby volume, and then changes its settings.
func (l *life) follow(ctx context.Context, api *client.Client, volume string) {
	const cluster, source = "other", "1-1"
	disk, err := api.CreateStandby(ctx, client.CreateStandbyRequest{
		User: user, File: volume, Owner: user, Cluster: cluster, Source: source, Size: 1, Machine: "m", Device: "d",
	})
	l.must(err)
	l.must(api.BeginUpdate(ctx, client.BeginUpdateRequest{User: user, UUID: disk.UUID, Cluster: cluster, Source: source, Size: 3}))
	l.must(api.PlanCopy(ctx, client.PlanCopyRequest{User: user, UUID: disk.UUID, Bytes: 4096}))
	_, err = api.GrantCopy(ctx, client.GrantCopyRequest{User: user, UUID: disk.UUID, Least: 4096})
	l.must(err)
	update := l.uuid(api.CommitUpdate(ctx, client.CommitUpdateRequest{User: user, UUID: disk.UUID, Time: 1e15, Size: 3, Stage: true}))
	l.must(api.CommitStaged(ctx, client.CommitStagedRequest{User: user, Snapshot: []string{update}}))
	l.must(api.SetSourceDeleted(ctx, client.SetSourceDeletedRequest{User: user, File: volume, Deleted: true}))
	l.must(api.ActivateStandby(ctx, client.ActivateStandbyRequest{User: user, File: volume}))
	l.must(api.RecordBackup(ctx, client.RecordBackupRequest{User: user, UUID: update}))
	l.must(api.RecordBackupFailure(ctx, client.BackupFailureRequest{User: user, Reason: "a test of " + l.name}))
	l.must(api.Logout(ctx, client.CallerRequest{}))
	_, hash := client.NewToken()
	if err := api.RedeemLogin(ctx, client.RedeemLoginRequest{Hash: hash}); !client.Refused(err, client.InvalidUser) {
		l.must(fmt.Errorf("redeem a login link that does not exist: %v", err))
	}
	l.must(api.ExpectBackup(ctx, client.ExpectBackupRequest{User: user, File: volume, MaxAge: 3600}))
	l.must(api.SetEncrypted(ctx, client.SetEncryptedRequest{User: user, File: volume}))
	l.must(api.LabelFile(ctx, client.LabelFileRequest{User: user, File: volume, Label: l.name}))
	l.must(api.SetPersistentVolume(ctx, client.SetPersistentVolumeRequest{User: user, File: volume}))
	l.must(api.LowerLimit(ctx, client.LowerLimitRequest{User: user, File: volume, IOPS: 100}))
	l.must(api.GroupFile(ctx, client.GroupFileRequest{User: user, File: volume, Group: l.name}))
	_, err = api.GetGroups(ctx, client.GroupsRequest{User: user, File: volume})
	l.must(err)
	_, err = api.SnapshotGroup(ctx, client.SnapshotGroupRequest{User: user, File: volume, Name: "set", MadeBy: client.ByBackup})
	l.must(err)
	_, err = api.RecoverGroup(ctx, client.RecoverGroupRequest{User: user, File: volume, Name: "set", Undo: new(uint64)})
	l.must(err)
}

// move reserves a volume for one machine, then hands it over to another.
func (l *life) move(ctx context.Context, api *client.Client, volume string) {
	first, err := api.CreateReservation(ctx, client.CreateReservationRequest{User: user, File: volume, Machine: "m1", Device: "d"})
	l.must(err)
	second, err := api.CreateReservation(ctx, client.CreateReservationRequest{User: user, File: volume, Machine: "m2", Device: "d", After: first.UUID})
	l.must(err)
	_, err = api.TakeOver(ctx, client.TakeOverRequest{User: user, UUID: second.UUID})
	l.must(err)
	_, err = api.PairReservation(ctx, client.PairReservationRequest{User: user, UUID: second.UUID})
	if !client.Refused(err, client.InvalidStatus) {
		l.must(fmt.Errorf("pair a reservation that is not waiting: %w", err))
	}
	l.must(api.MarkFile(ctx, client.MarkFileRequest{User: user, UUID: second.UUID}))
	reply, err := api.GetReservations(ctx, client.ReservationsRequest{User: user, File: volume})
	l.must(err)
	if err == nil && (len(reply.Reservations) != 1 || reply.Reservations[0].UUID != second.UUID) {
		l.must(fmt.Errorf("%s is reserved for %+v, want the successor %s", volume, reply.Reservations, second.UUID))
	}
	l.must(api.DeleteReservation(ctx, client.DeleteReservationRequest{User: user, UUID: second.UUID}))
}

// check verifies the expected state through every query action.
func (l *life) check(ctx context.Context, api *client.Client) {
	same := func(what string, want, got any) {
		if diff := cmp.Diff(want, got); diff != "" {
			l.must(fmt.Errorf("%s (-want +got):\n%s", what, diff))
		}
	}
	files, err := api.ListFile(ctx, client.ListFileRequest{User: user, Dir: "/" + l.name})
	l.must(err)
	sizes := make(map[string]uint64)
	for _, f := range files.FileInfos {
		sizes[f.File] = f.FileLength >> 30
	}
	same("files", map[string]uint64{l.path("back-" + l.name): 1, l.path("clone"): 2, l.path("old"): 2, l.path("standby"): 3, l.path("volume"): 2}, sizes)

	family, err := api.GetFamily(ctx, client.FamilyRequest{User: user, File: l.path("volume")})
	l.must(err)
	if len(family.Family) == 0 || family.Family[0].File != l.path("volume") {
		l.must(fmt.Errorf("the family of %s is %+v", l.path("volume"), family.Family))
	}
	_, err = api.GetSpace(ctx, client.SpaceRequest{User: user, File: l.path("volume")})
	l.must(err)
	_, err = api.GetAttachments(ctx, client.VolumeAttachmentsRequest{User: user, File: l.path("volume")})
	l.must(err)
	_, err = api.GetHistory(ctx, client.HistoryRequest{User: user, File: l.path("volume")})
	l.must(err)
	_, err = api.GetRanking(ctx, client.RankingRequest{User: user})
	l.must(err)
	_, err = api.GetDeletions(ctx, client.DeletionsRequest{User: user})
	l.must(err)
	_, err = api.ListPools(ctx, client.ListPoolsRequest{})
	l.must(err)
	quota, err := api.GetQuota(ctx, client.QuotaRequest{User: user})
	l.must(err)
	same("quota", uint64(0), quota.Quota.MaxSize)
	schedules, err := api.GetSchedules(ctx, client.SchedulesRequest{User: user})
	l.must(err)
	own := func(s client.Schedule) bool { return s.File == l.path("volume") } // concurrent lives have the same user
	same("has a schedule", false, slices.ContainsFunc(schedules.Schedules, own))

	done := client.SnapshotDone
	snapshots, err := api.GetFileSnapshotList(ctx, client.SnapshotListRequest{File: l.path("volume"), Status: &done})
	l.must(err)
	byUUID, err := api.GetFileSnapshotInfo(ctx, client.SnapshotInfoRequest{User: user, UUID: l.snapshot})
	l.must(err)
	same("snapshots", snapshots.Snapshots, byUUID.Snapshots)

	tasks, err := api.GetCloneTasks(ctx, client.CloneTasksRequest{User: user, File: l.path("clone")})
	l.must(err)
	oldTasks, err := api.GetCloneTaskList(ctx, client.CloneTaskListRequest{Destination: l.path("old")})
	l.must(err)
	var uuids []string
	for _, t := range append(tasks.TaskInfos, oldTasks.TaskInfos...) {
		uuids = append(uuids, t.UUID)
	}
	same("tasks", []string{l.clone, l.old}, uuids)

	references, err := api.GetCloneRefStatus(ctx, client.CloneRefStatusRequest{User: user, Source: l.path("volume")})
	l.must(err)
	same("references", client.Referenced, references.RefStatus)
	children, err := api.Children(ctx, client.ChildrenRequest{User: user, File: l.path("volume"), Name: "kept"})
	l.must(err)
	for _, f := range children.FileInfos {
		if f.File == l.path("old") {
			return
		}
	}
	l.must(fmt.Errorf("%s is not among the clones %v", l.path("old"), children.FileInfos))
}

// The balancer passes on the nonstandard requests that real clients send.
func TestBalancerPassesNonstandardRequests(t *testing.T) {
	eachBalancer(t, testBalancerPassesNonstandardRequests)
}

func testBalancerPassesNonstandardRequests(t *testing.T, kind balancer.Kind) {
	r := startRoles(t)
	front := r.startBalancerOf(kind)
	ctx := testContext(t, time.Minute)
	if err := client.New(front).CreateDir(ctx, client.CreateDirRequest{User: user, File: "/数据"}); err != nil {
		t.Fatal(err)
	}
	const (
		ask  = "/SnapshotCloneService?Action=ListFile&Version=0.0.6&User=" + user + "&Dir=/"
		done = `"Code":"0"`
	)
	for _, request := range []struct{ network, line, host, want string }{
		{"tcp", "GET " + ask + "数据", "x", done}, // not encoded, as some clients send it
		{"tcp", "GET /" + ask + "数据", "x", done},
		{"unix", "GET " + ask, "api.example.com", done},
		{"tcp", "GET " + ask, "api.example.com", "a load balancer on this machine must rewrite the header"}, // DNS rebinding
	} {
		if kind == balancer.Caddy { // it always replaces Host: the name of its site prevents DNS rebinding
			request.network, request.want = "tcp", done
		}
		address := map[string]string{"tcp": front, "unix": r.balancerSocket()}[request.network]
		conn, err := net.Dial(request.network, address)
		if err != nil {
			t.Fatal(err)
		}
		_, err = fmt.Fprintf(conn, "%s HTTP/1.1\r\nHost: %s\r\n\r\n", request.line, request.host)
		reply, readErr := http.ReadResponse(bufio.NewReader(conn), nil)
		if err := errors.Join(err, readErr); err != nil {
			t.Errorf("%+v: %v", request, err)
		} else {
			body, _ := io.ReadAll(reply.Body)
			if !json.Valid(body) || !strings.Contains(string(body), request.want) {
				t.Errorf("%+v: %s", request, body)
			}
		}
		conn.Close()
	}
}

// The servers log the client's address as the balancer has seen it, and not the one that the client claims.
func TestBalancerPassesTheClientsAddress(t *testing.T) {
	eachBalancer(t, func(t *testing.T, kind balancer.Kind) {
		r := startRoles(t)
		ctx := testContext(t, time.Minute)
		request, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://"+r.startBalancerOf(kind)+"/data/nbd", nil)
		if err != nil {
			t.Fatal(err)
		}
		request.Header.Set("X-Forwarded-For", "192.0.2.7")

		dialer := net.Dialer{LocalAddr: &net.TCPAddr{IP: net.IPv4(127, 0, 0, 7)}}
		transport := &http.Transport{DialContext: dialer.DialContext, DisableKeepAlives: true}
		reply, err := transport.RoundTrip(request)
		if err != nil {
			t.Fatal(err)
		}
		reply.Body.Close()

		r.await(ctx, "the client's address in a log", func() (bool, error) {
			for i := range r.servers {
				logged, err := os.ReadFile(r.serverLog(i))
				if found := strings.Contains(string(logged), "forwarded_for=127.0.0.7 "); found || err != nil {
					return found, err
				}
			}
			return false, nil
		})
	})
}

// HAProxy itself rejects malformed HTTP requests, in the API's error format.
func TestBalancerRejectsMalformedRequests(t *testing.T) {
	t.Parallel()
	file, err := os.Open("../deploy/haproxy-400.http")
	if err != nil {
		t.Fatal(err)
	}
	defer file.Close()
	checkBadRequest(t, "the file", file)

	if !balancer.HAProxy.AtLeast(t, 3, 3) {
		t.Skip("HAProxy before 3.3 ignores errorfile for malformed requests")
	}
	front := startRoles(t).startBalancer()
	for _, request := range []string{"GET /a b HTTP/1.1\r\n\r\n", "hello\r\n\r\n", "GET / HTTP/1.1\r\n"} { // the last one is incomplete
		conn, err := net.Dial("tcp", front)
		if err != nil {
			t.Fatal(err)
		}
		if _, err := io.WriteString(conn, request); err != nil {
			t.Error(err)
		}
		checkBadRequest(t, request, conn)
		conn.Close()
	}
}

// checkBadRequest checks that the response is the API's error for a malformed request.
func checkBadRequest(t *testing.T, request string, from io.Reader) {
	t.Helper()
	response, err := http.ReadResponse(bufio.NewReader(from), nil)
	if err != nil {
		t.Errorf("%q: %v", request, err)
		return
	}
	defer response.Body.Close()
	var reply client.Reply
	err = json.NewDecoder(response.Body).Decode(&reply)
	if err != nil || response.StatusCode != client.BadRequest.HTTPStatus() || reply.Code != client.BadRequest || reply.Message != reply.Code.Message() {
		t.Errorf("%q: %s, %+v, %v", request, response.Status, reply, err)
	}
}
