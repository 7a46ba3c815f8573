package doctor

import (
	"fmt"
	"strings"

	"github.com/dustin/go-humanize/english"
)

// checkSchedules reports volumes whose scheduled snapshot is overdue.
func checkSchedules(e *examination) {
	if e.Late.TotalCount == 0 {
		return
	}
	var volumes []string
	for _, s := range e.Late.Schedules {
		text := s.File
		if s.Trouble != "" {
			text += " (" + s.Trouble + ")"
		}
		volumes = append(volumes, text)
	}
	if e.Late.TotalCount > len(volumes) {
		volumes = append(volumes, "...")
	}
	e.add(Finding{
		Key: key("schedules", ""), Severity: Warning, Title: "scheduled snapshots are overdue",
		What: fmt.Sprintf("%s overdue: %s", english.Plural(e.Late.TotalCount, "scheduled snapshot is", "scheduled snapshots are"), strings.Join(volumes, ", ")),
		Why:  "No snapshot protects the data written to these volumes since their last one.", Actions: steps(run("", "localsnap schedule list --late")),
	})
}
