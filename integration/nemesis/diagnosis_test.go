package nemesis

import (
	"cmp"
	"encoding/json"
	"html"
	"io"
	"log/slog"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/localsnap/localsnap/api/doctor"
	"github.com/localsnap/localsnap/chunkserver/wire/identity"
	"github.com/localsnap/localsnap/integration/testkit/polltest"
)

// A diagnosis is a fault of the third node, and the findings that it must cause. Those are regular expressions.
type diagnosis struct {
	name    string
	prepare func(f watchedFleet, n *process) // optional; before the cluster starts
	plant   func(f watchedFleet, n *process)
	cause   string // each place names it; empty if the node has recovered by itself, and no place may name a fault
	also    string // other true findings, which a place may show
}

var diagnoses = []diagnosis{
	{
		name:  "dead drive",
		plant: func(_ watchedFleet, n *process) { n.reboot(n.unmountDrive) },
		cause: `drive m3\S* .*is missing`,
	}, {
		name:  "stopped node",
		plant: func(_ watchedFleet, n *process) { n.kill() },
		cause: `node m3\S*( \S+)? is down`,
		also:  "the node on this machine is not running",
	}, {
		name: "no quorum",
		plant: func(f watchedFleet, n *process) {
			f.servers[1].kill()
			n.kill()
		},
		cause: `the cluster has no leader: server m1\S* has not reached m2.* and m3`,
		also:  "the node on this machine is not running|the cluster has no leader$",
	}, {
		name:  "filling system disk",
		plant: func(f watchedFleet, n *process) { must(f.t, n.fillSystemDisk(systemDiskSize/20)) },
		cause: `the system disk of node m3\S*( \S+)? is nearly full`,
	}, {
		name:  "full system disk",
		plant: func(_ watchedFleet, n *process) { n.reboot(func() error { return n.fillSystemDisk(0) }) },
		cause: `the system disk of node m3\S*( \S+)? is full`,
	}, {
		name: "read-only system disk",
		plant: func(_ watchedFleet, n *process) {
			n.reboot(func() error { return syscall.Mount("", n.dir, "", syscall.MS_REMOUNT|syscall.MS_RDONLY, "") })
		},
		cause: `the system disk of node m3\S*( \S+)? is read-only`,
	}, {
		name: "empty list of drives",
		plant: func(_ watchedFleet, n *process) {
			n.reboot(func() error { return os.Truncate(filepath.Join(n.dir, "node", "drives.json"), 0) })
		},
		cause: `node m3\S*( \S+)? runs, but cannot start its drives`,
		also:  `the drive at \S+ is not running`,
	}, {
		name:  "rejected reports",
		plant: rejectReports,
		cause: `node m3\S*( \S+)? runs, but the leader has had no report`,
	}, {
		name:  "wrong clock",
		plant: func(_ watchedFleet, n *process) { n.reboot(n.loseTime) },
		cause: `the clock of (node m3\S*( \S+)?|server \S+\.3:5555|this machine) is 30 years behind, so it rejects`,
		also:  `the clock of node m3\S* is wrong`,
	}, {
		name: "two wrong clocks",
		plant: func(f watchedFleet, n *process) {
			f.servers[1].reboot(f.servers[1].loseTime)
			n.reboot(n.loseTime)
		},
		// Any server's message can reach the webhook first. One with a wrong clock names the other's date, and itself last.
		cause: `the cluster has no leader: the clock of m2.* and the clock of m3.* is 30 years behind|the clock of this machine is 30 years behind|` +
			`the cluster has no leader: the clock of (m2\S* \S+ shows .* UTC and the clock of m3|m3\S* \S+ shows .* UTC and the clock of m2)`,
		also: `the clock of server \S+\.[23]:5555 is 30 years behind|the cluster has no leader$`,
	}, {
		name:    "new address",
		prepare: useName,
		plant:   changeAddress,
	}, {
		name:  "lost address",
		plant: func(f watchedFleet, n *process) { must(f.t, n.readdress(f.address(33))) },
		cause: `node m3\S*( \S+)? has lost its address`,
	}, {
		name:  "one interface for both networks",
		plant: shareInterface,
		cause: `both networks of node m3\S*( \S+)? (leave through the interface eth0|use one interface)`,
	}, {
		name:  "drives late after a power failure",
		plant: delayDrives,
		cause: `drive m\d\S* .*is missing`,
		also:  "pool default is unavailable",
	},
}

// anyFault matches the findings that a wrong diagnosis of these faults would produce.
var anyFault = regexp.MustCompile(`(node|drive|server) m\d\S*( \S+)? (is down|is missing|has failed|is unreachable|has exited|has lost|runs, but)|` +
	`(the (system disk|clock|network|certificate)|both networks) of (node )?m\d|the cluster has no leader`)

// TestDiagnoses crosses the faults of a machine with the places from which an operator looks. Each place
// names the true cause, and no false one. With -v, it logs the line that names the cause.
func TestDiagnoses(t *testing.T) {
	needLong(t)
	for _, d := range diagnoses {
		t.Run(d.name, func(t *testing.T) {
			t.Parallel()
			f := newWatchedFleet(t)
			n, client := f.servers[2], f.newProcess("client")
			if d.prepare != nil {
				d.prepare(f, n)
			}
			f.start((*process).mountDisks)
			d.plant(f, n)
			for _, place := range []struct {
				name string
				look func() []string
			}{
				{"webhook", func() []string { return f.nextMessage(d.cause != "") }}, // first, because it waits until the fault has lasted
				{"that node", func() []string { return f.doctorOn(n) }},
				{"another node", func() []string { return f.doctorOn(f.servers[0]) }},
				{"client machine", func() []string { return f.doctorOn(client) }},
				{"web UI", f.overviewPage},
			} {
				d.check(t, place.name, place.look)
			}
		})
	}
}

// check compares the findings of one place with the diagnosis.
func (d diagnosis) check(t *testing.T, place string, look func() []string) {
	t.Helper()
	if d.cause == "" {
		polltest.AwaitWithin(t, patient, place+" to show no fault", func() bool { return len(look()) == 0 })
		t.Logf("%s: no fault", place)
		return
	}
	found := look()
	cause, also := regexp.MustCompile(d.cause), regexp.MustCompile(cmp.Or(d.also, d.cause))
	untrue := func(line string) bool { return !cause.MatchString(line) && !also.MatchString(line) }
	named := slices.IndexFunc(found, cause.MatchString)
	if named < 0 || slices.ContainsFunc(found, untrue) {
		t.Errorf("%s: got %q, want %q", place, found, d.cause)
		return
	}
	t.Logf("%s: %s", place, found[named])
}

// nextMessage returns the events in the webhook's next message. A lost quorum takes the longest, over a minute.
// If no message is due, the test fails if one has arrived.
func (f watchedFleet) nextMessage(due bool) []string {
	if !due {
		if len(f.messages) > 0 {
			f.t.Errorf("the webhook has received %q", <-f.messages)
		}
		return nil
	}
	select {
	case text := <-f.messages:
		return faultsIn(text)
	case <-time.After(2 * time.Minute):
		return nil
	}
}

// doctorOn returns the problems and warnings that doctor finds on a machine, except those of the test's environment.
func (f watchedFleet) doctorOn(p *process) (found []string) {
	cmd, err := p.command(f.program, "doctor", "--json", "--data", p.dir, "--tls", filepath.Join(f.dir, "admin"), "--servers", f.addresses())
	must(f.t, err)
	out, _ := cmd.Output() // it exits with 1
	var findings []doctor.Finding
	must(f.t, json.Unmarshal(out, &findings))
	for _, finding := range findings {
		kind, _, _ := strings.Cut(finding.Key, ":")
		if finding.Severity != doctor.Note && !slices.Contains([]string{"file-system", "open-files", "fsync"}, kind) {
			found = append(found, finding.What)
		}
	}
	return found
}

// overviewPage returns the findings in the web UI of the first node.
func (f watchedFleet) overviewPage() []string {
	admin, err := identity.Open(filepath.Join(f.dir, "admin"), slog.New(slog.DiscardHandler))
	must(f.t, err)
	host := f.servers[0].address
	browser := http.Client{Timeout: patient, Transport: &http.Transport{DisableKeepAlives: true, TLSClientConfig: admin.Reach(host, identity.Server)}}
	response, err := browser.Get("https://" + host + ":5555/nodes")
	must(f.t, err)
	defer response.Body.Close()
	page, err := io.ReadAll(response.Body)
	must(f.t, err)
	// Restore each finding to one line: the page puts its times in tags, and splits a long one into a heading and a detail.
	text := regexp.MustCompile(`</?time\b[^>]*>`).ReplaceAllString(string(page), "")
	text = regexp.MustCompile(`</summary>\s*<p class="detail">`).ReplaceAllString(text, ": ")
	return faultsIn(html.UnescapeString(regexp.MustCompile(`<[^>]*>`).ReplaceAllString(text, "\n")))
}

// faultsIn returns the lines of a text that name a fault.
func faultsIn(text string) []string {
	return slices.DeleteFunc(strings.Split(text, "\n"), func(line string) bool { return !anyFault.MatchString(line) })
}
