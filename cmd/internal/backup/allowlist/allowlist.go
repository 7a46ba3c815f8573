// Package allowlist reads and writes the file in which root lists the repositories that a machine's backup
// runner may use, and opens those repositories.
package allowlist

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"math"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"
	"unicode"
	"unicode/utf8"

	"github.com/localsnap/localsnap/cmd/internal/bundle/redact"
	"github.com/localsnap/localsnap/cmd/internal/node/envfile"
	"github.com/localsnap/localsnap/fsm"
	"github.com/localsnap/localsnap/fsm/retention"
	"github.com/localsnap/localsnap/internal/durable"
)

// List is the content of the file:
//
//	[s3://bucket/folder]
//	MIN_KEEP=7d,4w,12mo
//	AWS_ACCESS_KEY_ID=...
//
// No API action changes it, so a stolen token can neither direct backups elsewhere nor shorten their retention.
type List struct {
	Path         string
	Repositories []Entry
	Warnings     []string // about settings that are repeated within a section

	shared map[string]string // the variables of SharedFile
}

// Entry is one section of a List.
type Entry struct {
	Location string

	MinKeep   retention.Policy // nil if no job may prune
	MinExpiry time.Duration    // of the backups of deleted volumes, in whole days; 0 if they never expire
	Adopt     []string         // the jobs that may also prune the cluster's other backups

	Settings map[string]string // the key and the credentials

	shared    map[string]string
	keyOrigin string // "FILE, line N: " for the line that sets the key, if the section has one
}

// The variables of a section that are not credentials.
const (
	VarMinKeep   = "MIN_KEEP"
	VarMinExpiry = "MIN_EXPIRE_DELETED"
	varAdopt     = "ADOPT"
	VarKeyFile   = "LOCALSNAP_BACKUP_KEY"

	// varKey holds the encryption key itself.
	varKey = "KEY"
)

const (
	day = 24 * time.Hour
	// maxFile is the size of the largest file that is read, in bytes.
	maxFile = 1 << 20

	fileHeader = `# The repositories that this machine's backup runner may use, with their credentials and minimum retention.
# localsnap backup job set rewrites this file. Copy it to each machine that runs localsnap-runner.
`
)

// SharedFile returns the path of the settings that the repositories share with the backup timers.
func (l *List) SharedFile() string { return filepath.Join(filepath.Dir(l.Path), "backup.conf") }

// Read reads the file at path. If that does not exist, no repository is allowed.
func Read(path string) (*List, error) {
	l := &List{Path: path, shared: make(map[string]string)}
	shared, err := readProtected(l.SharedFile())
	if err != nil {
		return nil, err
	}
	for name, v := range envfile.Parse(l.SharedFile(), shared).Variables {
		l.shared[name] = v.Value
	}
	text, err := readProtected(path)
	if err != nil {
		return nil, err
	}
	setOn := make(map[string]int) // the line of each variable of the current section
	for i, line := range envfile.Lines(text) {
		line = strings.TrimPrefix(line, "export ") // as copied from a shell
		if err := l.parse(line); err != nil {
			return nil, fmt.Errorf("%s, line %d: %w", path, i+1, err)
		}
		switch name, _, assigns := envfile.Cut(line); {
		case strings.HasPrefix(line, "["):
			clear(setOn)
		case assigns:
			if name == varKey || name == VarKeyFile {
				l.Repositories[len(l.Repositories)-1].keyOrigin = fmt.Sprintf("%s, line %d: ", path, i+1)
			}
			if earlier := setOn[name]; earlier > 0 {
				l.Warnings = append(l.Warnings, fmt.Sprintf("%s, line %d: %s is set again, so line %d has no effect", path, i+1, name, earlier))
			}
			setOn[name] = i + 1
		}
	}
	return l, nil
}

// readProtected reads a file that only root and this process's user can change, or returns "" if there is none.
func readProtected(path string) (string, error) {
	f, err := os.Open(path)
	if errors.Is(err, fs.ErrNotExist) {
		return "", nil
	}
	if err != nil {
		return "", err
	}
	defer f.Close()
	info, err := f.Stat()
	if err != nil {
		return "", err
	}
	owner := int(info.Sys().(*syscall.Stat_t).Uid)
	switch {
	case owner != 0 && owner != os.Geteuid() || info.Mode().Perm()&0o022 != 0:
		return "", fmt.Errorf("%s can be changed by other users than root: chown it to root, and chmod 600 it", path)
	case info.Size() > maxFile:
		return "", fmt.Errorf("%s is larger than %d MiB", path, maxFile>>20)
	}
	text, err := io.ReadAll(io.LimitReader(f, maxFile))
	return string(text), err
}

// parse adds one line. Its errors quote nothing that may be a secret.
func (l *List) parse(line string) (err error) {
	if line == "" {
		return nil
	}
	if err := checkCharacters(line); err != nil {
		return err
	}
	if line[0] == '[' && line[len(line)-1] == ']' {
		where := strings.TrimSpace(line[1 : len(line)-1])
		location, err := Location(where)
		if absolute := filepath.IsAbs(where) || strings.HasPrefix(where, "s3://"); err != nil || !absolute {
			return fmt.Errorf("want the absolute path of a directory or s3://BUCKET/FOLDER, of at most %d bytes and without credentials", fsm.MaxLocation)
		}
		a, listed := l.Find(location)
		if listed {
			return fmt.Errorf("%s is listed twice", location)
		}
		return l.Set(a)
	}
	name, value, ok := envfile.Cut(line)
	if !ok || len(l.Repositories) == 0 {
		return errors.New("want [REPOSITORY], followed by lines of NAME=VALUE")
	}
	if err := checkQuotes(line, value); err != nil {
		return err
	}
	switch a := &l.Repositories[len(l.Repositories)-1]; {
	case name == VarMinKeep:
		if a.MinKeep, err = retention.Parse(value); err != nil || len(ByTime(a.MinKeep)) == 0 {
			err = fmt.Errorf("%s must be a retention policy that has a unit of time, as in 7d", VarMinKeep)
		}
	case name == VarMinExpiry:
		days, err := strconv.ParseUint(strings.TrimSuffix(value, "d"), 10, 16)
		if err != nil || days == 0 {
			return fmt.Errorf("%s must be from 1d to %dd", VarMinExpiry, math.MaxUint16)
		}
		a.MinExpiry = time.Duration(days) * day
	case name == varAdopt:
		a.Adopt = strings.FieldsFunc(value, func(r rune) bool { return r == ',' || unicode.IsSpace(r) })
	case name == varKey, name == VarKeyFile, name == "SSL_CERT_FILE", awsVariable.MatchString(name):
		a.Settings[name] = value
	default:
		return fmt.Errorf("unknown variable: use %s, %s, %s, %s, %s, SSL_CERT_FILE or AWS_*, in capitals", VarMinKeep, VarMinExpiry, varAdopt, varKey, VarKeyFile)
	}
	return err
}

var awsVariable = regexp.MustCompile(`^AWS_[A-Z0-9_]+$`)

// checkCharacters rejects the invisible characters that pasting or a wrong encoding leaves in a line.
func checkCharacters(line string) error {
	for _, r := range line {
		if r == utf8.RuneError {
			return errors.New("the text is not UTF-8: save the file as UTF-8")
		}
		if !unicode.IsGraphic(r) && r != '\t' {
			return fmt.Errorf("it has the invisible character %U: type the line again, and save the file as UTF-8", r)
		}
	}
	return nil
}

// checkQuotes rejects a value that starts with a quote which envfile.Cut has not removed.
func checkQuotes(line, value string) error {
	first, _ := utf8.DecodeRuneInString(value)
	if wasQuoted := !strings.HasSuffix(line, value); !wasQuoted && unicode.Is(unicode.Quotation_Mark, first) {
		return errors.New("the value's quote is typographic or not closed: use two straight quotes, or none")
	}
	return nil
}

// ByTime returns the rules of p that count periods. The others count runs, which any administrator can
// start, so they guarantee nothing.
func ByTime(p retention.Policy) retention.Policy {
	return slices.DeleteFunc(slices.Clone(p), func(r retention.Rule) bool { return r.Period == 0 })
}

// Location returns the canonical form of a repository's location, in which jobs and lists name it.
func Location(where string) (location string, err error) {
	switch {
	case redact.Text(where) != where:
		return "", errors.New("the location of a repository is stored in the cluster, so it must not contain a key or credentials")
	case strings.HasPrefix(where, "s3://"):
		location = strings.TrimRight(where, "/")
	case where == "" || strings.Contains(where, "://") || strings.HasPrefix(where, "s3:"):
		return "", fmt.Errorf("%.100q is neither a directory nor s3://BUCKET/FOLDER", where)
	default:
		location, err = filepath.Abs(where)
	}
	if len(location) > fsm.MaxLocation || strings.ContainsFunc(location, func(r rune) bool { return !fsm.Visible(r) }) {
		return "", fmt.Errorf("repository %.100q: the location must have at most %d bytes, and only visible characters", location, fsm.MaxLocation)
	}
	return location, err
}

// Find returns a copy of the section of a repository, or a new one if it is not listed.
func (l *List) Find(location string) (a Entry, listed bool) {
	i := slices.IndexFunc(l.Repositories, func(a Entry) bool { return a.Location == location })
	if i < 0 {
		return Entry{Location: location, Settings: make(map[string]string), shared: l.shared}, false
	}
	a = l.Repositories[i]
	a.Settings, a.Adopt = maps.Clone(a.Settings), slices.Clone(a.Adopt)
	return a, true
}

// Set adds or replaces a section.
func (l *List) Set(a Entry) error {
	i := slices.IndexFunc(l.Repositories, func(other Entry) bool { return other.Location == a.Location })
	switch {
	case i >= 0:
		l.Repositories[i] = a
	case len(l.Repositories) >= fsm.MaxAllowed:
		return fmt.Errorf("at most %d repositories are allowed: remove one from %s", fsm.MaxAllowed, l.Path)
	default:
		l.Repositories = append(l.Repositories, a)
	}
	return nil
}

// Write atomically replaces the file.
func (l *List) Write() error {
	text := []byte(fileHeader)
	for _, a := range l.Repositories {
		text = fmt.Appendf(text, "\n[%s]\n", a.Location)
		values := maps.Clone(a.Settings)
		values[VarMinKeep], values[varAdopt] = a.MinKeep.String(), strings.Join(a.Adopt, ",")
		if a.MinExpiry > 0 {
			values[VarMinExpiry] = fmt.Sprintf("%dd", (a.MinExpiry+day-1)/day)
		}
		for _, name := range slices.Sorted(maps.Keys(values)) {
			line, ok := envfile.Assignment(name, values[name])
			if !ok || checkCharacters(line) != nil {
				return fmt.Errorf("%s contains a line break, or other characters that the file cannot hold", name)
			}
			if values[name] != "" {
				text = fmt.Appendln(text, line)
			}
		}
	}
	if err := durable.MkdirAll(filepath.Dir(l.Path), 0o755); err != nil {
		return err
	}
	return durable.WriteFile(l.Path, text)
}
