package main

import (
	"cmp"
	"encoding/json"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"
	"unicode/utf16"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/fsm"
	"github.com/localsnap/localsnap/internal/bytesize"
	"github.com/localsnap/localsnap/internal/quote"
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
	_, err := io.WriteString(w, quote.Escape(b.String(), func(r rune) (escaped string) {
		for _, unit := range utf16.Encode([]rune{r}) {
			escaped += fmt.Sprintf(`\u%04x`, unit)
		}
		return escaped
	}))
	return err
}

// Names are untrusted, so all output escapes them: use plain for sentences, word for a name on its own,
// and argument for a name in a suggested command.

func plain(text string) string    { return quote.Text(text) }
func word(name string) string     { return quote.Word(name) }
func argument(name string) string { return quote.Argument(name) }

// timeText formats an API timestamp in the local time zone.
func timeText(micros uint64) string {
	return time.UnixMicro(int64(micros)).Format(time.DateTime)
}

func volumeState(f client.FileInfo) string {
	switch {
	case f.DataLost:
		return "data lost"
	case f.Rescued:
		return "error: " + string(f.Mismatch) + ", read-only"
	case f.Mismatch != "":
		return "error: " + string(f.Mismatch)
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

func encryptedText(f client.FileInfo) string {
	switch {
	case f.PlainText:
		return "no header"
	case f.Encrypted:
		return "yes"
	}
	return "-"
}

// An optionalColumn follows the fixed columns of a volume table, if some volume needs it.
type optionalColumn struct {
	header string
	needed func(client.FileInfo) bool
	text   func(client.FileInfo) string
}

var optionalColumns = []optionalColumn{
	{"POOL", func(f client.FileInfo) bool { return poolOf(f) != fsm.DefaultPool }, poolOf},
	{"BACKUP", func(f client.FileInfo) bool { return f.Backup != nil }, backupText},
	{"GROUP", func(f client.FileInfo) bool { return f.Group != "" }, func(f client.FileInfo) string { return cmp.Or(f.Group, "-") }},
	{"LABEL", func(f client.FileInfo) bool { return f.Label != "" }, func(f client.FileInfo) string { return cmp.Or(f.Label, "-") }},
	{"ENCRYPTED", func(f client.FileInfo) bool { return f.Encrypted }, encryptedText},
	{"HEALTH", func(f client.FileInfo) bool { return f.Health != "" }, func(f client.FileInfo) string { return cmp.Or(string(f.Health), "-") }},
	{"PURGED BY", func(f client.FileInfo) bool { return f.PurgedBy != 0 }, purgeText},
	{"EXPIRES", func(f client.FileInfo) bool { return f.Expires != 0 }, expiryText},
	{"DISPOSABLE", func(f client.FileInfo) bool { return f.Disposable }, disposableText},
	{"PROTECTED", func(f client.FileInfo) bool { return f.Protection != "" }, protectionText},
}

func purgeText(f client.FileInfo) string {
	if f.PurgedBy == 0 {
		return "-"
	}
	return timeText(f.PurgedBy)
}

func printVolumes(w io.Writer, files []client.FileInfo, more ...optionalColumn) error {
	header := "PATH\tSIZE\tSTATE\tOWNER\tCREATED\tSCHEDULE\tTAKES"
	var optional []func(client.FileInfo) string
	for _, column := range slices.Concat(optionalColumns, more) {
		if slices.ContainsFunc(files, column.needed) {
			header, optional = header+"\t"+column.header, append(optional, column.text)
		}
	}
	return table(w, header, len(files), func(i int) row {
		f := files[i]
		size, state := bytesize.Text(f.Usable()), volumeState(f)
		if f.Type == client.Directory {
			size, state = "-", "directory"
		}
		takes := "-"
		if f.Space != nil {
			takes = bytesize.About(f.Space.Used)
		}
		cells := row{f.File, size, state, f.User, timeText(f.Time), scheduleText(f.Schedule), takes}
		for _, text := range optional {
			if f.Type == client.Directory {
				cells = append(cells, "-")
			} else {
				cells = append(cells, text(f))
			}
		}
		return cells
	})
}

func snapshotState(s client.Snapshot) string {
	switch s.Status {
	case client.SnapshotDone:
		state := "ready"
		if len(s.Holds) > 0 {
			state = "held for " + owners(s.Holds)
		}
		if s.Shared() {
			state += ", " + shareText(s, showMost)
		}
		return state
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
	return table(w, "SNAPSHOT\tSIZE\tSTATE\tOWNER\tCREATED\tUUID\tMADE BY", len(list), func(i int) row {
		s := list[i]
		maker := s.MadeBy
		if maker == client.ByUser {
			maker = "user"
		}
		return row{s.File + "@" + s.Name, bytesize.Text(s.Usable()), snapshotState(s), s.User, timeText(s.Time), s.UUID, maker}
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
	return table(w, "UUID\tTASK\tVOLUME\tSOURCE\tSTATE\tUSER\tBEGUN", len(list), func(i int) row {
		t := list[i]
		return row{t.UUID, taskType(t.TaskType), t.File, cmp.Or(t.SrcName, t.Src), taskState(t), t.User, timeText(t.Time)}
	})
}
