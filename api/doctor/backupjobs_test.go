package doctor

import (
	"strings"
	"testing"

	"github.com/localsnap/localsnap/api/client"
)

func TestBackupJobFindings(t *testing.T) {
	t.Parallel()
	two := []string{"a", "b"}
	for want, j := range map[string]client.BackupJob{
		"": {Runners: two},
		"problem: backup job n failed on a: full":                               {Runners: two, Fault: client.JobFailed, Trouble: "full", Last: &client.BackupRun{Runner: "a"}},
		"problem: backup job n has missed a run: why":                           {Fault: client.JobMissed, Trouble: "why"},
		"warning: no runner can serve backup job n":                             {},
		"warning: only the runner on a can serve backup job n (b: not mounted)": {Runners: two[:1], Unable: []string{"b: not mounted"}},
		"warning: backup job n is paused, because the cluster was restored":     {Paused: client.PausedByRestore},
		"note: backup job n is paused after a failover":                         {Paused: client.PausedByFailover},
	} {
		j.Name = "n"
		found := judgeBy("backup-jobs", &Evidence{BackupJobs: client.BackupJobsReply{Jobs: []client.BackupJob{j}}})
		var got []string
		for _, f := range found {
			got = append(got, string(f.Severity)+": "+f.What)
		}
		if strings.Join(got, "\n") != want {
			t.Errorf("found %q, want %q", got, want)
		}
	}
}

func TestVanishedBackups(t *testing.T) {
	t.Parallel()
	j := client.BackupJob{Name: "n", Runners: []string{"a", "b"}, Fault: client.JobFailed, Trouble: "prune: manifests of backups have vanished", Last: new(client.BackupRun)}
	found := judgeBy("backup-jobs", &Evidence{BackupJobs: client.BackupJobsReply{Jobs: []client.BackupJob{j}}})
	if len(found) != 1 || found[0].Title != "backups have vanished from the repository of backup job n" {
		t.Errorf("found %+v", found)
	}
}
