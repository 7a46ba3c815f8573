package doctor

import (
	"fmt"
	"strings"

	"github.com/dustin/go-humanize/english"
)

// checkSchedules reports volumes whose scheduled snapshot is overdue.
func checkSchedules(e *Evidence, found *findings) {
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
	found.add(Warning, fmt.Sprintf("%s overdue: %s", english.Plural(e.Late.TotalCount, "scheduled snapshot is", "scheduled snapshots are"), strings.Join(volumes, ", ")),
		"No snapshot protects the data written to these volumes since their last one.", hand("localsnap schedule list --late"))
}
