package role

import (
	"github.com/prometheus/client_golang/prometheus"

	"github.com/localsnap/localsnap/api/doctor"
	"github.com/localsnap/localsnap/api/events"
)

// findingFigures counts the findings of the leader's last look. Other servers emit nothing, and neither
// does a leader that cannot judge.
func findingFigures(w *events.Watcher) collector {
	return func(f figures) {
		findings, current := w.Findings()
		if !current {
			return
		}
		type kind struct {
			check    string
			severity doctor.Severity
		}
		counts := make(map[kind]int)
		for _, found := range findings {
			counts[kind{found.Check, found.Severity}]++
		}
		for _, check := range doctor.Checks() {
			for _, severity := range []doctor.Severity{doctor.Problem, doctor.Warning, doctor.Note} {
				f.emit(prometheus.GaugeValue, "localsnap_findings", "Findings of localsnap doctor, by check and severity.", float64(counts[kind{check, severity}]),
					prometheus.Labels{"check": check, "severity": string(severity)})
			}
		}
	}
}
