package main

import (
	"bytes"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"io"
	"math"
	"math/rand/v2"
	"net/http"
	"net/url"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"golang.org/x/sync/errgroup"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/chunkserver/nbd"
	"github.com/localsnap/localsnap/integration/testkit/testseed"
	"github.com/localsnap/localsnap/integration/testkit/tier"
	"github.com/localsnap/localsnap/internal/quote"
)

var (
	extremesSeed = testseed.Flag("extremes-seed", "seed of the names in TestExtremeValues")
	extremesFull = flag.Bool("extremes-full", false, "make TestExtremeValues reach the limits of all quantities, which takes minutes")
)

// A plain user stores extreme but accepted values in every field. Then every command that shows or backs
// up users' objects, and every page, must work for an administrator, and so must a standby site.
//
// The test is not parallel. Its two clusters run in this process, and status fails while they have no leader.
// On a busy machine, further clusters in the process would delay their heartbeats.
func TestExtremeValues(t *testing.T) {
	if tier.Short() {
		t.Skip("long")
	}
	t.Log("seed", *extremesSeed)
	a, b := newExtremeSite(t), newExtremeSite(t)
	u := &extremeUser{site: a, random: rand.New(rand.NewPCG(*extremesSeed, 0))}
	u.storeAll()
	a.run("volume", "create", "/db", "1G", "--user=ann")

	repository, image := t.TempDir(), filepath.Join(t.TempDir(), "image.raw")
	a.run("backup", "create", "--all", repository, "--init")
	a.run("volume", "create", u.dir+"/g", "1G")
	a.run("image", "enable", u.dir+"/g")
	a.showAll(u)
	a.run("volume", "export", u.snapshot, image)
	a.run("volume", "import", image, u.dir+"/i")
	a.run("cluster", "backup", filepath.Join(t.TempDir(), "metadata"))
	a.run("backup", "restore", repository, u.volume+"@latest", u.dir+"/r")
	for _, format := range []string{"--json=false", "--json"} {
		a.execute("backup", "list", repository, format)
		a.execute("backup", "verify", repository, format)
		a.execute("backup", "prune", repository, "--keep=1", format)
	}
	b.run("backup", "restore", "--all", "--follow", repository)
	b.run("backup", "failover", "--json")
	b.run("volume", "show", "/db")
	var restored volumeDetails
	b.must(json.Unmarshal([]byte(b.run("volume", "show", u.volume, "--json")), &restored))
	if restored.Label != u.label || restored.User != u.name {
		t.Errorf("the restored volume is %+v", restored.FileInfo)
	}
	a.run("backup", "failover", "--json") // of the user's own standby volume
	a.run("pool", "create", "other", "--replicas=1")
	a.run("volume", "move", u.dir+"/r", "--pool=other", "--gateway="+a.gateway)
}

// extremeSite is a cluster, and its administrator.
type extremeSite struct {
	t       *testing.T
	server  string
	gateway string
	api     *client.Client
	ran     map[string]bool // commands, by their first two and three arguments
}

func newExtremeSite(t *testing.T) *extremeSite {
	d := startDev(t)
	server := d.Present()[0].String()
	api := client.New(server)
	t.Cleanup(api.HTTP.CloseIdleConnections)
	return &extremeSite{t: t, server: server, gateway: d.Socket, api: api, ran: make(map[string]bool)}
}

func (s *extremeSite) must(errs ...error) {
	s.t.Helper()
	if err := errors.Join(errs...); err != nil {
		s.t.Fatalf("%.2000v", err)
	}
}

// run runs a command as the administrator of the cluster.
func (s *extremeSite) run(args ...string) string {
	s.t.Helper()
	flags := []string{"--servers=" + s.server}
	if !slices.Contains(args, "--user=ann") {
		flags = append(flags, "--user=root")
	}
	if args[0] == "backup" && args[1] != "failover" && args[1] != "job" || slices.Contains(args, "import") || slices.Contains(args, "export") {
		flags = append(flags, "--gateway="+s.gateway)
	}
	return s.execute(append(args, flags...)...)
}

// execute runs a command, which must succeed and print no invisible character. It returns the output.
func (s *extremeSite) execute(args ...string) string {
	s.t.Helper()
	s.ran[args[0]+" "+args[1]] = true
	s.ran[strings.Join(args[:min(3, len(args))], " ")] = true
	var stdout, stderr bytes.Buffer
	code := execute(s.t.Context(), args, &stdout, &stderr)
	output := stdout.String() + stderr.String()
	findings := args[0] == "doctor" && stdout.Len() > 0 // it may find fault with the machine that runs the test
	switch {
	case code != 0 && !findings:
		s.t.Errorf("%.40q: exit code %d: %s", args, code, abridged(stderr.String()))
	case quote.Text(output) != output:
		s.t.Errorf("%.40q prints invisible characters", args)
	case slices.Contains(args, "--json") && !json.Valid(stdout.Bytes()):
		s.t.Errorf("%.40q prints invalid JSON", args)
	}
	return stdout.String()
}

// abridged returns the start and the end of a long text.
func abridged(text string) string {
	if len(text) > 600 {
		return text[:300] + "..." + text[len(text)-300:]
	}
	return text
}

// showAll runs each command that lists or shows objects of the cluster, and requests each page.
func (s *extremeSite) showAll(u *extremeUser) {
	for _, args := range [][]string{
		{"volume", "list", "-r"}, {"volume", "list", client.RecycleBin}, {"volume", "show", u.volume}, {"volume", "show", u.clone},
		{"volume", "space", u.volume}, {"snapshot", "list", "--all"}, {"snapshot", "list", u.volume}, {"snapshot", "show", u.snapshot},
		{"snapshot", "diff", u.snapshot}, {"clone", "list", u.volume}, {"task", "list", "--all"}, {"task", "show", u.task},
		{"image", "list"}, {"schedule", "list"}, {"reservation", "list"}, {"quota", "list"}, {"token", "list"}, {"pool", "list"}, {"node", "list"},
		{"drive", "list"}, {"notify", "show"}, {"backup", "job", "list"}, {"group", "list"}, {"user", "list"},
		{"copyset", "list"}, {"chunkserver", "list"}, {"cluster", "status"}, {"cluster", "address", "show"},
		{"status"}, {"top", "--once"}, {"doctor", "--data=" + s.t.TempDir()},
	} {
		s.run(args...)
		s.run(append(args, "--json")...)
	}
	parser, err := newParser(new(commands))
	s.must(err)
	for _, command := range parser.Model.Leaves(true) {
		name := strings.TrimPrefix(commandPath(command), "localsnap ")
		if (command.Name == "list" || command.Name == "show") && !s.ran[name] && name != "cert show" && name != "backup list" {
			s.t.Errorf("this test does not run %s", name)
		}
	}
	file := url.Values{"File": {u.volume}, "file": {u.volume}}.Encode()
	for _, page := range []string{
		"/nodes", "/volumes", "/volumes?q=a&sort=-size", "/volumes?dir=/RecycleBin", "/volumes?dir=" + url.QueryEscape(u.dir),
		"/volume?" + file, "/volume?file=" + url.QueryEscape(u.clone), "/volume?file=" + url.QueryEscape(u.standby),
		"/do/snapshot?" + file, "/do/schedule?" + file, "/schedules", "/backups", "/quotas", "/pools", "/events", "/tokens", "/users", "/shares",
	} {
		reply, err := s.api.HTTP.Get("http://" + s.server + page)
		s.must(err)
		body, err := io.ReadAll(reply.Body)
		s.must(err, reply.Body.Close())
		if reply.StatusCode != http.StatusOK || bytes.Contains(body, []byte(markup)) {
			s.t.Errorf("%.40s: %s, or a name became markup: %s", page, reply.Status, abridged(string(body)))
		}
	}
}

// extremeUser is a user without privileges, and some of the objects that it has stored.
type extremeUser struct {
	site   *extremeSite
	random *rand.Rand

	name, label, task                     string
	dir, volume, snapshot, clone, standby string
}

const markup = "<blink>"

// text returns n bytes that are special to shells, URLs, JSON, HTML or terminals, and valid in a name.
func (u *extremeUser) text(n int, more ...string) string {
	parts := append([]string{markup, "数", "😀", "e\u0301", "%", "%s", "+", "&", "=", "#", "?", " ", ";", "'", `"`, `\`, "$(", "`", "-", ",", ":"}, more...)
	text := "<"
	for len(text)+len(markup) < n {
		text += parts[u.random.IntN(len(parts))]
	}
	return text + strings.Repeat("<", n-len(text))
}

// many calls do concurrently for the numbers below few or, with -extremes-full, below limit.
func (u *extremeUser) many(few, limit int, do func(i int) error) {
	u.site.t.Helper()
	if *extremesFull {
		few = limit
	}
	var group errgroup.Group
	group.SetLimit(64)
	for i := range few {
		group.Go(func() error { return do(i) })
	}
	u.site.must(group.Wait())
}

func (u *extremeUser) storeAll() {
	ctx, api, must := u.site.t.Context(), u.site.api, u.site.must
	const maxName, maxPath = 255, 4096
	u.name, u.label = u.text(maxName), u.text(320, "\t", "\n", "\r", "\x00", "\x1b[2J", "\u202e", "\u2028")
	stem := u.text(maxName - 5)
	numbered := func(i int) string { return fmt.Sprintf("%s%05d", stem, i) }

	// Directories leave room for names of 8 bytes only, so that temporary names do not fit beside them.
	for len(u.dir) < maxPath-9 {
		u.dir += "/" + u.text(min(maxName, maxPath-10-len(u.dir)), "@")
		must(api.CreateDir(ctx, client.CreateDirRequest{User: u.name, File: u.dir}))
	}
	u.volume, u.clone, u.standby = u.dir+"/"+u.text(8), u.dir+"/clone<<<", u.dir+"/standby<"
	u.snapshot = u.volume + "@" + numbered(0)
	must(api.CreateDir(ctx, client.CreateDirRequest{User: u.name, File: "/wide"}))
	u.many(3, 20_000, func(i int) error {
		return api.CreateDir(ctx, client.CreateDirRequest{User: u.name, File: "/wide/" + numbered(i)})
	})

	must(api.CreateFile(ctx, client.CreateFileRequest{User: u.name, File: u.volume, Size: 1, StripeUnit: 4096, StripeCount: 64}),
		api.LabelFile(ctx, client.LabelFileRequest{User: u.name, File: u.volume, Label: u.label}),
		api.ExpectBackup(ctx, client.ExpectBackupRequest{User: u.name, File: u.volume, MaxAge: 10 * 365 * 24 * 3600}),
		api.SetSchedule(ctx, client.SetScheduleRequest{User: u.name, File: u.volume, Every: 366 * 24 * 3600, Keep: strings.Repeat("1min,\t", 1000) + "1y"}))
	tooLong := client.SetScheduleRequest{User: u.name, File: "/wide", Every: 3600, Keep: strings.Repeat(" ", 7000) + "1"}
	if err := api.SetSchedule(ctx, tooLong); !client.Refused(err, client.BadRequest) {
		u.site.t.Errorf("a retention policy that a restore could not send: %v", err)
	}
	disk, err := nbd.Client{Address: u.site.gateway}.Open(ctx, u.volume)
	must(err)
	u.site.t.Cleanup(func() { disk.Close(true) }) // it stays attached
	must(disk.WriteAt(ctx, []byte(u.text(4096)), 0))
	must(api.LowerLimit(ctx, client.LowerLimitRequest{User: u.name, File: u.volume, IOPS: 10, Bandwidth: 1 << 20}))
	u.many(3, 1024, func(i int) error {
		return errorOf(api.CreateSnapshot(ctx, client.CreateSnapshotRequest{User: u.name, File: u.volume, Name: numbered(i)}))
	})
	must(api.ShareSnapshot(ctx, client.ShareSnapshotRequest{User: u.name, File: u.volume, Name: numbered(0), With: []string{numbered(1)}}))
	u.many(16, 16, func(i int) error {
		return api.HoldSnapshot(ctx, client.HoldSnapshotRequest{User: u.name, File: u.volume, Name: numbered(0), Owner: numbered(i), Seconds: 10 * 365 * 24 * 3600})
	})
	u.many(2, 1023, func(i int) error { // the backup of a snapshot needs one
		return errorOf(api.CreateReservation(ctx, client.CreateReservationRequest{
			User: u.name, File: u.volume, Name: numbered(0), Machine: stem, Device: numbered(i), Purpose: numbered(i),
		}))
	})
	u.task, err = api.Clone(ctx, client.CloneRequest{User: u.name, File: u.volume, Name: numbered(0), Destination: u.clone})
	must(err)
	depth, parent := 2, u.clone
	if *extremesFull {
		depth = 62
		must(api.CreateFile(ctx, client.CreateFileRequest{User: u.name, File: "/huge", Size: 20 << 10}))
	}
	for i := range depth {
		child := fmt.Sprint(u.dir, "/", i)
		must(errorOf(api.Clone(ctx, client.CloneRequest{User: u.name, Source: parent, Destination: child, Lazy: true})))
		parent = child
	}
	u.many(2, 1001, func(i int) error {
		deleted := "/" + numbered(i)
		return errors.Join(api.CreateFile(ctx, client.CreateFileRequest{User: u.name, File: deleted, Size: 1}),
			api.DeleteFile(ctx, client.DeleteFileRequest{User: u.name, File: deleted}))
	})

	// The updates of standby volumes let a user choose the time of a snapshot. One is put into service and cloned.
	for _, volume := range []string{u.standby, "/future"} {
		held, err := api.CreateStandby(ctx, client.CreateStandbyRequest{
			User: u.name, File: volume, Cluster: stem, Source: stem, Size: 1, Machine: stem, Device: stem, Purpose: stem,
		})
		must(err)
		id, err := api.CommitUpdate(ctx, client.CommitUpdateRequest{User: u.name, UUID: held.UUID, Time: math.MaxInt64, Size: 1})
		must(err)
		if volume != u.standby {
			must(api.ActivateStandby(ctx, client.ActivateStandbyRequest{User: u.name, File: volume}),
				errorOf(api.Clone(ctx, client.CloneRequest{User: u.name, Source: id, Destination: "/future-clone", Lazy: true})))
		}
	}
}

// errorOf drops the value of a call.
func errorOf[T any](_ T, err error) error { return err }
