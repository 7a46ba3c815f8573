package actions

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/api/internal/history"
	"github.com/localsnap/localsnap/fsm"
)

// marksOf returns what may explain the figures of some subjects in a period: events, backups and missing replicas. cluster is the
// cluster's series of that period. It reaches further back than the metadata, which retains only the latest events and runs.
func marksOf(s *fsm.State, subjects []history.Subject, period history.Period, cluster []client.HistoryPoint) []client.HistoryMark {
	step := uint64(period.Step().Microseconds())
	runs := runMarks(s, microsOf(period.Now))
	backups := spansOf(cluster, step, fsm.Note, "backups were running", func(a client.Activity) bool { return a.Backups > 0 })
	backups = slices.DeleteFunc(backups, func(backup client.HistoryMark) bool { // a run also names its job
		return slices.ContainsFunc(runs, func(run client.HistoryMark) bool { return run.Time <= backup.Time+step && backup.End <= run.End+step })
	})
	degraded := spansOf(cluster, step, fsm.Warning, "data was missing a replica", func(a client.Activity) bool { return a.Degraded > 0 })

	marks := slices.DeleteFunc(slices.Concat(eventMarks(s, subjects), runs, backups, degraded), func(m client.HistoryMark) bool {
		return m.Time > microsOf(period.To) || max(m.Time, m.End) < microsOf(period.From)
	})
	return sortMarks(marks)
}

func sortMarks(marks []client.HistoryMark) []client.HistoryMark {
	slices.SortStableFunc(marks, func(a, b client.HistoryMark) int { return cmp.Compare(a.Time, b.Time) })
	return marks
}

var outageTexts = map[history.OutageKind]string{
	history.Hung:        "requests hung",
	history.Leaderless:  "the cluster was off or had no leader",
	history.Unavailable: "some data had too few replicas for writes",
}

// outageMarks marks the outages that ended after their subject was created.
func outageMarks(outages []history.Outage, created uint64) (marks []client.HistoryMark) {
	for _, o := range outages {
		what, known := outageTexts[o.Kind] // a later version may have written the frame
		if !known || microsOf(o.To) <= created {
			continue
		}

		if o.Repeated {
			what += " several times"
		} else {
			what += " for " + o.To.Sub(o.From).Round(time.Second).String()
		}
		marks = append(marks, client.HistoryMark{Time: microsOf(o.From), End: microsOf(o.To), Severity: string(fsm.Problem), What: what, Outage: true})
	}
	return sortMarks(marks)
}

// eventMarks marks each retained occurrence of each event. A volume note marks only the graphs of its own volume.
func eventMarks(s *fsm.State, subjects []history.Subject) (marks []client.HistoryMark) {
	for _, e := range s.Events() {
		if isVolumeNote(e) && !slices.Contains(subjects, history.Volume(e.Volume)) {
			continue
		}
		for _, o := range e.Occurrences() {
			marks = append(marks, client.HistoryMark{Time: o.Time, Severity: string(o.Severity), What: e.What})
		}
	}
	return marks
}

// runMarks marks the runs of backup jobs that have transferred data.
func runMarks(s *fsm.State, now uint64) (marks []client.HistoryMark) {
	for _, job := range s.BackupJobs() {
		for _, run := range s.BackupRuns(job) {
			if run.Began == 0 || run.Kind == fsm.RunFind {
				continue
			}
			mark := client.HistoryMark{Time: run.Began, End: run.Updated, Severity: string(fsm.Note), What: fmt.Sprintf("backup job %s ran", job.Name)}
			if run.Kind == fsm.RunRestore {
				mark.What = fmt.Sprintf("backup job %s ran a restore", job.Name)
			}
			if run.Leased(now) {
				mark.End = now
			}
			marks = append(marks, mark)
		}
	}
	return marks
}

// spansOf returns a mark for each series of consecutive points in which a condition holds.
func spansOf(points []client.HistoryPoint, step uint64, severity fsm.Severity, what string, holds func(client.Activity) bool) (spans []client.HistoryMark) {
	for _, p := range points {
		if !holds(p.Activity) {
			continue
		}
		if len(spans) == 0 || spans[len(spans)-1].End != p.Time {
			spans = append(spans, client.HistoryMark{Time: p.Time, Severity: string(severity), What: what})
		}
		spans[len(spans)-1].End = p.Time + step
	}
	return spans
}
