package main

import (
	"encoding/json"
	"errors"
	"io"
	"os"
	"os/exec"
	"path"
	"regexp"
	"slices"
	"strings"
	"testing"
)

const module = "github.com/localsnap/localsnap/"

// imports says which of our packages each may import. An arrow that is not
// listed is refused; the reason of a wall stands beside it.
var imports = map[string][]string{
	"chunkserver/chunk":             {},                    // the words: everybody speaks them, they know nobody
	"chunkserver/space":             {"chunkserver/chunk"}, // counts and views are enough for it
	"chunkserver/buffer":            {},                    // memory for whoever passes data on
	"chunkserver/meter":             {},                    // figures as plain values: what they are told with is not the data path's business
	"chunkserver/sleep":             {},                    // for whoever waits
	"chunkserver/turn":              {},                    // puts work off, and knows none of it
	"chunkserver/trace":             {},                    // in everybody's contexts
	"chunkserver/internal/race":     {},
	"chunkserver/store":             {"chunkserver/buffer", "chunkserver/turn", "chunkserver/space", "chunkserver/sleep", "chunkserver/chunk", "chunkserver/meter", "chunkserver/bolt", "chunkserver/store/files", "chunkserver/store/journal", "chunkserver/store/layer", "chunkserver/store/slots", "chunkserver/store/vfs"},
	"chunkserver/store/files":       {"chunkserver/buffer", "chunkserver/chunk", "chunkserver/store/slots", "chunkserver/store/vfs"},                    // blocks and where they lie: what they mean is the layers' business
	"chunkserver/store/journal":     {"chunkserver/turn", "chunkserver/chunk", "chunkserver/meter", "chunkserver/store/slots", "chunkserver/store/vfs"}, // keeps records: who executes them is told by callbacks
	"chunkserver/store/layer":       {"chunkserver/space", "chunkserver/chunk", "chunkserver/bolt", "chunkserver/store/slots"},                          // metadata only: never a file of blocks
	"chunkserver/store/slots":       {"chunkserver/chunk"},                                                                                              // numbers of places: who writes there, and what, is the business of others
	"chunkserver/store/vfs":         {"chunkserver/turn", "chunkserver/chunk"},                                                                          // names, bytes and room: what they are of is not its business
	"chunkserver/store/vfs/vfstest": {"chunkserver/chunk", "chunkserver/store/vfs"},
	"chunkserver/bolt":              {"chunkserver/chunk"}, // whoever keeps a file of bbolt: its damage is theirs to tell
	"chunkserver/replica":           {"chunkserver/chunk"}, // pure: the simulator runs the very code that serves
	"chunkserver/resync":            {"chunkserver/chunk"}, // pure, likewise
	"chunkserver/wire":              {"chunkserver/turn", "chunkserver/space", "chunkserver/buffer", "chunkserver/chunk", "chunkserver/meter", "chunkserver/trace", "chunkserver/replica", "cluster/identity"},
	"chunkserver":                   {"chunkserver/turn", "chunkserver/sleep", "chunkserver/buffer", "chunkserver/chunk", "chunkserver/meter", "chunkserver/resync", "chunkserver/store", "chunkserver/replica", "chunkserver/wire"},
	"chunkserver/volume":            {"chunkserver/turn", "chunkserver/sleep", "chunkserver/buffer", "chunkserver/chunk", "chunkserver/meter", "chunkserver/trace", "chunkserver/wire"}, // never the store: data is reached through a primary
	"chunkserver/nbd":               {"chunkserver/turn", "chunkserver/sleep", "chunkserver/buffer"},                                                                                    // any device can be exported; fuzzed alone
	"chunkserver/gateway":           {"chunkserver/sleep", "chunkserver/chunk", "chunkserver/trace", "chunkserver/volume", "chunkserver/nbd", "chunkserver/wire", "cluster/identity", "cluster/local", "fsm"},
	"chunkserver/disk":              {"api/client", "chunkserver/nbd", "chunkserver/sleep", "cluster/durable"},         // privileged: what it needs of the cluster it asks for, as anybody does
	"fsm":                           {"chunkserver/chunk", "chunkserver/bolt", "cluster/durable", "cluster/retention"}, // knows neither Raft nor clocks, so a log is a slice
	"cluster":                       {"chunkserver/sleep", "fsm", "chunkserver/chunk", "chunkserver/meter", "chunkserver/bolt", "cluster/durable"},
	"cluster/identity":              {"cluster/local"}, // who is who: everybody who connects or is connected to asks it
	"cluster/address":               {"cluster"},       // as users write them
	"cluster/durable":               {},                // files after a crash
	"cluster/keyed":                 {},
	"cluster/retention":             {},                                                                // for whoever keeps some of many, in the state or elsewhere
	"cluster/local":                 {},                                                                // the way there
	"cluster/awake":                 {},                                                                // silence of anybody
	"cluster/lease":                 {"cluster/awake", "fsm", "chunkserver/chunk", "chunkserver/wire"}, // decides on plain values: no session, no clock
	"cluster/fleet":                 {"cluster/awake", "fsm", "chunkserver/chunk", "chunkserver/wire"}, // likewise
	"cluster/coordinator":           {"chunkserver/space", "cluster/awake", "cluster/keyed", "cluster/lease", "chunkserver/sleep", "cluster", "cluster/fleet", "fsm", "chunkserver/chunk", "chunkserver/meter", "chunkserver/wire"},
	"api":                           {"chunkserver/space", "chunkserver/sleep", "api/client", "cluster", "cluster/identity", "fsm", "chunkserver/chunk", "chunkserver/trace"},
	"api/client":                    {}, // for anybody's programs: carries nothing of ours along
	"api/apitest":                   {"api/client", "chunkserver/disk", "integration", "cmd/role"},
	"api/bytesize":                  {},                                                                                                          // as people write and read them
	"api/csi":                       {"api/client", "chunkserver/disk", "chunkserver/sleep", "cluster/local"},                                    // a client of the cluster, as others are
	"api/docker":                    {"api/bytesize", "api/client", "chunkserver/disk", "chunkserver/sleep", "cluster/durable", "cluster/keyed"}, // likewise
	"api/page":                      {"api/bytesize", "api/client", "api/doctor", "api/overview", "fsm"},                                         // a client of the API in its own process, of fsm it has the rules for names
	"api/doctor":                    {"api/bytesize", "api/client"},                                                                              // judges what others have asked for
	"api/overview":                  {"api/client", "api/doctor"},                                                                                // as anybody may ask
	"cmd/role": {"chunkserver/sleep", "api", "api/client", "api/page", "cluster", "cluster/address", "cluster/coordinator", "cluster/durable", "cluster/identity", "cluster/local", "fsm",
		"chunkserver", "chunkserver/gateway", "chunkserver/chunk", "chunkserver/meter", "chunkserver/nbd", "chunkserver/store", "chunkserver/volume", "chunkserver/wire"}, // puts all together
	"cmd/role/scrape": {}, // roles are asked over HTTP, whatever version they are
	"cmd/localsnap": {"api/bytesize", "chunkserver/sleep", "cmd/role", "cmd/role/scrape", "api/client", "api/csi", "api/docker", "api/doctor", "api/overview", "cluster", "cluster/address", "cluster/durable", "cluster/identity", "cluster/local", "cluster/retention", "fsm",
		"chunkserver/backup", "chunkserver/backup/place", "chunkserver/backup/transfer", "chunkserver/nbd", "chunkserver/chunk", "chunkserver/disk", "chunkserver/meter", "chunkserver/store", "chunkserver/trace"}, // flags, and what is printed: it reaches clusters as any program does, and looks into directories of roles that are down

	"chunkserver/backup":                 {"chunkserver/backup/place", "chunkserver/buffer", "chunkserver/sleep"}, // volumes are ranges of bytes to it: a test keeps them in memory
	"chunkserver/backup/place":           {"chunkserver/sleep"},                                                   // names and bytes: what they are of is not its business
	"chunkserver/backup/place/placetest": {"chunkserver/backup/place"},
	"chunkserver/backup/transfer":        {"api/client", "chunkserver/backup", "chunkserver/nbd", "chunkserver/sleep"}, // reaches the cluster as any user does

	"integration":         {"api/client", "chunkserver/store"}, // drives the binary, as a user does; of stores it has only small ones begin
	"integration/demo":    {"integration"},
	"integration/bench":   {"integration", "api/client"},
	"integration/nemesis": {"integration", "api/client"},
	"integration/mutants": {}, // knows Go, and nothing of what it breaks
	"integration/figures": {}, // reads what go test prints
}

// ARCHITECTURE.md says what each package is, and why each module is needed.
func TestPackagesAndModulesAreListed(t *testing.T) {
	t.Parallel()
	text, err := os.ReadFile("../../ARCHITECTURE.md")
	if err != nil {
		t.Fatal(err)
	}
	packages, modules, _ := strings.Cut(string(text), "\n## Dependencies\n")
	for name := range imports {
		if !strings.Contains(packages, "\n| `"+name+"` |") {
			t.Errorf("ARCHITECTURE.md does not list package %s", name)
		}
	}
	text, err = exec.Command("go", "mod", "edit", "-json", "../../go.mod").Output()
	if err != nil {
		t.Fatal(err)
	}
	var needed struct {
		Require []struct {
			Path     string
			Indirect bool
		}
	}
	if err := json.Unmarshal(text, &needed); err != nil {
		t.Fatal(err)
	}
	for _, m := range needed.Require {
		name := path.Base(regexp.MustCompile(`/v\d+$`).ReplaceAllString(m.Path, ""))
		if !m.Indirect && !strings.Contains(modules, name) {
			t.Errorf("ARCHITECTURE.md does not say what %s is for", m.Path)
		}
	}
}

func TestImports(t *testing.T) {
	t.Parallel()
	out, err := exec.Command("go", "list", "-json=ImportPath,Imports", "../../...").Output()
	if err != nil {
		t.Fatal(err)
	}
	for dec := json.NewDecoder(strings.NewReader(string(out))); ; {
		var pkg struct {
			ImportPath string
			Imports    []string
		}
		if err := dec.Decode(&pkg); errors.Is(err, io.EOF) {
			break
		} else if err != nil {
			t.Fatal(err)
		}
		name := strings.TrimPrefix(pkg.ImportPath, module)
		allowed, known := imports[name]
		if !known {
			t.Errorf("package %s is in no room: list it here with what it may import", name)
		}
		for _, imported := range pkg.Imports {
			if ours, ok := strings.CutPrefix(imported, module); ok && !slices.Contains(allowed, ours) {
				t.Errorf("%s must not import %s", name, ours)
			}
		}
	}
}
