package main

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net/netip"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/api/doctor"
	"github.com/localsnap/localsnap/cluster"
	"github.com/localsnap/localsnap/fsm"
	"github.com/localsnap/localsnap/integration/testkit/polltest"
	"github.com/localsnap/localsnap/integration/testkit/tier"
	"github.com/localsnap/localsnap/internal/launch"
)

// A siteService stands for the systemd unit of one node of a serverSite.
type siteService struct {
	site *serverSite
	id   string

	changes []string // "stop" and "start", unless the node already was in that state
	killAt  string   // the moment at which the command dies, such as "after stop"

	afterStop func() // may be nil
}

func (u *siteService) Stopped(context.Context) bool { return u.site.stopped[u.id] }

func (u *siteService) Stop(context.Context) error {
	return u.change("stop", !u.site.stopped[u.id], func(id string) {
		u.site.stop(id)
		if u.afterStop != nil {
			u.afterStop()
		}
	})
}

func (u *siteService) Start(context.Context) error {
	return u.change("start", u.site.stopped[u.id], u.site.start)
}

func (u *siteService) change(verb string, needed bool, do func(id string)) error {
	if u.killAt == "before "+verb {
		runtime.Goexit()
	}
	if needed {
		u.changes = append(u.changes, verb)
		do(u.id)
	}
	if u.killAt == "after "+verb {
		runtime.Goexit()
	}
	return nil
}

var errKilled = errors.New("the command was killed")

// restore runs localsnap node restore on the node, and returns its output.
func (u *siteService) restore(args ...string) (string, error) {
	c, dir := new(commands), filepath.Join(u.site.dir, u.id)
	parser, err := newParser(c)
	if err == nil {
		_, err = parser.Parse(slices.Concat([]string{"node", "restore", "--config-dir=" + dir, "--data-dir=" + dir}, args))
	}
	if err != nil {
		return "", err
	}

	var out strings.Builder
	ended := make(chan struct{})
	err = errKilled
	go func() {
		defer close(ended)
		err = c.Node.Restore.run(u.site.ctx, &access{out: &out, err: &out}, u)
	}()
	<-ended
	return out.String(), err
}

// expectRestore runs localsnap node restore on a node. Its output or its error must contain a text, and it must have
// made the given changes to the node's unit.
func (s *serverSite) expectRestore(id, args, text string, changes ...string) {
	s.t.Helper()
	unit := &siteService{site: s, id: id}
	out, err := unit.restore(strings.Fields(args)...)
	if err != nil {
		out += "error: " + err.Error()
	}
	if !strings.Contains(out, text) || !slices.Equal(unit.changes, changes) {
		s.t.Fatalf("on %s, node restore %s: want %q and the changes %q, got %q and:\n%s", id, args, text, changes, unit.changes, out)
	}
}

func (s *serverSite) serverDir(id string) string { return filepath.Join(s.dir, id, "server") }

// keptLogs returns the logs that a node has moved aside, oldest first.
func (s *serverSite) keptLogs(id string) []string {
	logs, _ := filepath.Glob(filepath.Join(s.serverDir(id), "lost+found/*/raft.db"))
	return logs
}

// awaitNoLeader waits until the first server has noticed that it is alone.
func (s *serverSite) awaitNoLeader() {
	polltest.Await(s.t, "the loss of the leader", func() bool {
		return strings.Contains(s.findings(s.noRoles)[0].What, "no leader")
	})
}

// newRestoreSite returns three nodes with the directory /kept, a backup, and the later directory /later.
func newRestoreSite(t *testing.T) *serverSite {
	tier.Full(t)
	t.Parallel()
	s := newServerSite(t, "node", 3)
	s.run("volume", "mkdir", "/kept")
	s.run("cluster", "backup", s.backup())
	s.run("volume", "mkdir", "/later")
	s.awaitVoters()
	return s
}

func TestNodeRestoreCreatesNoSecondCluster(t *testing.T) {
	s := newRestoreSite(t)
	const restored, complete, joined = "with s1 as its only metadata server", "already has a complete restore", "has joined the restored cluster"
	backup := s.backup() + " --yes"

	s.expectRestore("s1", "--yes", "error: the cluster has a leader")
	s.expectRestore("s1", backup, "error: the cluster has a leader")
	s.expectRestore("s2", "--rejoin", "error: server s2 is already a member")
	s.stop("s3")
	s.run("cluster", "remove-dead", "s3")
	s.expectRestore("s3", "--rejoin", "error: the cluster has a leader and was not restored")
	s.expectRestore("s3", backup, "error: the cluster has a leader")

	// The second server is alone, but runs.
	s.stop("s1")
	polltest.Await(t, "the loss of the leader", func() bool {
		_, err := (&siteService{site: s, id: "s3"}).restore("--rejoin", "--timeout=1s")
		return strings.Contains(err.Error(), "first run localsnap node restore")
	})
	s.expectRestore("s1", "--yes", "on 127.0.0.2: systemctl stop localsnap-node")
	s.expectRestore("s1", backup, "on 127.0.0.2: systemctl stop localsnap-node")
	s.stop("s2")
	s.start("s1")
	s.awaitNoLeader()

	// Only a refusal of its own directory interrupts the node.
	s.expectRestore("s1", "", "add --yes")
	s.expectRestore("s1", s.backup(), "must stay off")
	s.expectRestore("s1", s.conf("s1")+" --yes", "error: restore a cluster from")
	s.expectRestore("s1", "--yes --before-entry=3", "has applied log entry 3", "stop", "start")
	if kept := s.keptLogs("s1"); len(kept) > 0 {
		t.Fatalf("a refusal has moved files to %q", kept)
	}

	s.expectRestore("s1", backup, restored, "stop", "start")
	s.expectRestore("s2", "--rejoin", joined, "start")
	s.expectRestore("s1", backup, complete)
	s.expectRestore("s1", "", complete)
	s.expectRestore("s3", "--yes", "run localsnap node restore --rejoin here")

	// The first server's old directory is the newer source.
	own := filepath.Dir(s.keptLogs("s1")[0]) + " --yes"
	s.expectRestore("s1", own, "on 127.0.0.2: systemctl stop localsnap-node")
	s.stop("s2")
	s.expectRestore("s1", own, restored, "stop", "start")
	s.run("cluster", "accept-access", "--yes")
	s.run("volume", "mkdir", "/later/new")
	s.expectRestore("s1", own, "error: the cluster has a leader")

	s.expectRestore("s2", "--rejoin", joined, "start")
	s.expectRestore("s3", "--rejoin", joined, "start")
	s.awaitVoters()
}

// The kills between two changes of the files are in TestReplacementSurvivesAKillAfterEachChange of package cluster.
func TestNodeRestoreSurvivesKills(t *testing.T) {
	s := newRestoreSite(t)
	s.stop("s2")
	s.stop("s3")
	s.awaitNoLeader()
	killAtEachStep := func(id string, args ...string) {
		t.Helper()
		for _, moment := range []string{"before stop", "after stop", "before start", "after start"} {
			if out, err := (&siteService{site: s, id: id, killAt: moment}).restore(args...); err != errKilled {
				t.Fatalf("on %s, %s: %v\n%s", id, moment, err, out)
			}
		}
	}

	killAtEachStep("s1", "--yes")
	if out, err := (&siteService{site: s, id: "s1"}).restore("--yes"); err != nil || !strings.Contains(out, "nothing was changed") {
		t.Fatalf("the last repeat: %v\n%s", err, out)
	}

	killAtEachStep("s2", "--rejoin")

	// The third node was killed before it had moved a file, and its machine has started again.
	s.commitReplacement("s3", "")
	s.start("s3")
	s.expectRestore("s3", "--rejoin", "moved the server's old files", "stop", "start")

	s.awaitVoters()
	for _, id := range s.ids {
		if kept := s.keptLogs(id); len(kept) != 1 {
			t.Errorf("%s has kept the logs %q, want its first one", id, kept)
		}
	}
	s.run("volume", "list", "/later")

	// A repeat without the source continues with the backup of the command that was killed.
	for _, id := range s.ids {
		s.stop(id)
	}
	s.commitReplacement("s1", s.backup())
	s.expectRestore("s1", "", "with s1 as its only metadata server", "start")
	if listed := s.run("volume", "list", "/"); !strings.Contains(listed, "kept") || strings.Contains(listed, "later") {
		t.Errorf("the cluster does not have the backup's metadata:\n%s", listed)
	}
}

// commitReplacement leaves the directory of a stopped server as a command that is killed after its commit does. Without a
// backup, that command is a rejoin.
func (s *serverSite) commitReplacement(id, backup string) {
	s.t.Helper()
	r, err := cluster.OpenReplacement(s.serverDir(id))
	if err != nil {
		s.t.Fatal(err)
	}
	staging, err := r.Stage()
	if err == nil && backup != "" {
		first, _, _ := strings.Cut(strings.TrimPrefix(s.flags[1], "--servers="), ",")
		err = run(s.ctx, []string{"cluster", "restore", backup, "--id=" + id, "--server=" + id + "=" + first, "--data=" + staging}, io.Discard, io.Discard)
	}
	if err := errors.Join(err, r.Commit(time.Now()), r.Close()); err != nil {
		s.t.Fatal(err)
	}
}

// Only a new restore can admit a drive that was declared lost, so the same command must not count as a repeat.
func TestNodeRestoreAgainForAReturnedDrive(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	t.Run("the same command", func(t *testing.T) { restoreAgainForAReturnedDrive(t, "--yes") })
	t.Run("as doctor advises", func(t *testing.T) { restoreAgainForAReturnedDrive(t, "--chunkservers", "3", "--yes") })
}

func restoreAgainForAReturnedDrive(t *testing.T, args ...string) {
	const restored = "with s1 as its only metadata server"
	s := newServerSite(t, "node", 1)
	leader := client.New(strings.TrimPrefix(s.flags[1], "--servers="))
	defer leader.HTTP.CloseIdleConnections()
	awaitResumption := func() {
		polltest.Await(t, "the copysets to resume", func() bool {
			restore, err := leader.ListRestoredAccess(s.ctx, client.RestoredAccessRequest{})
			return err == nil && restore.WaitingCopysets == 0
		})
	}
	s.run("volume", "create", "/v", "1G")

	// The site has no gateway, so the fences of an earlier restore give the replicas their first entries.
	s.stop("s1")
	s.expectRestore("s1", "--yes", restored, "start")
	awaitResumption()
	s.run("cluster", "accept-access", "--yes")
	s.run("snapshot", "create", "/v@s")

	s.stop("s1")
	for _, d := range s.drives {
		d.stop()
	}
	s.expectRestore("s1", "--yes", restored, "start")
	launch.Run(t, s.drives[0].role.Run)
	launch.Run(t, s.drives[1].role.Run)
	polltest.Await(t, "two drives to connect", func() bool { return len(connectedDrives(s.ctx, leader)) == 2 })
	for id := uint64(1); id <= 3; id++ {
		if !slices.Contains(connectedDrives(s.ctx, leader), id) {
			s.run("chunkserver", "remove", fmt.Sprint(id), "--lost")
		}
	}
	awaitResumption()
	s.expectRestore("s1", "--yes", "already has a complete restore")

	stopReturned := launch.Run(t, s.drives[2].role.Run)
	restoresAgain := func(f doctor.Finding) bool {
		return strings.Contains(f.Do, "on s1: localsnap node restore --chunkservers 3")
	}
	polltest.Await(t, "doctor to advise another restore", func() bool { return slices.ContainsFunc(s.findings(s.noRoles), restoresAgain) })

	// The cluster must wait for the returned drive, however much sooner the others connect.
	unit := &siteService{site: s, id: "s1", afterStop: stopReturned}
	if out, err := unit.restore(args...); err != nil || !strings.Contains(out, restored) {
		t.Fatalf("the second restore: %v\n%s", err, out)
	}
	polltest.Await(t, "two drives to connect again", func() bool { return len(connectedDrives(s.ctx, leader)) == 2 })
	if awaited := s.awaitedDrives(); awaited != 3 {
		t.Fatalf("the restore waits for %d drives, want 3", awaited)
	}

	launch.Run(t, s.drives[2].role.Run)
	polltest.Await(t, "all drives to connect", func() bool { return len(connectedDrives(s.ctx, leader)) == 3 })
	awaitResumption()
}

// awaitedDrives returns the number of drives for which the restored metadata waits.
func (s *serverSite) awaitedDrives() (awaited int) {
	s.run("cluster", "backup", s.backup())
	backup, err := os.ReadFile(s.backup())
	var content io.Reader
	if err == nil {
		content, err = fsm.Unpack(bytes.NewReader(backup))
	}
	if err == nil {
		err = fsm.CheckBackup(content, func(state *fsm.State) error {
			awaited = state.Awaited()
			return nil
		})
	}
	if err != nil {
		s.t.Fatal(err)
	}
	return awaited
}

// connectedDrives returns the IDs of the chunkservers that are connected to the leader.
func connectedDrives(ctx context.Context, c *client.Client) (ids []uint64) {
	reply, _ := c.ListChunkservers(ctx, client.ListChunkserversRequest{}) // the caller polls
	for _, cs := range reply.Chunkservers {
		if cs.Connected {
			ids = append(ids, cs.ID)
		}
	}
	return ids
}

func TestRestoreNamesItsChanges(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	s := newServerSite(t, "node", 1)
	s.run("volume", "create", "/v", "1G")
	s.run("snapshot", "create", "/v@s")
	s.run("clone", "create", "/v@s", "/job", "--expires-in=2h")
	s.run("cluster", "backup", s.backup())
	applyToBackup(t, s.backup(), fsm.SetAddress{IP: netip.MustParseAddr("192.0.2.50")}, fsm.AllowClient{Network: netip.MustParsePrefix("192.0.2.20/32"), For: "ann"})
	s.stop("s1")
	s.expectRestore("s1", s.backup()+" --yes", "with s1 as its only metadata server", "start")

	s.expectRefusal("1 clone will no longer expire: /job", "cluster", "accept-access")
	s.run("cluster", "accept-access", "--yes")

	const allow = "localsnap cluster address allow 192.0.2.20 --as ann"
	s.expectRefusal(allow, "doctor", s.noRoles)
	s.run("cluster", "address", "remove")
	if s.advises(allow) {
		t.Error("doctor still names the address after its removal")
	}
}

// applyToBackup changes a backup. Only installed nodes could set an address in the cluster itself.
func applyToBackup(t *testing.T, path string, commands ...fsm.Command) {
	t.Helper()
	check := func(err error) {
		if err != nil {
			t.Fatal(err)
		}
	}
	saved, err := os.ReadFile(path)
	check(err)
	content, err := fsm.Unpack(bytes.NewReader(saved))
	check(err)
	state, err := fsm.OpenBackup(path, content)
	check(err)
	defer state.Discard()

	for _, c := range commands {
		check(state.Apply([]fsm.LogEntry{{Index: state.Applied() + 1, Data: fsm.Encode(c, fsm.Format)}})[0].Err)
	}

	var changed bytes.Buffer
	check(state.Backup(&changed))
	check(os.WriteFile(path, changed.Bytes(), 0o600))
}

func TestNodeRestoreChecksTheMachine(t *testing.T) {
	t.Parallel()
	const server = "LOCALSNAP_NODE=--id=m1 --address=127.0.0.1"
	for _, c := range []struct{ conf, mountPoint, args, want string }{
		{"", "", "--yes", "describes no node"},
		{server + " --role=gateway --servers=127.0.0.1:1", "", "--yes", "has no metadata server"},
		{server + " --bootstrap", "", "--rejoin", "remove that flag first"},
		{server, "/not/mounted", "--yes", "nothing is mounted at /not/mounted"},
		{server, "", "--rejoin", "knows no other metadata server"},
		{server, "", "--rejoin --salvage", "--rejoin restores nothing"},
		{server, "", "--yes", "has no metadata: run this command"},
	} {
		s := &serverSite{administrator: &administrator{t: t, ctx: t.Context()}, dir: t.TempDir()}
		dir := filepath.Join(s.dir, "m1")
		err := errors.Join(os.MkdirAll(filepath.Join(dir, "node"), 0o700), os.WriteFile(filepath.Join(dir, "node.conf"), []byte(c.conf), 0o600),
			os.WriteFile(filepath.Join(dir, "node", "server-mount"), []byte(c.mountPoint), 0o600))
		if err != nil {
			t.Fatal(err)
		}
		s.expectRestore("m1", c.args, c.want)
	}
}
