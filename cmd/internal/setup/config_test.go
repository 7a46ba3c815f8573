package setup

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/localsnap/localsnap/fsm"
)

// Joining again retains the operator's flags and comments.
func TestWriteNodeConfig(t *testing.T) {
	t.Parallel()
	path := filepath.Join(t.TempDir(), "node.conf")
	if err := os.WriteFile(path, []byte("# comment\nLOCALSNAP_ARGS=--zone=a\nLOCALSNAP_NODE='--id=old' \\\n --role=gateway"), 0o600); err != nil {
		t.Fatal(err)
	}
	if err := writeNodeConfig(path, []string{"--id=new", "--role=server"}, nil); err != nil {
		t.Fatal(err)
	}
	if got, err := os.ReadFile(path); err != nil || string(got) != "# comment\nLOCALSNAP_ARGS=--zone=a\nLOCALSNAP_NODE=--id=new --role=server\n" {
		t.Errorf("got %q, %v", got, err)
	}
}

func TestFlagsMustFitTheFile(t *testing.T) {
	t.Parallel()
	n := Node{Flags: []string{"--zone=$HOME"}}
	if _, err := n.parse(fsm.Profile{Name: "m1", Addresses: []string{"127.0.0.1"}}, nil); err == nil || !strings.Contains(err.Error(), "cannot be stored") {
		t.Errorf("got %v, want a refusal", err)
	}
}

func TestRejectedFlagIsLocated(t *testing.T) {
	t.Parallel()
	dirs := Dirs{ConfigDir: t.TempDir()}
	if err := os.WriteFile(dirs.configFile(), []byte("LOCALSNAP_NODE=\"--id=a\n--role=gateway\"\nLOCALSNAP_ARGS=--port=secret\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	config := dirs.NodeConfig()
	text := config.Locate(errors.New(`--port: "secret" is not a number`)).Error()
	if len(config.Flags()) != 3 || !strings.Contains(text, "node.conf, line 3: the flag --port ") || strings.Contains(text, "secret") {
		t.Errorf("the flags %q are rejected with: %s", config.Flags(), text)
	}
}
