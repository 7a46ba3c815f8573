package setup

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"github.com/localsnap/localsnap/cmd/internal/node/envfile"
	"github.com/localsnap/localsnap/fsm"
	"github.com/localsnap/localsnap/internal/durable"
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

// The variables of node.conf: the flags that init and join write, and the operator's own.
const (
	varNode = "LOCALSNAP_NODE"
	varArgs = "LOCALSNAP_ARGS"
)

// Config is the content of node.conf.
type Config struct {
	envfile.File
	path string
}

// NodeConfig reads node.conf. An unreadable file counts as empty, because commands also run as other users than root.
func (s Dirs) NodeConfig() Config { return Config{readConfig(s.configFile()), s.configFile()} }

func readConfig(path string) envfile.File {
	text, _ := os.ReadFile(path)
	return envfile.Parse(path, string(text))
}

// ConfigWarnings returns the warnings about all readable files that the units load.
func (s Dirs) ConfigWarnings() (warnings []string) {
	for _, name := range []string{"node", "server", "chunkserver*", "gateway", "disks", "backup"} {
		paths, _ := filepath.Glob(filepath.Join(s.ConfigDir, name+".conf"))
		for _, path := range paths {
			warnings = append(warnings, readConfig(path).Warnings...)
		}
	}
	return warnings
}

// Flags returns the flags that the unit passes to node serve.
func (c Config) Flags() []string {
	return slices.Concat(c.Variables[varNode].Words(), c.Variables[varArgs].Words())
}

var flagName = regexp.MustCompile(`--[a-z-]+`)

// Locate replaces the error with which node serve has rejected the flags. The result names the line, and
// quotes no value.
func (c Config) Locate(rejection error) error {
	const advice = "see localsnap node serve --help"
	rejected := flagName.FindString(rejection.Error())
	var lines []string
	for _, name := range []string{varArgs, varNode} {
		v := c.Variables[name]
		if slices.Contains(flagName.FindAllString(v.Value, -1), rejected) {
			return fmt.Errorf("%s, line %d: the flag %s is unknown or invalid: %s", c.path, v.Line, rejected, advice)
		}
		if v.Value != "" {
			lines = append(lines, fmt.Sprint("line ", v.Line))
		}
	}
	return fmt.Errorf("%s, %s: the flags do not describe a node: %s", c.path, strings.Join(lines, " or "), advice)
}

// withNBDHostMoved returns the text of node.conf for a node that gets the given own flags. An
// --nbd-host that names the node's old address follows it to the new one.
func withNBDHostMoved(text string, own []string) string {
	variables := envfile.Parse("", text).Variables
	from, to, args := addressIn(variables[varNode].Words()), addressIn(own), variables[varArgs]
	if from == "" || to == "" {
		return text
	}
	flag := regexp.MustCompile(`(--nbd-host[=\s"']+)` + regexp.QuoteMeta(from) + `([\s"']|$)`)
	return text[:args.Start] + flag.ReplaceAllString(text[args.Start:args.End], "${1}"+to+"${2}") + text[args.End:]
}

// addressIn returns the address in a result of ownFlags.
func addressIn(own []string) string {
	for _, flag := range own {
		if host, ok := strings.CutPrefix(flag, "--address="); ok {
			return host
		}
	}
	return ""
}

// retainedFlags returns the operator's flags as writeNodeConfig retains them.
func (s Dirs) retainedFlags(own []string) []string {
	text, _ := os.ReadFile(s.configFile()) // writeNodeConfig reports an unreadable file
	return envfile.Parse("", withNBDHostMoved(string(text), own)).Variables[varArgs].Words()
}

// writeNodeConfig sets the variables of the unit's environment file, and retains its other lines. It
// retains the operator's flags if there are no new ones.
func writeNodeConfig(path string, own, operators []string) error {
	text, err := os.ReadFile(path)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	changed := withNBDHostMoved(string(text), own)
	changed = withFlags(changed, varNode, own)
	changed = withFlags(changed, varArgs, operators)
	return durable.WriteFile(path, []byte(changed))
}

// withFlags returns the text of a file in which a variable holds flags. Without flags, an existing variable stays as it is.
func withFlags(text, name string, flags []string) string {
	if text != "" && !strings.HasSuffix(text, "\n") {
		text += "\n"
	}
	assignment := name + "=" + strings.Join(flags, " ")
	switch v, exists := envfile.Parse("", text).Variables[name]; {
	case !exists:
		return text + assignment + "\n"
	case len(flags) > 0:
		return text[:v.Start] + assignment + text[v.End:]
	}
	return text
}
