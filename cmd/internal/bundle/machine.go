package bundle

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"runtime"
	"slices"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/localsnap/localsnap/cmd/internal/node/envfile"
	"github.com/localsnap/localsnap/internal/program"
)

// Machine returns the parts that describe this machine. They add the credentials that they find in
// configDir to secrets.
func Machine(version, configDir string, secrets *Secrets) []Part {
	return []Part{
		{"machine.txt", "the version of this command, and this machine's kernel, memory and load", partTime, func(context.Context) (content, error) {
			return system(version)
		}},
		{"settings.txt", "the known settings in this machine's configuration files", partTime, func(context.Context) (content, error) {
			return settings(configDir, secrets)
		}},
		{"units.txt", "the state of this machine's localsnap units", partTime, units},
		{"journal.txt", "the recent log lines of those units", partTime, journal},
	}
}

// plain returns content that is free text.
func plain(text string) content { return func(s *scrubber) string { return s.text(text) } }

// systemLines lists files of the system, and the lines to take from each.
var systemLines = []struct {
	path string
	take *regexp.Regexp
}{
	{"/etc/os-release", regexp.MustCompile(`(?m)^PRETTY_NAME=.*`)},
	{"/proc/cpuinfo", regexp.MustCompile(`model name.*`)},
	{"/proc/meminfo", regexp.MustCompile(`(?m)^(MemTotal|MemAvailable|SwapTotal|SwapFree|Dirty):.*`)},
	{"/proc/loadavg", regexp.MustCompile(`.+`)},
	{"/proc/uptime", regexp.MustCompile(`.+`)},
	{"/proc/pressure/io", regexp.MustCompile(`.+`)},
	{"/proc/pressure/memory", regexp.MustCompile(`.+`)},
	{"/proc/modules", regexp.MustCompile(`(?m)^(nbd|fuse|dm_crypt) \d+ \d+`)},
}

func system(version string) (content, error) {
	var kernel unix.Utsname
	errs := []error{unix.Uname(&kernel)}
	text := fmt.Sprintf("localsnap: %s, %s, %s\nhost: %s\nkernel: %s %s\nCPUs: %d\nuser ID: %d\n", version, runtime.Version(), runtime.GOARCH,
		unix.ByteSliceToString(kernel.Nodename[:]), unix.ByteSliceToString(kernel.Release[:]), unix.ByteSliceToString(kernel.Version[:]),
		runtime.NumCPU(), os.Geteuid())
	for _, f := range systemLines {
		lines, err := readOptional(f.path)
		errs = append(errs, err)
		for _, line := range slices.Compact(f.take.FindAllString(lines, -1)) {
			text += f.path + ": " + strings.Join(strings.Fields(strings.ReplaceAll(line, `"`, "")), " ") + "\n"
		}
	}
	return plain(text), errors.Join(errs...)
}

// readOptional reads a file that need not exist.
func readOptional(path string) (string, error) {
	f, err := os.Open(path)
	if errors.Is(err, fs.ErrNotExist) {
		return "", nil
	}
	if err != nil {
		return "", err
	}
	defer f.Close()
	return readLines(f)
}

var (
	// flagVariables hold command lines, of which only the values of knownFlags enter a bundle.
	flagVariables = set(`LOCALSNAP_NODE LOCALSNAP_ARGS LOCALSNAP_FOLLOW_ARGS LOCALSNAP_PRUNE_ARGS`)
	knownFlags    = set(`
		--id --address --port --role --servers --server --join --listen --disk --tls --metrics --metrics-port --log-level
		--patience --heartbeat-timeout --linger --undo-time --replace-after --host --zone --class --cache-size --scrub-rate --scrub-period
		--nbd-host --nbd-port --nbd-socket --nbd-socket-group --nbd-memory --reconnect-time --pool --limit --expire-deleted`)
	knownVariables = set(`
		LOCALSNAP_SERVERS LOCALSNAP_GATEWAY LOCALSNAP_TLS LOCALSNAP_FUSE LOCALSNAP_NBD_SOCKET_GROUP
		LOCALSNAP_BACKUP_PLACE LOCALSNAP_BACKUP_KEEP MIN_KEEP MIN_EXPIRE_DELETED AWS_REGION GOMEMLIMIT GOMAXPROCS GOGC`)

	flagName = regexp.MustCompile(`^--[a-z-]+$`)
)

func settings(dir string, secrets *Secrets) (content, error) {
	entries, err := os.ReadDir(dir)
	errs := []error{err}
	var text strings.Builder
	for _, entry := range entries {
		if filepath.Ext(entry.Name()) != ".conf" {
			continue
		}
		path := filepath.Join(dir, entry.Name())
		file, err := readOptional(path)
		errs = append(errs, err)
		lines := assignments(path, file)
		secrets.AddVariables(slices.Concat(lines, strings.Split(file, "\n"))) // also those that a later line overrides
		fmt.Fprintf(&text, "# %s\n", path)
		for _, line := range lines {
			switch name, value, _ := envfile.Cut(line); {
			case flagVariables[name]:
				fmt.Fprintf(&text, "%s=%s\n", name, filterFlags(value))
			case knownVariables[name]:
				fmt.Fprintf(&text, "%s=%s\n", name, value)
			}
		}
	}
	return plain(text.String()), errors.Join(errs...)
}

// assignments returns the settings of a configuration file, each as NAME=VALUE.
func assignments(path, text string) (lines []string) {
	if filepath.Base(path) == "repositories.conf" { // the only one that systemd does not read
		return envfile.Lines(text)
	}
	for name, v := range envfile.Parse(path, text).Variables {
		if !flagVariables[name] { // a quote that is not closed would reveal the following lines
			v.Value, _, _ = strings.Cut(v.Value, "\n")
		}
		lines = append(lines, name+"="+v.Value)
	}
	slices.Sort(lines)
	return lines
}

// filterFlags returns a command line without the values of unknown flags.
func filterFlags(line string) string {
	words := strings.Fields(line)
	previous := ""
	for i, word := range words {
		name, _, hasValue := strings.Cut(word, "=")
		isFlag := flagName.MatchString(name)
		if isFlag && hasValue && !knownFlags[name] {
			words[i] = name + "=" + removed
		}
		if !isFlag && !knownFlags[previous] {
			words[i] = removed
		}
		previous = word
	}
	return strings.Join(words, " ")
}

const unitPattern = "localsnap*"

func units(ctx context.Context) (content, error) {
	text, err := output(ctx, "systemctl", "show", "--all", "--property=Id,ActiveState,SubState,Result,NRestarts,ExecMainStatus,ActiveEnterTimestamp,MemoryCurrent", unitPattern)
	return plain(text), err
}

func journal(ctx context.Context) (content, error) {
	// The newest lines come first, so that the size limit drops the oldest.
	text, err := output(ctx, "journalctl", "--unit="+unitPattern, "--lines=10000", "--reverse", "--utc", "--output=short-iso-precise", "--no-pager")
	return func(s *scrubber) string {
		var lines []string
		for line := range strings.Lines(text) {
			lines = append(lines, s.logLine(strings.TrimSuffix(line, "\n"))+"\n")
		}
		slices.Reverse(lines)
		return strings.Join(lines, "")
	}, err
}

// output runs a program. Text on its standard error counts as a failure, because that is the only way
// in which journalctl reports that it hides other users' lines.
func output(ctx context.Context, name string, args ...string) (string, error) {
	cmd := exec.CommandContext(ctx, name, args...)
	cmd.WaitDelay = time.Second
	stdout, complaint, err := program.Capture(cmd, maxPart)
	if cmd.Process == nil {
		return "", fmt.Errorf("cannot run %s: %w", name, cmp.Or(errors.Unwrap(err), err))
	}
	text, unread := readLines(strings.NewReader(stdout))
	err = cmp.Or(unread, err)
	if complaint != "" {
		err = errors.Join(err, errors.New(strings.TrimSpace(complaint)))
	}
	return text, err
}

var (
	// textAttributes lists the log attributes whose text may enter a bundle. Numbers, durations and booleans always do.
	textAttributes = set(`
		time level msg err error reason because summary step state severity kind type call method route request role roles
		volume volumes snapshot snapshots backup repository job run group pool user directory file dir path drive
		node machine host address addresses server leader peer primary gateway chunkserver chunkservers client id name
		copyset copysets chunk layer from to since until version manager`)

	attribute = regexp.MustCompile(`^([\w.]+)=(` + quoted + `|[^\s"]*)( |$)`)
	number    = regexp.MustCompile(`^(true|false|-?[0-9]{1,20}[0-9.hmµns]{0,20})$`)
	// action matches the name of the action in the query of an API request.
	action = regexp.MustCompile(`(?:^"?|&)(Action=[A-Za-z]+)`)
)

// logLine filters a line of the journal. The attributes of a line from package slog pass an allow-list.
// Other lines, such as those of systemd or a panic, are free text.
func (s *scrubber) logLine(line string) string {
	start := strings.Index(line, "time=")
	if start < 0 {
		return s.text(line)
	}
	text, rest := s.text(line[:start]), line[start:]
	for rest != "" {
		m := attribute.FindStringSubmatch(rest)
		if m == nil {
			return text + removed
		}
		name, value := m[1], m[2]
		switch a := action.FindStringSubmatch(value); {
		case name == "query" && a != nil:
			value = a[1]
		case textAttributes[name] || number.MatchString(value):
			value = s.value(value)
		default:
			value = removed
		}
		text, rest = text+name+"="+value+m[3], rest[len(m[0]):]
	}
	return text
}
