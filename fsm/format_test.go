package fsm

import (
	"compress/gzip"
	"encoding/json"
	"io"
	"os"
	"path/filepath"
	"reflect"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
)

// Each directory in testdata is named after the commit that wrote its logs and the resulting
// states. This version must derive the same states, because those servers may be in its cluster.
func TestReleasedLogsGiveTheSameState(t *testing.T) {
	skipIfShort(t)
	t.Parallel()
	for _, path := range fixtures(t, "*.json.gz") {
		log, want := releasedLog(t, path)
		f := open(t)
		f.Apply(log)
		if diff := cmp.Diff(want, dump(f)); diff != "" {
			t.Errorf("%s (-released +now):\n%s", path, diff)
		}
		if err := f.Backup(io.Discard); err != nil {
			t.Errorf("%s does not pass the verification: %v", path, err)
		}
		do(t, f, Upgrade{Format: Format}) // the cleanup of open checks the upgraded state
	}
}

// A release wrote N.backup.gz after it had applied the log in N.json.gz.
func TestReleasedBackupsOpen(t *testing.T) {
	t.Parallel()
	for _, path := range fixtures(t, "*.backup.gz") {
		t.Run(path, func(t *testing.T) {
			f := openReleased(t, path)
			_, want := releasedLog(t, strings.TrimSuffix(path, ".backup.gz")+".json.gz")
			if diff := cmp.Diff(want, dump(f)); diff != "" {
				t.Errorf("(-released +now):\n%s", diff)
			}
			do(t, f, Upgrade{Format: Format})
			if err := f.Check(); err != nil {
				t.Errorf("after the upgrade: %v", err)
			}
		})
	}
}

// openReleased opens a backup that a release has written.
func openReleased(t *testing.T, path string) *FSM {
	t.Helper()
	state := filepath.Join(t.TempDir(), "state")
	if err := os.WriteFile(state, gunzip(t, path), 0o600); err != nil {
		t.Fatal(err)
	}
	f, err := Open(state)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { f.Close() })
	return f
}

// fixtures returns the files of all releases whose names match a pattern.
func fixtures(t *testing.T, pattern string) []string {
	t.Helper()
	paths, err := filepath.Glob("testdata/*/" + pattern)
	if err != nil || len(paths) == 0 {
		t.Fatalf("testdata has no %s: %v", pattern, err)
	}
	return paths
}

// releasedLog returns the log in a fixture, and the dump of the state that its release derived from it.
func releasedLog(t *testing.T, path string) ([]LogEntry, map[string]string) {
	t.Helper()
	var released struct {
		Log   []LogEntry
		State []struct{ Key, Value []byte }
	}
	if err := json.Unmarshal(gunzip(t, path), &released); err != nil {
		t.Fatal(err)
	}
	state := map[string]string{}
	for _, item := range released.State {
		state[string(item.Key)] = string(item.Value)
	}
	return released.Log, state
}

func gunzip(t *testing.T, path string) []byte {
	t.Helper()
	file, err := os.Open(path)
	if err != nil {
		t.Fatal(err)
	}
	defer file.Close()
	unzipped, err := gzip.NewReader(file)
	if err != nil {
		t.Fatal(err)
	}
	data, err := io.ReadAll(unzipped)
	if err != nil {
		t.Fatal(err)
	}
	return data
}

// No newer command or field enters the log before the format is raised.
func TestNothingNewerIsAdmitted(t *testing.T) {
	t.Parallel()
	f := open(t)
	if _, err := f.Admit(Tick{Clock: 1}); kind(t, err) != Unsupported {
		t.Errorf("a command that came later: %v", err)
	}
	full := Delete{User: "ann", Time: 1, Path: "/a", Clock: 2}
	if c, err := admitted(f, full); err != nil || c != (Delete{User: "ann", Time: 1, Path: "/a"}) {
		t.Errorf("a field that came later: %+v, %v", c, err)
	}
	do(t, f, Upgrade{Format: 3}, Upgrade{Format: 2})
	if c, err := admitted(f, full); err != nil || c != full {
		t.Errorf("after the upgrade: %+v, %v", c, err)
	}
	if _, err := f.Admit(Tick{Clock: 1}); err != nil {
		t.Errorf("after the upgrade: %v", err)
	}
}

func TestNewCommandsAreGated(t *testing.T) {
	t.Parallel()
	const released = 31 // commands of the first release
	for i, row := range commands[1:] {
		c := reflect.TypeOf(row.command)
		if i+1 > released && row.format <= oldestFormat && c != reflect.TypeFor[Upgrade]() {
			t.Errorf("%v came after the first release, but has format %d", c, row.format)
		}
		for i := range c.NumField() {
			if f := c.Field(i); gateOf(f).format > 0 && !strings.Contains(f.Tag.Get("json"), ",omit") {
				t.Errorf("%v.%s would be written even while it must not be", c, f.Name)
			}
		}
	}
}

// Servers of format 5 cannot parse the retention units min and mo, so they reject them.
func TestRetentionUnitsNeedFormat6(t *testing.T) {
	t.Parallel()
	f := open(t)
	do(t, f, CreateVolume{User: "ann", Path: "/a", Size: gib})
	for _, c := range []struct {
		format uint64
		want   Kind
	}{{5, InvalidArgument}, {6, 0}} {
		do(t, f, Upgrade{Format: c.format})
		for _, keep := range []string{"30min", "24h,12mo"} {
			if _, err := apply(t, f, SetSchedule{User: "ann", Path: "/a", Every: minEvery, Keep: keep}); kind(t, err) != c.want {
				t.Errorf("format %d, keep %s: %v, want kind %d", c.format, keep, err, c.want)
			}
		}
	}
}
