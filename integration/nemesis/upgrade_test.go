package nemesis

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/fsm"
	"github.com/localsnap/localsnap/integration/internal/balancer"
	"github.com/localsnap/localsnap/integration/testkit/polltest"
)

// An upgrade stops before the last server, goes back, and is then completed, one process at a time. The balancer gets
// its new file last. All the while, disks and jobs that the previous version has started with a token are in use, and keyed requests
// are refused.
func TestUpgradeWithTokens(t *testing.T) {
	if *previous == "" {
		t.Skip("runs with make chaos")
	}
	needNamespaces(t)
	old, current := os.Getenv(previousVariable), os.Getenv(binaryVariable)
	u := beginUpgrade(t, old)
	oldFormat := u.format()
	lacksLocalWrites := oldFormat < 14
	allButOneServer := u.processes()[1:]

	t.Log("== all but one server are upgraded, and so is the outsider")
	u.replace(current, allButOneServer)
	u.install(current)
	u.sh("kill_worker && progresses", "start_disk new", "check_snapshot old2")
	u.sh("localsnap run $driver /jobs/copied --mount /srv/job --local-dir local --save -- true 2>said")
	if lacksLocalWrites {
		u.sh("grep 'does not write locally.*format' said")
	} else {
		u.sh("! grep 'does not write locally' said")
	}
	u.checkServers(oldFormat)

	t.Log("== they go back")
	u.replace(old, allButOneServer)
	u.checkServers(oldFormat)

	t.Log("== all are upgraded")
	u.replace(current, u.servers[:1])
	u.checkServers(oldFormat)
	u.replace(current, allButOneServer)
	polltest.AwaitWithin(t, patient, "the new format", func() bool { return u.format() == fsm.Format })
	u.checkServers(fsm.Format)

	t.Log("== the balancer gets its new file, and the servers restart behind it")
	u.setup.Deploy = currentDeploy
	u.balancer.kill()
	u.launchBalancer()
	u.sh("progresses")
	u.replace(current, u.servers)
	u.checkServers(fsm.Format)

	t.Log("== the disks have all their data")
	u.sh(
		"progresses && end_jobs && stop_disks && no_relay",
		"localsnap snapshot create /old1@image && localsnap run $driver /old1 --mount /srv/job -- diff -r copies/old1 /srv/job/files",
	)

	t.Log("== both versions share the runner")
	saveLocalDraft := "old detach /srv/local --save"
	if lacksLocalWrites {
		saveLocalDraft = "! old detach /srv/local --save && localsnap detach /srv/local --save"
	}
	u.sh(
		fmt.Sprintf("old() { %q \"$@\"; }", old),
		"localsnap run /jobs/copied --mount /srv/local --local-dir local --save --background --expires-in 1h && echo local >/srv/local/file",
		"old run $driver /jobs/copied --mount /srv/job -- true && ! old run $driver /jobs/copied --mount /srv/local -- true",
		saveLocalDraft,
		"old run $driver /jobs/copied --mount /srv/job -- grep local /srv/job/file",
	)
	u.story.end()
}

// An upgrade is a fleet with the load of a story, of an outsider's disks, and of refused requests.
type upgrade struct {
	*outsider
	story    *story
	refusals *refusalLog
}

// beginUpgrade starts a fleet, its balancer and the load, all with the files of the previous version.
func beginUpgrade(t *testing.T, program string) *upgrade {
	s := begin(t, layout{chunkservers: 3, gateways: 1, reconnect: true, program: program}, 8)
	s.access = "--socket=" + filepath.Join(s.servers[0].dir, "admin.sock")
	s.deploy = filepath.Dir(previousBalancerConfig(t))
	u := &upgrade{outsider: newOutsider(s.fleet, balancer.HAProxy), story: s}

	u.putFile("load", u.readFile("testdata/upgrade.sh"))
	u.install(program)
	u.sh(". ./load", "start_disk old1", "start_disk old2", "start_jobs")

	u.refusals = newRefusalLog(u.outsider)
	u.refusals.sendEach()
	return u
}

// install replaces the outsider's binary as a package would. Its running processes keep the old one.
func (u *upgrade) install(program string) {
	u.sh(fmt.Sprintf("mkdir -p bin && cp %q bin/next && mv bin/next bin/localsnap && PATH=$PWD/bin:$PATH", program))
}

// replace restarts some processes with another binary, and checks after each one that all disks still work.
func (u *upgrade) replace(program string, processes []*process) {
	u.t.Helper()
	stopRefusals := u.refusals.keepSending()
	defer stopRefusals()

	for _, p := range processes {
		p.program = program
		u.story.survives(p.name+" is restarted", silenceLimit, p.restart, u.awaitServers)
		u.sh("progresses")
	}
}

// checkServers makes each server the leader in turn. A leader answers a retry from its own state, so the retries compare
// what the servers have stored. Their digests would do so only every ten minutes, and when the format rises.
func (u *upgrade) checkServers(format uint64) {
	u.t.Helper()
	for _, s := range u.servers {
		polltest.AwaitWithin(u.t, patient, s.name+" to lead", func() bool {
			_ = u.api.TransferLeadership(u.t.Context(), client.TransferLeadershipRequest{ID: s.name}) // the next line checks the result
			return u.leader() == s
		})
		u.refusals.sendEach()
		u.refusals.retryAll(s.name)
	}

	reply, err := u.api.ListServers(u.t.Context(), client.ListServersRequest{})
	must(u.t, err)
	if slices.ContainsFunc(reply.Servers, func(s client.Server) bool { return s.Fault != "" }) {
		u.t.Fatalf("a server has a fault: %+v", reply.Servers)
	}
	if got := u.format(); got != format {
		u.t.Fatalf("the format is %d, want %d", got, format)
	}
	u.allRun()
}
