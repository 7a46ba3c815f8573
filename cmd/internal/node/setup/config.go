package setup

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/localsnap/localsnap/cluster/durable"
	"github.com/localsnap/localsnap/fsm"
)

// ownFlags returns the flags of node serve that follow from a machine's certificate.
func (s Dirs) ownFlags(profile fsm.Profile, servers []string) ([]string, error) {
	dir, err := filepath.Abs(s.tlsDir())
	flags := []string{"--id=" + profile.Name, "--address=" + profile.Addresses[0], "--role=" + strings.Join(profile.Roles, ","), "--tls=" + dir}
	if len(servers) > 0 {
		flags = append(flags, "--servers="+strings.Join(servers, ","))
	}
	return flags, err
}

// Flags returns the flags of node serve in node.conf. It returns none if the file is unreadable.
func (s Dirs) Flags() []string {
	return slices.Concat(storedFlags(s.configFile(), "LOCALSNAP_NODE"), storedFlags(s.configFile(), "LOCALSNAP_ARGS"))
}

// storedFlags returns the flags in a variable of the unit's environment file. It returns none if they
// use the file's quoting.
func storedFlags(path, variable string) (flags []string) {
	text, _ := os.ReadFile(path) // writeNodeConfig reports an error
	for line := range strings.Lines(string(text)) {
		if value, ok := strings.CutPrefix(line, variable+"="); ok {
			flags = strings.Fields(value)
			if strings.ContainsAny(value, `"'\`) {
				flags = nil
			}
		}
	}
	return flags
}

// writeNodeConfig sets the variables of the unit's environment file, and retains its other lines. It
// leaves the operator's flags unchanged if there are no new ones.
func writeNodeConfig(path string, own, operators []string) error {
	text, err := os.ReadFile(path)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	lines := slices.Collect(strings.Lines(strings.TrimRight(string(text), "\n") + "\n"))
	set := func(name string, flags []string) {
		line := name + "=" + strings.Join(flags, " ") + "\n"
		found := false
		for i := range lines {
			if strings.HasPrefix(lines[i], name+"=") {
				found = true
				if len(flags) > 0 {
					lines[i] = line
				}
			}
		}
		if !found {
			lines = append(lines, line)
		}
	}
	set("LOCALSNAP_NODE", own)
	set("LOCALSNAP_ARGS", operators)
	return durable.WriteFile(path, []byte(strings.TrimLeft(strings.Join(lines, ""), "\n")))
}
