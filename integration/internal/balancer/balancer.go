// Package balancer adapts the load balancers' files in deploy/ to the addresses and certificates of a test.
package balancer

import (
	"debug/buildinfo"
	"os/exec"
	"regexp"
	"slices"
	"strconv"
	"testing"

	"github.com/localsnap/localsnap/integration/testkit/testneed"
	"github.com/localsnap/localsnap/internal/program"
)

// Kind is the program of a load balancer. PATH decides which version of it runs.
type Kind string

// The balancers for which the project ships a file.
const (
	HAProxy Kind = "haproxy"
	Nginx   Kind = "nginx"
	Caddy   Kind = "caddy"
)

// Each runs test as a subtest for each kind. With -short, it runs only that of HAProxy.
func Each(t *testing.T, test func(*testing.T, Kind)) {
	kinds := []Kind{HAProxy, Nginx, Caddy}
	if testing.Short() {
		kinds = kinds[:1]
	}

	for _, kind := range kinds {
		t.Run(string(kind), func(t *testing.T) {
			testneed.Programs(t, string(kind))
			test(t, kind)
		})
	}
}

// RepeatsBodies reports whether the installed balancer can repeat a request that has a body.
func (k Kind) RepeatsBodies(t testing.TB) bool {
	t.Helper()
	return k != Caddy || k.AtLeast(t, 2, 11)
}

var versionNumber = regexp.MustCompile(`(\d+)\.(\d+)`)

// AtLeast reports whether the installed balancer has the given version or a later one.
func (k Kind) AtLeast(t testing.TB, major, minor int) bool {
	t.Helper()
	version := k.version(t)
	found := versionNumber.FindStringSubmatch(version)
	if found == nil {
		t.Fatalf("%s reports the version %q", k, version)
	}

	installedMajor, _ := strconv.Atoi(found[1]) // the pattern admits only digits
	installedMinor, _ := strconv.Atoi(found[2])
	return slices.Compare([]int{installedMajor, installedMinor}, []int{major, minor}) >= 0
}

func (k Kind) version(t testing.TB) string {
	t.Helper()
	path := k.path(t)
	if info, err := buildinfo.ReadFile(path); err == nil && versionNumber.MatchString(info.Main.Version) {
		return info.Main.Version // a Caddy from "go install" reports none itself
	}

	argument := "-v"
	if k == Caddy {
		argument = "version"
	}
	out, err := exec.Command(path, argument).CombinedOutput()
	if err != nil {
		t.Fatalf("%s: %v: %s", path, err, out)
	}
	return string(out)
}

func (k Kind) path(t testing.TB) string {
	t.Helper()
	testneed.Programs(t, string(k))
	path, err := program.Find(string(k))
	if err != nil {
		t.Fatal(err)
	}
	return path
}

// Setup describes one balancer.
type Setup struct {
	Kind    Kind
	Deploy  string   // the directory of the shipped files, of this or an earlier release
	Listen  string   // HOST:PORT
	Socket  string   // a Unix socket on which HAProxy and nginx listen too; optional
	Servers []string // HOST:PORT of the servers m1, m2 and so on; at most seven
	Cluster string   // the cluster's ID; optional

	CA          string // the file that verifies the servers; empty if they use no TLS
	Certificate string // the file with the balancer's certificate and key; empty if its clients use no TLS

	Variables  map[string]string // further LOCALSNAP_ variables of HAProxy
	RevealKeys bool              // the balancer copies the Idempotency-Key that it has sent into the reply
}

// Command writes the configuration, and returns the command that runs the balancer as a single process.
// For a balancer that can reload, see [Setup.Service].
func (s Setup) Command(t testing.TB) *exec.Cmd {
	t.Helper()
	w := writer{Setup: s, t: t, dir: t.TempDir()}
	w.configure()
	return w.command()
}
