package role

import (
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/localsnap/localsnap/chunkserver/wire/identity"
	"github.com/localsnap/localsnap/cluster/address"
	"github.com/localsnap/localsnap/integration/testkit/testneed"
	"github.com/localsnap/localsnap/integration/testkit/tier"
)

// Every directory that is created and every file that is renamed must be followed by an fsync of
// its parent. The test runs itself under strace to check that for certificates and a new server.
func TestNewNamesAreSynced(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	const variable = "LOCALSNAP_TEST_TRACED_DIR"
	if dir := os.Getenv(variable); dir != "" {
		authority := filepath.Join(dir, "pki", "ca")
		s := &Server{
			ID: "s1", Dir: filepath.Join(dir, "data", "s1"),
			Members: []address.Member{{ID: "s1", At: address.Server{HostPort: address.Loopback(freePorts(t))}}},
		}
		err := errors.Join(
			identity.NewAuthority(authority, 2*time.Hour),
			identity.Issue(authority, filepath.Join(dir, "ann"), identity.Holder{Name: "ann", Roles: []identity.Role{identity.User}}, nil, time.Hour),
			s.open(t.Context()))
		if err != nil {
			t.Fatal(err)
		}
		if err := s.close(); err != nil {
			t.Fatal(err)
		}
		return
	}
	testneed.Programs(t, "strace")
	if out, err := exec.Command("strace", "-o", os.DevNull, "true").CombinedOutput(); err != nil {
		testneed.Missing(t, "the right to trace: "+string(out))
	}
	dir, err := filepath.EvalSymlinks(t.TempDir())
	if err != nil {
		t.Fatal(err)
	}
	log := filepath.Join(t.TempDir(), "trace")
	cmd := exec.CommandContext(t.Context(), "strace", "-fy", "-o", log, "-e", "trace=/^(mkdir|rename|fsync)", os.Args[0], "-test.run=^"+t.Name()+"$")
	cmd.Env = append(os.Environ(), variable+"="+dir)
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	trace, err := os.ReadFile(log)
	if err != nil {
		t.Fatal(err)
	}
	created := regexp.MustCompile(`(?:mkdir|rename).*"(` + regexp.QuoteMeta(dir) + `/[^"]*)"`) // the last path of the call
	synced := regexp.MustCompile(`fsync\(\d+<([^>]*)>`)
	unsynced, names := make(map[string][]string), 0 // by directory
	for line := range strings.Lines(string(trace)) {
		if m := created.FindStringSubmatch(line); m != nil {
			unsynced[filepath.Dir(m[1])] = append(unsynced[filepath.Dir(m[1])], filepath.Base(m[1]))
			names++
		} else if m := synced.FindStringSubmatch(line); m != nil {
			delete(unsynced, m[1])
		}
	}
	if names == 0 {
		t.Fatalf("the trace has no mkdir or rename:\n%s", trace)
	}
	for parent, names := range unsynced {
		t.Errorf("%s was not fsynced after %v appeared in it", parent, names)
	}
}
