package main

import (
	"context"
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"io"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/api/doctor"
	"github.com/localsnap/localsnap/api/overview"
	"github.com/localsnap/localsnap/cluster/address"
	"github.com/localsnap/localsnap/cmd/role"
	"github.com/localsnap/localsnap/integration/testkit/polltest"
	"github.com/localsnap/localsnap/integration/testkit/tier"
	"github.com/localsnap/localsnap/internal/launch"
)

// TestDoctorAdviceWorks runs every localsnap command that doctor can advise against a
// real cluster. It takes the list from doctor's source, so it fails for new advice until
// that is added here.
func TestDoctorAdviceWorks(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	ctx, cancel := context.WithTimeout(t.Context(), 3*time.Minute)
	defer cancel()
	dir, port := t.TempDir(), freePorts(t)
	var members []address.Member
	var servers []address.Server
	for i := range 3 {
		servers = append(servers, address.Server{HostPort: address.Loopback(port + i)})
		members = append(members, address.Member{ID: fmt.Sprint("s", i+1), At: servers[i]})
	}
	o := &administrator{t: t, ctx: ctx, untried: advisableCommands(t), noRoles: "--data=" + t.TempDir(),
		flags: []string{"--user=root", "--servers=" + strings.Join(address.Texts(servers), ",")}}
	stop := make(map[string]func())
	for _, m := range members {
		stop[m.ID] = launch.Run(t, (&role.Server{ID: m.ID, Members: members, Dir: filepath.Join(dir, m.ID)}).Run)
	}
	startChunkserver := func(id int) { // waits for it to register, so that IDs are assigned in order
		name := fmt.Sprint("c", id)
		c := role.Chunkserver{Dir: filepath.Join(dir, name), Listen: address.Loopback(port + 30 + id), Servers: servers, Store: smallStore}
		stop[name] = launch.Run(t, c.Run)
		polltest.Await(t, name+" to register", func() bool { return strings.Count(o.run("chunkserver", "list"), "connected") == id })
	}
	for id := 1; id <= 3; id++ {
		startChunkserver(id)
	}

	// Commands that only show something.
	o.run("copyset", "list", "--wait")
	o.run("volume", "create", "/v", "1G")
	disk := strings.TrimSpace(o.run("reservation", "create", "/v"))
	for _, command := range []string{
		"localsnap cert node --help", "localsnap chunkserver serve --help", "localsnap node serve --help", "localsnap gateway --help",
		"localsnap chunkserver list", "localsnap reservation list", "localsnap reservation list --user root", "localsnap schedule list --late",
		"localsnap snapshot list --all", "localsnap volume list /RecycleBin", "localsnap top", "localsnap status", "localsnap user list",
		"localsnap pool list", "localsnap pool set --help", "localsnap chunkserver limit --help", "localsnap cluster restore --help",
		"localsnap notify show", "localsnap notify remove --heartbeat", "localsnap backup restore --help", "localsnap backup create --help",
	} {
		o.follow(command)
	}
	o.run(append(o.cover("localsnap clone expire VOLUME --never")[:2], "/v", "--never")...)
	o.run(append(o.cover("localsnap clone list VOLUME --user root")[:2], "/v")...)
	o.run(append(o.cover("localsnap clone flatten CLONE --user root")[:2], "/v")...)
	o.follow("localsnap quota set --help")
	o.run("volume", "create", "/images", "1G")
	o.run("image", "enable", "/images@first")
	o.run(append(o.cover("localsnap image confirm VOLUME")[:2], "/images@first")...)
	o.run(append(o.cover("localsnap image confirm VOLUME --current")[:2], "/images", "--current")...)
	o.run(append(o.cover("localsnap run VOLUME --fresh --save"), "--help")...) // it needs root
	o.run("image", "disable", "/images")                                       // the backups below have no gateway, which that of an image needs
	o.run(append(o.cover("localsnap cluster backup FILE")[:2], filepath.Join(dir, "metadata"))...)
	o.run(append(o.cover("localsnap doctor"), o.noRoles)...)
	o.run(append(o.cover("localsnap doctor --bundle report")[:2], filepath.Join(dir, "report.tar.gz"), o.noRoles)...)

	for _, do := range []doctor.Verb{doctor.AcceptLoss, doctor.Recreate} { // package nemesis runs them after a loss
		o.follow("localsnap copyset %s %s", string(do), "--help")
	}

	o.run(append(o.cover("localsnap copyset accept-loss --volume"), "/v", "--help")...) // package role runs it after corruption
	o.run(append(o.cover("localsnap notify set --heartbeat URL"), "--help")...)

	for _, flag := range []string{"--cancel", "--adopt"} { // package role runs both on real moves
		o.run(append(o.cover("localsnap volume move"), "/v", flag)...)
	}

	// The advice for objects that a restore has affected. TestRescueCommand rescues a real one.
	for _, command := range []string{
		"localsnap volume rescue VOLUME --user root", "localsnap volume rescue VOLUME",
		"localsnap volume delete VOLUME --user root",
		"localsnap volume restore /RecycleBin/NAME --user root", "localsnap volume delete /RecycleBin/NAME --user root",
	} {
		o.run(append(o.cover(command), "--help")...)
	}
	for _, command := range []string{"localsnap snapshot rollback VOLUME", "localsnap snapshot delete VOLUME"} {
		o.run(append(o.cover(command)[:2], "/v@s", "--help")...)
	}

	// The advice for a full pool. TestFullPool in package integration runs the commands that need root.
	o.follow("localsnap volume space %s", "/v")
	o.run("snapshot", "create", "/v@s")
	o.follow("localsnap snapshot delete %s", "/v@s")
	o.follow("localsnap volume move %s --cancel", "/v")
	o.run(append(o.cover("localsnap volume move %s --pool %s", "/v", "default"), "--help")...) // a move needs a gateway
	for _, command := range []string{"localsnap volume delete %s", "localsnap volume delete --now %s"} {
		o.run("volume", "create", "/unneeded", "1G")
		o.follow(command, "/unneeded")
	}
	o.cover("localsnap reservation delete %s") // it runs after the restore below
	for _, command := range []string{"localsnap attach %s", "localsnap detach --force %s"} {
		o.run(append(o.cover(command), "--help")...)
	}

	// The advice for nodes is only parsed here. TestAdviceForNodes in package integration follows it.
	o.follow("localsnap drive list")
	o.follow("localsnap node list")
	o.run(append(o.cover("localsnap node set --storage-address ADDRESS")[:2], "--help")...) // package nemesis runs it
	for _, command := range []string{
		"localsnap drive remove %s", "localsnap drive remove %s --cancel", "localsnap node maintenance %s --end", "localsnap node retire %s --dead",
		"localsnap node retire %s --cancel", "localsnap node token %s --replace --address ADDRESS", "localsnap node join",
		"localsnap cluster restart", "localsnap cluster restart --cancel", "localsnap drive remove %s --confirm",
	} {
		o.run(append(o.cover(command), "--help")...)
	}
	o.run(append(o.cover("localsnap drive add DEVICE --wipe --class NAME"), "--help")...)
	o.cover("localsnap drive journal %s") // TestJournalFaults runs it
	o.follow("localsnap drive journal --help")
	o.cover("localsnap drive add DEVICE") // these two need root and a device
	o.cover("localsnap drive replace %s DEVICE")

	// Backups. The volume is empty, so its backup needs no gateway.
	repository := t.TempDir()
	o.run(append(o.cover("localsnap backup create --all REPOSITORY")[:3], repository, "--init", "--gateway="+filepath.Join(dir, "none"))...)
	o.run(append(o.cover("localsnap backup restore --all REPOSITORY")[:3], "--help")...)       // TestSiteRecovery runs it
	o.run(append(o.cover("localsnap backup prune REPOSITORY --accept-vanished"), "--help")...) // the script mistakes.txtar runs it
	o.run(append(o.cover("localsnap backup expect PATH AGE")[:2], "/v", "never")...)
	o.run(append(o.cover("localsnap backup create --all --full REPOSITORY")[:4], "--help")...) // a comparison needs a gateway
	o.follow("localsnap volume list -r")
	o.run(append(o.cover("localsnap backup job set"), "nightly", repository, "--repositories="+filepath.Join(dir, "repositories.conf"))...)
	o.follow("localsnap backup job set --help")
	o.run("backup", "job", "pause", "nightly")
	o.run(append(o.cover("localsnap backup job resume"), "nightly")...)
	o.run(append(o.cover("localsnap backup job run"), "nightly", "--no-wait")...)
	o.run(append(o.cover("localsnap backup job list"), "nightly")...)

	// A drain that cannot finish is canceled, and one that can ends in a removal.
	o.follow("localsnap chunkserver drain %s", "1")
	o.followAdvised("localsnap chunkserver drain --cancel %s", "1")
	startChunkserver(4)
	o.follow("localsnap chunkserver drain %s", "4")
	o.follow("localsnap chunkserver drain %s --confirm", "4")
	o.awaitAdvice("localsnap chunkserver remove 4")
	stop["c4"]()
	o.follow("localsnap chunkserver remove %s", "4")

	o.cover("localsnap cluster restore %s --id %s --server %s --data %s") // TestAdviceReplacesDamagedServer runs it

	for _, command := range []string{ // that test and TestAdviceAfterABug run these too
		"localsnap node restore", "localsnap node restore --rejoin", "localsnap node restore --salvage", "localsnap node restore BACKUP",
		"localsnap node restore --before-entry %d",
	} {
		o.cover(command)
	}

	// A metadata server is lost.
	stop["s3"]()
	o.followAdvised("localsnap cluster remove-dead %s", "s3")

	// All servers and chunkserver 3 are lost, and the restore expects one chunkserver too many.
	backup, restored := filepath.Join(dir, "backup"), filepath.Join(dir, "restored")
	o.run("cluster", "backup", backup)
	for _, name := range []string{"s1", "s2", "c3"} {
		stop[name]()
	}
	o.follow("localsnap cluster restore %s --dry-run", backup)
	o.run("cluster", "restore", backup, "--data", restored, "--id=s1", "--server=s1="+servers[0].String(), "--chunkservers=4")
	launch.Run(t, (&role.Server{ID: "s1", Members: members[:1], Dir: restored}).Run)
	o.followAdvised("localsnap chunkserver remove %s --lost", "3")
	o.followAdvised("localsnap chunkserver remove %s --lost", "0")
	polltest.Await(t, "the copysets to adopt the remaining replicas", func() bool {
		var sets []client.Copyset
		if err := json.Unmarshal([]byte(o.run("copyset", "list", "--json")), &sets); err != nil {
			t.Fatal(err)
		}
		return len(sets) > 0 && !slices.ContainsFunc(sets, func(s client.Copyset) bool { return len(s.Members) == 0 })
	})
	o.expectRefusal("localsnap cluster accept-access", "doctor", o.noRoles)
	o.run("cluster", "accept-access", "--yes")
	o.follow("localsnap pool set %s --confirm", "default")
	o.follow("localsnap pool set %s --class %s --confirm", "default", "default")
	o.follow("localsnap copyset discard --confirm")
	o.followAdvised("localsnap reservation take-over %s --user root", disk)
	o.follow("localsnap reservation delete %s --user root", disk)
	o.run(append(o.cover("localsnap reservation delete disk:UUID")[:2], "--help")...)

	// A dev cluster is started.
	port = freePorts(t)
	args := append(o.cover("localsnap dev --data %s", filepath.Join(dir, "dev")), fmt.Sprint("--api-port=", port), fmt.Sprint("--nbd-port=", port+40))
	launch.Run(t, func(ctx context.Context) error { return run(ctx, args, io.Discard, io.Discard) })
	o.flags = []string{"--servers=" + address.Loopback(port).String()}
	o.run("copyset", "list", "--wait")

	o.follow("localsnap pool set %s --replicas 3", "default")
	o.follow("localsnap cluster address show")
	o.run(append(o.cover("localsnap cluster address set"), "--help")...) // TestAddress in package integration runs it
	o.follow("localsnap cluster address remove")
	o.cover("localsnap cluster address set %s") // TestDoctorLeadsFromLostQuorum in package integration runs these two
	o.cover("localsnap cluster address allow %s --as %s")

	// The advice for a token comes last, because the cluster then needs authentication.
	o.flags = []string{"--socket=" + filepath.Join(dir, "dev", "server1", "admin.sock")}
	secret := strings.TrimSpace(o.run(append(o.cover("localsnap token create %s --expires %dd", "k8s")[:4], "90d")...))
	o.follow("localsnap token revoke %s", fmt.Sprintf("%.8x", sha256.Sum256([]byte(secret))))
	secret = strings.TrimSpace(o.run("token", "create", "cloud", "--expires", "90d", "--for-users=t-*"))
	o.follow("localsnap token revoke %s --keep-issued", fmt.Sprintf("%.8x", sha256.Sum256([]byte(secret))))
	o.follow("localsnap cluster accept-access")

	for command := range o.untried {
		t.Errorf("doctor can advise %q, which this test does not run", command)
	}
}

// advisableCommands returns the localsnap commands in the string literals of package doctor.
func advisableCommands(t *testing.T) map[string]bool {
	paths, err := filepath.Glob("../../api/doctor/*.go")
	if err != nil {
		t.Fatal(err)
	}
	command := regexp.MustCompile(`localsnap( [\w%/:=-]+)+`)
	commands := make(map[string]bool)
	for _, path := range paths {
		if strings.HasSuffix(path, "_test.go") {
			continue
		}
		file, err := parser.ParseFile(token.NewFileSet(), path, nil, 0)
		if err != nil {
			t.Fatal(err)
		}
		for node := range ast.Preorder(file) {
			if literal, ok := node.(*ast.BasicLit); ok {
				for _, c := range command.FindAllString(literal.Value, -1) {
					commands[c] = true
				}
			}
		}
	}
	if len(commands) == 0 {
		t.Fatal("found no commands in package doctor")
	}
	return commands
}

// An administrator runs command lines and records which of doctor's commands it has tried.
type administrator struct {
	t       *testing.T
	ctx     context.Context
	flags   []string        // appended to each command, to select the cluster
	noRoles string          // flag that keeps doctor from examining this machine
	untried map[string]bool // format strings from advisableCommands
}

// run retries a command until it succeeds, and returns its output.
func (o *administrator) run(args ...string) string {
	o.t.Helper()
	if !slices.Contains(args, "--help") {
		args = slices.Concat(args, o.flags)
	}
	for previous := ""; ; time.Sleep(50 * time.Millisecond) {
		var stdout, stderr strings.Builder
		code := execute(o.ctx, args, &stdout, &stderr)
		if code == 0 {
			return stdout.String()
		}
		output := stdout.String() + stderr.String()
		if code == exitUsage || o.ctx.Err() != nil {
			o.t.Fatalf("%q: exit code %d: %s\nprevious attempt: %s", args, code, output, previous)
		}
		previous = output
	}
}

// cover marks one of doctor's commands as tried and returns its arguments.
func (o *administrator) cover(command string, operands ...string) []string {
	delete(o.untried, command)
	args := strings.Fields(command)[1:]
	for _, operand := range operands {
		args[slices.Index(args, "%s")] = operand
	}
	return args
}

// follow runs one of doctor's commands.
func (o *administrator) follow(command string, operands ...string) {
	o.t.Helper()
	o.run(o.cover(command, operands...)...)
}

// followAdvised waits until doctor advises a command, runs it, and waits until the advice is gone.
func (o *administrator) followAdvised(command, operand string) {
	o.t.Helper()
	line := strings.Replace(command, "%s", operand, 1)
	o.awaitAdvice(line)
	o.follow(command, operand)
	polltest.Await(o.t, "doctor to stop advising "+line, func() bool { return !o.advises(line) })
}

func (o *administrator) awaitAdvice(line string) {
	o.t.Helper()
	polltest.Await(o.t, "doctor to advise "+line, func() bool { return o.advises(line) })
}

// advises reports whether doctor's advice contains line. It drops the leader's history from the evidence,
// because doctor otherwise withholds destructive steps for a minute.
func (o *administrator) advises(line string) bool {
	servers := strings.TrimPrefix(o.flags[len(o.flags)-1], "--servers=")
	c := client.New(strings.Split(servers, ",")...)
	defer c.HTTP.CloseIdleConnections()
	ctx, cancel := context.WithTimeout(o.ctx, examineTime)
	defer cancel()
	evidence := overview.Ask(ctx, c)
	evidence.Watch = nil
	return slices.ContainsFunc(doctor.Judge(evidence), func(f doctor.Finding) bool { return strings.Contains(f.Do, line) })
}
