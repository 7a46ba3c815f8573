package nemesis

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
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
	"github.com/localsnap/localsnap/cluster/identity"
	"github.com/localsnap/localsnap/internal/poll/polltest"
)

// systemDiskSize is the size of a node's system disk, in bytes.
const systemDiskSize = 128 << 20

// A diagnosis is a fault of the third node, and the findings that it must cause. Those are regular expressions.
type diagnosis struct {
	name  string
	plant func(f watchedFleet, n *process)
	cause string // each place names it
	also  string // other true findings, which a place may show
}

var diagnoses = []diagnosis{
	{"dead drive", func(f watchedFleet, n *process) {
		n.reboot(func() error { return syscall.Unmount(filepath.Join(n.dir, "chunkserver"), syscall.MNT_DETACH) })
	}, `drive m3\S* .*is missing`, ""},
	{"stopped node", func(_ watchedFleet, n *process) { n.kill() },
		`node m3\S*( \S+)? is down`, "the node on this machine is not running"},
	{"no quorum", func(f watchedFleet, n *process) {
		f.servers[1].kill()
		n.kill()
	}, `the cluster has no leader: server m1\S* has not reached m2.* and m3`, "the node on this machine is not running|the cluster has no leader$"},
	{"filling system disk", func(f watchedFleet, n *process) { must(f.t, n.fillSystemDisk(systemDiskSize/20)) },
		`the system disk of node m3\S*( \S+)? is nearly full`, ""},
	{"full system disk", func(_ watchedFleet, n *process) { n.reboot(func() error { return n.fillSystemDisk(0) }) },
		`the system disk of node m3\S*( \S+)? is full`, ""},
	{"read-only system disk", func(_ watchedFleet, n *process) {
		n.reboot(func() error { return syscall.Mount("", n.dir, "", syscall.MS_REMOUNT|syscall.MS_RDONLY, "") })
	}, `the system disk of node m3\S*( \S+)? is read-only`, ""},
	{"empty list of drives", func(_ watchedFleet, n *process) {
		n.reboot(func() error { return os.Truncate(filepath.Join(n.dir, "node", "drives.json"), 0) })
	}, `node m3\S*( \S+)? runs, but cannot start its drives`, `the drive at \S+ is not running`},
	{"rejected reports", rejectReports, `node m3\S*( \S+)? runs, but the leader has had no report`, ""},
}

// anyFault matches the findings that a wrong diagnosis of these faults would produce.
var anyFault = regexp.MustCompile(`(node|drive|server) m\d\S*( \S+)? (is down|is missing|has failed|is unreachable|has exited|runs, but)|` +
	`the (system disk|clock|network|certificate) of (node )?m\d|the cluster has no leader`)

// TestDiagnoses crosses the faults of a machine with the places from which an operator looks. Each place
// names the true cause, and no false one. With -v, it logs the line that names the cause.
func TestDiagnoses(t *testing.T) {
	needLong(t)
	for _, d := range diagnoses {
		t.Run(d.name, func(t *testing.T) {
			t.Parallel()
			f := startWatchedFleet(t, (*process).mountDisks)
			n, client := f.servers[2], f.newProcess("client")
			d.plant(f, n)
			cause, also := regexp.MustCompile(d.cause), regexp.MustCompile(cmp.Or(d.also, d.cause))
			for _, place := range []struct {
				name string
				look func() []string
			}{
				{"webhook", f.nextMessage}, // first, because it waits until the fault has lasted
				{"that node", func() []string { return f.doctorOn(n) }},
				{"another node", func() []string { return f.doctorOn(f.servers[0]) }},
				{"client machine", func() []string { return f.doctorOn(client) }},
				{"web UI", f.overviewPage},
			} {
				found := place.look()
				untrue := func(line string) bool { return !cause.MatchString(line) && !also.MatchString(line) }
				if !slices.ContainsFunc(found, cause.MatchString) || slices.ContainsFunc(found, untrue) {
					t.Errorf("%s: got %q, want %q", place.name, found, d.cause)
					continue
				}
				t.Logf("%s: %s", place.name, found[slices.IndexFunc(found, cause.MatchString)])
			}
		})
	}
}

// mountDisks gives a node a gateway, a small system disk, and a data drive of its own.
func (p *process) mountDisks() {
	drive, mountPoint := p.dir+".drive", filepath.Join(p.dir, "chunkserver")
	must(p.t, syscall.Mount("tmpfs", p.dir, "tmpfs", 0, fmt.Sprint("size=", systemDiskSize)))
	p.t.Cleanup(func() { syscall.Unmount(p.dir, syscall.MNT_DETACH) })
	must(p.t, errors.Join(os.Mkdir(drive, 0o700), os.Mkdir(mountPoint, 0o700)))
	must(p.t, syscall.Mount(drive, mountPoint, "", syscall.MS_BIND, ""))
	p.args = append(p.args, "--role=gateway", "--nbd-socket="+p.dir+".sock")
}

// reboot kills a node, calls change, and starts the node as if under another kernel.
func (p *process) reboot(change func() error) {
	p.kill()
	must(p.t, os.WriteFile(filepath.Join(p.dir, "gateway", "origin"), []byte("an earlier boot"), 0o600))
	must(p.t, change())
	p.start()
}

// fillSystemDisk writes a log that leaves only some bytes free.
func (p *process) fillSystemDisk(left int) error {
	var disk syscall.Statfs_t
	if err := syscall.Statfs(p.dir, &disk); err != nil {
		return err
	}
	return os.WriteFile(filepath.Join(p.dir, "syslog"), make([]byte, int(disk.Bavail)*int(disk.Bsize)-left), 0o600)
}

// rejectReports gives a running node a certificate that lacks one of its roles, and breaks the connection for its reports.
func rejectReports(f watchedFleet, n *process) {
	t := f.t
	f.command("cert node %s --ca %s/ca --role server,chunkserver --host %s --out %s.new", n.name, f.dir, n.address, n.dir)
	for _, file := range []string{"server-cert.pem", "server-key.pem"} {
		must(t, os.Rename(filepath.Join(n.dir+".new", file), filepath.Join(n.dir+".tls", file)))
	}
	must(t, n.filter("accept", "tcp dport 5555 drop"))
	polltest.AwaitWithin(t, patient, "the node to dial again", func() bool {
		dialing, err := run(t.Context(), "", "ip", "netns", "exec", n.name, "ss", "-Htn", "state", "syn-sent", "dport", "5555")
		return err == nil && dialing != ""
	})
	must(t, n.heal())
}

// nextMessage returns the events in the webhook's next message. A lost quorum takes the longest, over a minute.
func (f watchedFleet) nextMessage() []string {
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
	return faultsIn(html.UnescapeString(regexp.MustCompile(`<[^>]*>`).ReplaceAllString(string(page), "\n")))
}

// faultsIn returns the lines of a text that name a fault.
func faultsIn(text string) []string {
	return slices.DeleteFunc(strings.Split(text, "\n"), func(line string) bool { return !anyFault.MatchString(line) })
}
