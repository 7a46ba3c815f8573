package main

import (
	"context"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/google/uuid"
	"github.com/rogpeppe/go-internal/testscript"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/chunkserver/store"
	"github.com/localsnap/localsnap/cmd/role"
	"github.com/localsnap/localsnap/integration/testkit/polltest"
	"github.com/localsnap/localsnap/integration/testkit/testneed"
	"github.com/localsnap/localsnap/integration/testkit/tier"
	"github.com/localsnap/localsnap/internal/launch"
)

// TestScripts runs the scripts in testdata against one shared cluster. Each script
// uses the cluster directory of its own name. The extra script commands are:
//
//	localsnap ARG...        succeeds
//	fails CODE ARG...       localsnap exits with CODE
//	needs NAME...           skips the script without these programs; the name root stands for that user
//	remember NAME PATTERN   sets $NAME to what the pattern matches in the output
//	closed VOLUME           waits until the cluster knows that no client has VOLUME open
//	scheduled VOLUME        waits for the first run of the schedule of VOLUME
func TestScripts(t *testing.T) {
	scripts := scriptsIn(t, "testdata")
	if tier.Quick() {
		scripts = []string{"testdata/newcomer.txtar", "testdata/snapshot.txtar", "testdata/undo.txtar"}
	}
	runScripts(t, scripts...)
}

// TestScriptsAlone gives each script a cluster of its own. These scripts change or list the whole cluster: its
// pools, events, schedules or standby volumes.
func TestScriptsAlone(t *testing.T) {
	tier.Full(t)
	for _, script := range scriptsIn(t, "testdata/alone") {
		t.Run(filepath.Base(script), func(t *testing.T) { runScripts(t, script) })
	}
}

func scriptsIn(t *testing.T, dir string) []string {
	scripts, err := filepath.Glob(dir + "/*.txtar")
	if err != nil || len(scripts) == 0 {
		t.Fatalf("%s has no scripts: %v", dir, err)
	}
	return scripts
}

// startDev runs a cluster until the test ends.
func startDev(t *testing.T) *role.Dev {
	d := &role.Dev{Dir: t.TempDir(), APIPort: freePorts(t), Version: version, Store: smallStore}
	d.NBDPort = d.APIPort + 40
	launch.Ready(t, &d.Ready, d.Run)
	return d
}

func runScripts(t *testing.T, scripts ...string) {
	d := startDev(t)
	server := d.Present()[0].String()
	users := client.New(server)
	defer users.HTTP.CloseIdleConnections()
	t.Setenv("LOCALSNAP_SERVERS", server)
	t.Setenv("LOCALSNAP_USER", "ann")
	t.Setenv("LOCALSNAP_GATEWAY", d.Socket)
	t.Setenv("LOCALSNAP_DISKS", t.TempDir())
	for _, script := range scripts {
		name := strings.TrimSuffix(filepath.Base(script), ".txtar")
		if err := users.CreateDir(t.Context(), client.CreateDirRequest{User: "ann", File: "/" + name}); err != nil {
			t.Fatal(err)
		}
	}
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	polltest.Await(t, "a new cluster to know reservations, and what volumes take", func() bool {
		quota, err := users.GetQuota(ctx, client.QuotaRequest{User: "ann"})
		return err == nil && quota.Quota.Used != nil && users.DeleteReservation(ctx, client.DeleteReservationRequest{User: "ann", UUID: uuid.NewString()}) == nil
	})
	testscript.Run(t, testscript.Params{
		Files:           scripts,
		ContinueOnError: true,
		Setup: func(env *testscript.Env) error {
			env.Values[scriptTest{}] = env.T()
			env.Setenv("SOCKET", d.Socket)
			env.Setenv("LONGEST", strings.Repeat("n", 255)) // name that a volume can have
			return nil
		},
		Cmds: map[string]func(*testscript.TestScript, bool, []string){
			"localsnap": func(ts *testscript.TestScript, neg bool, args []string) {
				if neg {
					ts.Fatalf("say which code: fails CODE %v", args)
				}
				expect(ts, "0", args)
			},
			"fails": func(ts *testscript.TestScript, neg bool, args []string) {
				if neg || len(args) < 1 {
					ts.Fatalf("usage: fails CODE ARG...")
				}
				expect(ts, args[0], args[1:])
			},
			"needs":    needs,
			"remember": remember,
			"scheduled": func(ts *testscript.TestScript, _ bool, args []string) {
				ts.Check(awaitScheduled(users, args[0]))
			},
			"closed": func(ts *testscript.TestScript, _ bool, args []string) {
				ts.Check(awaitClosed(users, args[0]))
			},
		},
	})
}

// scriptTest is the key under which a script stores its test.
type scriptTest struct{}

func needs(ts *testscript.TestScript, _ bool, names []string) {
	t := ts.Value(scriptTest{}).(testing.TB)
	for _, name := range names {
		if name == "root" {
			testneed.Root(t)
		} else {
			testneed.Programs(t, name)
		}
	}
}

// awaitClosed waits until a volume has no attachment. An NBD client exits before its gateway has told the leader.
func awaitClosed(api *client.Client, volume string) error {
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	defer api.HTTP.CloseIdleConnections()

	for {
		reply, err := api.GetAttachments(ctx, client.VolumeAttachmentsRequest{User: "ann", File: volume})
		if err != nil || len(reply.Attachments) == 0 {
			return err
		}
		time.Sleep(10 * time.Millisecond)
	}
}

// awaitScheduled waits until a volume's schedule has run. The leader starts the first run after its reply.
func awaitScheduled(api *client.Client, volume string) error {
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	defer api.HTTP.CloseIdleConnections()

	hasRun := func(s client.Schedule) bool { return s.File == volume && s.Last != 0 }
	for {
		reply, err := api.GetSchedules(ctx, client.SchedulesRequest{User: "ann"})
		if err != nil || slices.ContainsFunc(reply.Schedules, hasRun) {
			return err
		}
		time.Sleep(10 * time.Millisecond)
	}
}

// smallStore uses small journal segments so that chunkservers start quickly.
var smallStore = store.Options{SegmentBytes: 2 << 20}

// freePorts returns the first of 50 ports that are free.
func freePorts(t *testing.T) int {
	t.Helper()
	first, err := launch.FreePorts()
	if err != nil {
		t.Fatal(err)
	}
	return first
}

// expect runs a command line and checks its exit code.
func expect(ts *testscript.TestScript, code string, args []string) {
	if got := execute(context.Background(), args, ts.Stdout(), ts.Stderr()); strconv.Itoa(got) != code {
		ts.Fatalf("exit code %d, want %s", got, code)
	}
}

func remember(ts *testscript.TestScript, neg bool, args []string) {
	if neg || len(args) != 2 {
		ts.Fatalf("usage: remember NAME PATTERN")
	}
	pattern, err := regexp.Compile(args[1])
	ts.Check(err)
	found := pattern.FindString(ts.ReadFile("stdout"))
	if found == "" {
		ts.Fatalf("no match of %s", args[1])
	}
	ts.Setenv(args[0], found)
}
