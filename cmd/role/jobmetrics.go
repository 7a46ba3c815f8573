package role

import (
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/localsnap/localsnap/api"
	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/cluster/coordinator"
	"github.com/localsnap/localsnap/fsm"
)

// backupJobFigures emits the state of each backup job. The label is not "job", which Prometheus sets.
func backupJobFigures(f figures, c *coordinator.Coordinator) {
	var jobs []client.BackupJob
	if c.ReadLocal(func(s *fsm.State) error { jobs = api.BackupJobs(s, uint64(time.Now().UnixMicro())).Jobs; return nil }) != nil {
		return
	}
	for _, j := range jobs {
		for state, is := range map[string]bool{
			"ok": j.Fault == "" && j.Paused == "", "paused": j.Paused != "", "failed": j.Fault == client.JobFailed, "missed": j.Fault == client.JobMissed,
		} {
			f.emit(prometheus.GaugeValue, "localsnap_backup_job_state", "1 for a backup job's current state.", boolValue(is), prometheus.Labels{"name": j.Name, "state": state})
		}
		f.by("name", j.Name, "localsnap_backup_job_runners", "Runners that can open a backup job's repository.", float64(len(j.Runners)))
		f.by("name", j.Name, "localsnap_backup_job_success_timestamp_seconds", "When the last successful run of a backup job began, or 0.", float64(j.Succeeded)/1e6)
	}
}
