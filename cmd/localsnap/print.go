package main

import (
	"cmp"
	"encoding/json"
	"fmt"
	"io"
	"slices"
	"strconv"
	"strings"
	"time"
	"unicode/utf16"

	"github.com/localsnap/localsnap/api/bytesize"
	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/fsm"
)

// show prints value as JSON if asJSON is set, and calls text otherwise.
func show(w io.Writer, asJSON bool, value any, text func(io.Writer) error) error {
	if !asJSON {
		return text(w)
	}
	var b strings.Builder
	encoder := json.NewEncoder(&b)
	encoder.SetIndent("", "  ")
	encoder.SetEscapeHTML(false)
	if err := encoder.Encode(value); err != nil {
		return err
	}
	_, err := io.WriteString(w, escape(b.String(), func(r rune) (escaped string) {
		for _, unit := range utf16.Encode([]rune{r}) {
			escaped += fmt.Sprintf(`\u%04x`, unit)
		}
		return escaped
	}))
	return err
}

// Names are untrusted. Control and invisible characters in them could move the cursor,
// reverse the text direction or disguise one name as another, so all output escapes
// them: use plain for sentences, word for a name on its own, and argument for a name
// in a suggested command.

// plain escapes the invisible characters in text, except newlines.
func plain(text string) string { return escape(text, inShell) }

// word returns name in the shell's $'...' quoting if it contains invisible characters
// or leading or trailing space, and unchanged otherwise.
func word(name string) string {
	if strings.TrimSpace(name) == name && plain(name) == name && !strings.Contains(name, "\n") {
		return name
	}
	return "$'" + plain(strings.NewReplacer(`\`, `\\`, `'`, `\'`, "\n", `\n`).Replace(name)) + "'"
}

// argument quotes name, if necessary, for use in a shell command.
func argument(name string) string {
	if seen := word(name); seen != name || !strings.ContainsAny(name, " '\"\\$`!*?[](){}<>|&;#~") {
		return seen
	}
	return "'" + strings.ReplaceAll(name, "'", `'\''`) + "'"
}

// inShell returns the escape sequence for r inside $'...'.
func inShell(r rune) string { return strings.Trim(strconv.QuoteRuneToASCII(r), "'") }

// escape replaces each invisible character r, except newline, with as(r).
func escape(text string, as func(rune) string) string {
	var b strings.Builder
	for _, r := range text {
		if r == '\n' || fsm.Visible(r) {
			b.WriteRune(r)
		} else {
			b.WriteString(as(r))
		}
	}
	return b.String()
}

// timeText formats an API timestamp in the local time zone.
func timeText(micros uint64) string {
	return time.UnixMicro(int64(micros)).Format(time.DateTime)
}

func volumeState(f client.FileInfo) string {
	switch {
	case f.DataLost:
		return "data lost"
	case f.Mark != "":
		return string(f.Mark)
	case f.Restored != nil && f.Restored.State == client.Standby:
		return "standby"
	case f.Deleting:
		return "deleting"
	case f.Status == client.Flattening:
		return fmt.Sprintf("flattening %d%%", f.Progress)
	case f.Status == client.Unflattened && f.Readonly:
		return "clone, read-only"
	case f.Status == client.Unflattened:
		return "clone"
	case f.Readonly:
		return "read-only"
	}
	return "ready"
}

// poolOf returns the name of a volume's pool.
func poolOf(f client.FileInfo) string { return cmp.Or(f.Poolset, fsm.DefaultPool) }

// optionalColumns follow the fixed columns of a volume table, each only if some volume needs it.
var optionalColumns = []struct {
	header string
	needed func(client.FileInfo) bool
	text   func(client.FileInfo) string
}{
	{"POOL", func(f client.FileInfo) bool { return poolOf(f) != fsm.DefaultPool }, poolOf},
	{"BACKUP", func(f client.FileInfo) bool { return f.Backup != nil }, backupText},
	{"LABEL", func(f client.FileInfo) bool { return f.Label != "" }, func(f client.FileInfo) string { return cmp.Or(f.Label, "-") }},
}

func printVolumes(w io.Writer, files []client.FileInfo) error {
	header := "PATH\tSIZE\tSTATE\tOWNER\tCREATED\tSCHEDULE\tTAKES"
	var optional []func(client.FileInfo) string
	for _, column := range optionalColumns {
		if slices.ContainsFunc(files, column.needed) {
			header, optional = header+"\t"+column.header, append(optional, column.text)
		}
	}
	return table(w, header, len(files), func(i int) string {
		f := files[i]
		size, state := bytesize.Text(f.FileLength), volumeState(f)
		if f.Type == client.Directory {
			size, state = "-", "directory"
		}
		takes := "-"
		if f.Space != nil {
			takes = bytesize.About(f.Space.Used)
		}
		row := fmt.Sprintf("%s\t%s\t%s\t%s\t%s\t%s\t%s", f.File, size, state, f.User, timeText(f.Time), scheduleText(f.Schedule), takes)
		for _, text := range optional {
			if f.Type == client.Directory {
				row += "\t-"
			} else {
				row += "\t" + text(f)
			}
		}
		return row
	})
}

func snapshotState(s client.Snapshot) string {
	switch s.Status {
	case client.SnapshotDone:
		if len(s.Holds) > 0 {
			return "held for " + owners(s.Holds)
		}
		return "ready"
	case client.SnapshotPending:
		return "pending"
	case client.SnapshotDeleting:
		return fmt.Sprintf("deleting %d%%", s.Progress)
	case client.SnapshotErrorDeleting:
		return "deletion failed"
	case client.SnapshotCanceling:
		return "canceling"
	}
	return "error"
}

// owners returns the owners of holds as a comma-separated list.
func owners(holds []client.Hold) string {
	var names []string
	for _, h := range holds {
		names = append(names, h.Owner)
	}
	return strings.Join(names, ", ")
}

func printSnapshots(w io.Writer, list []client.Snapshot) error {
	return table(w, "SNAPSHOT\tSIZE\tSTATE\tOWNER\tCREATED\tUUID\tMADE BY", len(list), func(i int) string {
		s := list[i]
		maker := s.MadeBy
		if maker == client.ByUser {
			maker = "user"
		}
		return fmt.Sprintf("%s@%s\t%s\t%s\t%s\t%s\t%s\t%s", s.File, s.Name, bytesize.Text(s.FileLength), snapshotState(s), s.User, timeText(s.Time), s.UUID, maker)
	})
}

func taskType(t client.TaskType) string {
	if t == client.TaskRecover {
		return "rollback"
	}
	return "clone"
}

func taskState(t client.TaskInfo) string {
	switch t.TaskStatus {
	case client.TaskDone:
		return "done"
	case client.TaskMetaInstalled:
		return "usable, not flattened"
	case client.TaskCloning, client.TaskRecovering:
		return fmt.Sprintf("running %d%%", t.Progress)
	case client.TaskCleaning:
		return "cleaning"
	case client.TaskRetrying:
		return "retrying"
	}
	return "error"
}

func printTasks(w io.Writer, list []client.TaskInfo) error {
	return table(w, "UUID\tTASK\tVOLUME\tSOURCE\tSTATE\tUSER\tBEGUN", len(list), func(i int) string {
		t := list[i]
		return fmt.Sprintf("%s\t%s\t%s\t%s\t%s\t%s\t%s", t.UUID, taskType(t.TaskType), t.File, cmp.Or(t.SrcName, t.Src), taskState(t), t.User, timeText(t.Time))
	})
}
