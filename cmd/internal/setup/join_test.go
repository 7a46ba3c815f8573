package setup

import (
	"os"
	"slices"
	"strings"
	"testing"

	"github.com/localsnap/localsnap/cmd/internal/node/enroll"
	"github.com/localsnap/localsnap/fsm"
)

func TestJoinWithoutDriveWarns(t *testing.T) {
	t.Parallel()
	const onSystem = "/var/no-such-directory" // it is only looked at
	for name, c := range map[string]struct {
		role, dataDir string
		drives        []string
		replace       bool
		want          string
	}{
		"successor":            {role: "chunkserver", dataDir: onSystem, replace: true, want: "dead node are rebuilt in " + onSystem + "/chunkserver, on the system disk"},
		"successor, own mount": {role: "chunkserver", dataDir: "/dev/shm/no-such-directory", replace: true, want: "localsnap drive replace m3:1 DEVICE"},
		"new node":             {role: "chunkserver", dataDir: onSystem, want: "on the system disk"},
		"new node, own mount":  {role: "chunkserver", dataDir: "/dev/shm/no-such-directory"},
		"with a drive":         {role: "chunkserver", dataDir: onSystem, replace: true, drives: []string{"DEVICE"}},
		"witness":              {role: "server", dataDir: onSystem, replace: true},
	} {
		var stderr strings.Builder
		n := Node{Machine: Machine{Dirs: Dirs{DataDir: c.dataDir}, Err: &stderr}, Drives: c.drives}
		n.warnOfDefaultDrive(enroll.Token{Profile: &fsm.Profile{Name: "m3"}, Replace: c.replace}, []string{c.role})
		if got := stderr.String(); !strings.Contains(got, c.want) || c.want == "" && got != "" {
			t.Errorf("%s: got %q, want %q", name, got, c.want)
		}
	}
}

func TestNBDHostFollowsAddress(t *testing.T) {
	t.Parallel()
	own := []string{"--address=10.0.1.1"}
	for args, want := range map[string]string{
		`--nbd-host=10.0.0.1 --zone=10.0.0.1`: "--nbd-host=10.0.1.1 --zone=10.0.0.1",
		`"--nbd-host 10.0.0.1"`:               "--nbd-host 10.0.1.1",
		`--nbd-host=10.0.0.12`:                "--nbd-host=10.0.0.12",
	} {
		dirs := Dirs{ConfigDir: t.TempDir()}
		if err := os.WriteFile(dirs.configFile(), []byte("LOCALSNAP_NODE=--address=10.0.0.1\nLOCALSNAP_ARGS="+args+"\n"), 0o600); err != nil {
			t.Fatal(err)
		}
		for range 2 { // an interrupted join is repeated
			checked := dirs.retainedFlags(own)
			err := writeNodeConfig(dirs.configFile(), own, nil)
			written := dirs.NodeConfig().Variables[varArgs].Words()
			if err != nil || strings.Join(written, " ") != want || !slices.Equal(checked, written) {
				t.Errorf("%s: checked %q and wrote %q, %v; want %s", args, checked, written, err, want)
			}
		}
	}
}
