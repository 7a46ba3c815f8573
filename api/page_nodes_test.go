package api

import (
	"context"
	"crypto/sha256"
	"html"
	"net/http"
	"net/netip"
	"reflect"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/google/uuid"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/api/page"
	"github.com/localsnap/localsnap/chunkserver/inventory"
	"github.com/localsnap/localsnap/fsm"
	"github.com/localsnap/localsnap/integration/testkit/tier"
)

// oneNode is a world with the node m1, which records the last job instead of running it.
type oneNode struct {
	*world
	jobs chan inventory.Job
}

func (oneNode) Nodes() (inventory.Status, error) {
	failed := inventory.Drive{Hardware: inventory.Hardware{Device: "/dev/sdb", Model: "<b>model"}, State: inventory.Failed, Error: "<b>I/O error"}
	failed.Journal = &inventory.Journal{Hardware: inventory.Hardware{Device: "/dev/nvme0n1", Model: "<b>model"}, State: inventory.JournalStalled}
	failed.Health = &inventory.Health{BadSectors: 12, NewBadSectors: 4, Wear: new(37)}
	return inventory.Status{Nodes: []inventory.NodeStatus{{
		Name: "m1", State: "up", Up: true, Reports: true, Gateway: "g", Drives: []inventory.DriveStatus{{Name: "m1:2", Drive: failed}},
		Network: &inventory.Network{
			Storage: []netip.Addr{netip.MustParseAddr("10.1.0.1")},
			Paths:   []inventory.NetworkPath{{Node: "m1", Address: "10.1.0.2", State: "failed", Storage: true}},
		},
		Unused: []inventory.UnusedDevice{{Hardware: inventory.Hardware{Device: "/dev/sdc", Model: "<b>model"}, Size: 1 << 40}},
	}}}, nil
}

func (oneNode) NoteNode(inventory.Sender, inventory.Notice) error { return nil }

func (oneNode) ReportNode(context.Context, inventory.Sender, inventory.Report) (inventory.Orders, error) {
	return inventory.Orders{}, nil
}

func (w oneNode) StartJob(ctx context.Context, job inventory.Job) error {
	w.jobs <- job
	_, err := w.Do(ctx, fsm.RegisterChunkserver{Store: uuid.New(), Address: "test"}) // only a job that changes the drives leaves a note
	return err
}

// The first page shows the drives, and its links start the jobs or show their commands.
func TestPageNodes(t *testing.T) {
	t.Parallel()
	w := oneNode{newWorld(t, func(*fsm.Settings) {}), make(chan inventory.Job, 1)}
	b := browse(t, w)
	_, first, at := b.get("/")
	if at != "/nodes" || !strings.Contains(first, "/dev/sdb") || !strings.Contains(first, "&lt;b&gt;I/O error") || strings.Contains(first, "<b>model") {
		t.Fatalf("the first page is %s:\n%s", at, first)
	}
	if !strings.Contains(first, "journal on <bdi>/dev/nvme0n1") || !strings.Contains(first, `problem">stalled`) {
		t.Errorf("the first page does not show the journal device:\n%s", first)
	}
	for _, step := range []struct {
		path  string
		typed []string
		want  inventory.Job
	}{
		{linkTo(t, first, "Maintenance"), []string{"Hours", "2"}, inventory.Job{Kind: inventory.Maintain, Name: "m1", Duration: 2 * time.Hour}},
		{linkTo(t, first, "Remove"), nil, inventory.Job{Kind: inventory.Remove, Name: "m1:2"}},
		{linkTo(t, first, "Remove"), []string{"Degraded", "yes"}, inventory.Job{Kind: inventory.Remove, Name: "m1:2", AllowDegraded: true}},
		{linkTo(t, first, "Retire"), []string{"Dead", "yes"}, inventory.Job{Kind: inventory.Retire, Name: "m1", Dead: true}},
		{linkTo(t, first, "Restart the cluster"), []string{"Pause", "yes"}, inventory.Job{Kind: inventory.Restart, AllowPause: true}},
		{"/do/end-maintenance?Name=m1", nil, inventory.Job{Kind: inventory.Maintain, Name: "m1", Duration: 4 * time.Hour, Cancel: true}},
		{"/do/keep-drive?Name=m1:2", nil, inventory.Job{Kind: inventory.Remove, Name: "m1:2", Cancel: true}},
		{"/do/keep-node?Name=m1", nil, inventory.Job{Kind: inventory.Retire, Name: "m1", Cancel: true}},
		{"/do/cancel-restart", nil, inventory.Job{Kind: inventory.Restart, Cancel: true}},
	} {
		if _, text, _ := b.submit(step.path, step.typed...); len(w.jobs) == 0 {
			t.Errorf("%s starts no job:\n%s", step.path, text)
		} else if job := <-w.jobs; !reflect.DeepEqual(job, step.want) {
			t.Errorf("%s starts %+v, want %+v", step.path, job, step.want)
		}
	}
	for path, want := range map[string]string{
		linkTo(t, first, "Replace"):     "sudo localsnap drive replace m1:2 /dev/sdc",
		"/do/replace-drive?Name=a%3Bb":  "sudo localsnap drive replace 'a;b' DEVICE",
		linkTo(t, first, "Add a drive"): "sudo localsnap drive add /dev/sdc",
	} {
		if _, text, _ := b.get(path); copied(text) != want {
			t.Errorf("%s offers %q, want %q", path, copied(text), want)
		}
		if status, _, _ := b.submit(path); status != http.StatusNotFound {
			t.Errorf("%s can be submitted: status %d", path, status)
		}
	}
	if _, text, _ := b.get("/events"); !regexp.MustCompile(`the removal of drive m1:2 began<details[^>]*><summary>2 times`).MatchString(text) {
		t.Errorf("the events are:\n%s", text)
	}
}

// The pages of a node and a drive show their own facts, findings and events, and no others.
func TestPageOfNodeAndDrive(t *testing.T) {
	t.Parallel()
	w := oneNode{world: newWorld(t, func(*fsm.Settings) {})}
	for _, what := range []string{"drive m1:2 is back", "node m1 is back", "drive m1:20 is back", "node m10 is back"} {
		w.must(t, fsm.RecordEvents{Events: []fsm.Event{{Key: what, Severity: fsm.Resolved, What: what}}})
	}
	b := browse(t, w)
	_, first, _ := b.get("/")
	_, node, _ := b.get(linkTo(t, first, "<bdi>m1</bdi>"))
	_, drive, _ := b.get(linkTo(t, node, "<bdi>m1:2</bdi>"))
	checkPage(t, "the node", node,
		[]string{"has new bad sectors", "10.1.0.1", "10.1.0.2", "/dev/sdb", "/dev/sdc", "node m1 is back", "drive m1:2 is back", "drive m1:20 is back"},
		[]string{"node m10", "<b>model"})
	checkPage(t, "the drive", drive,
		[]string{"has new bad sectors", "12, of which 4", "37% of", "/dev/nvme0n1", `problem">stalled`, "&lt;b&gt;I/O error", "drive m1:2 is back"},
		[]string{"node m1 is back", "m1:20", "<b>model"})
	for _, path := range []string{"/node?name=m2", "/drive?name=m1:3", "/drive"} {
		if status, _, _ := b.get(path); status != http.StatusNotFound {
			t.Errorf("%s has the status %d", path, status)
		}
	}
}

// deadNode is like oneNode, but its node is down.
type deadNode struct{ oneNode }

func (w deadNode) Nodes() (inventory.Status, error) {
	status, err := w.oneNode.Nodes()
	status.Nodes[0].State, status.Nodes[0].Up = "down", false
	return status, err
}

func TestPageOffersToReplaceOnlyADeadNode(t *testing.T) {
	t.Parallel()
	up := oneNode{world: newWorld(t, func(*fsm.Settings) {})}
	ui := page.UI{Invite: func(context.Context, *client.Client, client.CreateJoinTokenRequest) (string, error) { return "", nil }}
	_, text, _ := browseUI(t, up, ui.Handler).get("/do/add-node")
	checkPage(t, "all nodes are up", text, []string{`name="Address"`}, []string{`name="Replace"`})
	_, text, _ = browseUI(t, deadNode{up}, ui.Handler).get("/do/add-node")
	checkPage(t, "a node is down", text, []string{`name="Replace"`}, nil)
}

// checkPage fails the test unless a page contains all texts of one list, and none of the other.
func checkPage(t *testing.T, name, page string, present, absent []string) {
	t.Helper()
	for _, text := range present {
		if !strings.Contains(page, text) {
			t.Errorf("%s: %q is missing in:\n%s", name, text, page)
		}
	}
	for _, text := range absent {
		if strings.Contains(page, text) {
			t.Errorf("%s: %q is present in:\n%s", name, text, page)
		}
	}
}

// copied returns the first text of a page that has a Copy button.
func copied(page string) string {
	if m := regexp.MustCompile(`class="copy"><code>(.*?)</code>`).FindStringSubmatch(page); m != nil {
		return html.UnescapeString(m[1])
	}
	return ""
}

func TestPageTokens(t *testing.T) {
	t.Parallel()
	w := newWorld(t, func(*fsm.Settings) {})
	admin, ann := browse(t, w), browse(t, w)
	if status, _, _ := admin.submit("/do/create-token", "For", "ann", "Admin", ""); status != http.StatusConflict {
		t.Errorf("a first token that locks the visitor out: status %d", status)
	}
	_, text, _ := admin.submit("/do/create-token", "For", "eve", "Admin", "yes")
	admin.submit("/login", "token", copied(text))
	_, text, at := admin.submit("/do/create-token", "For", "ann", "Login", "yes")
	_, secret, _ := strings.Cut(copied(text), "/login#")
	if _, _, home := ann.submit("/login", "link", secret); home != "/volumes" || at != "/do/create-token" {
		t.Fatalf("the link from %s leads to %s:\n%s", at, home, text)
	}
	for _, path := range []string{"/nodes", "/node?name=m1", "/drive?name=m1:2", "/roles", "/events", "/tokens", "/metadata-backup", "/do/set-webhook", "/do/add-node"} {
		if status, _, _ := ann.get(path); status != http.StatusForbidden {
			t.Errorf("a user gets %s with status %d", path, status)
		}
	}
	_, text, _ = admin.get("/tokens?q=ann")
	admin.submit(linkTo(t, text, "Revoke"))
	if _, _, at := ann.get("/volumes"); !strings.HasPrefix(at, "/login") {
		t.Errorf("a revoked token gets %s", at)
	}
}

func TestPageShowsWhereVolumesAreAttached(t *testing.T) {
	t.Parallel()
	w := oneNode{world: newWorld(t, func(*fsm.Settings) {})}
	for _, user := range []string{"ann", "bob"} {
		w.must(t, fsm.CreateToken{Token: fsm.Token{Hash: sha256.Sum256([]byte(user)), User: user, Admin: user == "bob"}})
		w.must(t, fsm.CreateVolume{User: "ann", Path: "/" + user, Size: 1 << 30})
	}
	w.must(t, fsm.Reserve{User: "ann", Path: "/ann", Machine: "laptop", Device: "d", UUID: uuid.New()})
	w.must(t, fsm.Attach{Path: "/bob", Gateway: "g"})
	for user, gateway := range map[string]string{"ann": ">NBD<", "bob": "NBD at m1"} {
		if _, text, _ := browse(t, w).submit("/login?to=/volumes", "token", user); !strings.Contains(text, ">disk on laptop<") || !strings.Contains(text, gateway) {
			t.Errorf("%s sees:\n%s", user, text)
		}
	}
}

func TestPageMarksVolumes(t *testing.T) {
	t.Parallel()
	w := newWorld(t, func(*fsm.Settings) {})
	w.must(t, fsm.CreateVolume{User: "ann", Path: "/copy-of-db", Size: 1 << 30, Encrypted: true})
	w.must(t, fsm.CreateVolume{User: "ann", Path: "/copy-" + uuid.NewString(), Size: 1 << 30})
	_, text, _ := browse(t, w).get("/volumes")
	for mark, want := range map[string]int{">encrypted<": 1, ">temporary copy<": 1, ">default</bdi>": 2} {
		if got := strings.Count(text, mark); got != want {
			t.Errorf("the list contains %s %d times, want %d", mark, got, want)
		}
	}
}

// A read-only visitor can follow every link without a refusal.
func TestPageOffersReadersNoForms(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	w := oneNode{world: newWorld(t, func(*fsm.Settings) {})}
	w.must(t, fsm.CreateVolume{User: "ann", Path: "/v", Size: 1 << 30})
	w.must(t, fsm.CreateVolume{User: "ann", Path: "/unscheduled", Size: 1 << 30})
	w.must(t, fsm.CreateSnapshot{User: "ann", Path: "/v", Name: "s", UUID: uuid.New()})
	browse(t, w).submit("/do/schedule?File=/v", "Every", "3600", "Keep", "7d")
	for _, user := range []string{"eve", "ann"} {
		w.must(t, fsm.CreateToken{Token: fsm.Token{Hash: sha256.Sum256([]byte(user)), User: user, Admin: user == "eve", ReadOnly: true}})
		b := browse(t, w)
		b.submit("/login", "token", user)
		if paths := b.followLinks("/"); !slices.Contains(paths, "/volume?file=%2Fv") {
			t.Errorf("%s reaches only %q", user, paths)
		}
		if status, _, _ := b.get("/do/create"); status != http.StatusForbidden {
			t.Errorf("%s gets a form with the status %d", user, status)
		}
	}
}

// followLinks returns all pages that can be reached from paths, and fails the test if one is refused.
func (b *browser) followLinks(paths ...string) []string {
	b.t.Helper()
	links := regexp.MustCompile(`<a [^>]*href="(/[^"]*)"`)
	for i := 0; i < len(paths); i++ {
		status, text, _ := b.get(paths[i])
		if status != http.StatusOK {
			b.t.Errorf("a link leads to %s, which has the status %d", paths[i], status)
		}
		for _, m := range links.FindAllStringSubmatch(text, -1) {
			path := html.UnescapeString(m[1])
			endless := strings.Contains(path, "end=") // each period of the graphs links to an earlier one
			if !endless && !slices.Contains(paths, path) {
				paths = append(paths, path)
			}
		}
	}
	return paths
}

func TestOverviewShowsLeaderAndVoters(t *testing.T) {
	t.Parallel()
	_, overview, _ := browse(t, oneNode{world: newWorld(t, func(*fsm.Settings) {})}).get("/")
	checkPage(t, "the overview", overview, []string{`<bdi>s1</bdi> <span class="tag well">leader`, `<bdi>s2</bdi> <span class="tag">voter`, "may fail"}, nil)
}
