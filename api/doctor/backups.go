package doctor

import (
	"fmt"
	"slices"
	"strings"

	"github.com/dustin/go-humanize/english"

	"github.com/localsnap/localsnap/api/client"
)

// checkDoubtfulBackups reports the volumes for which a backup has found that earlier ones are wrong.
func checkDoubtfulBackups(e *examination) {
	if e.Backups.DoubtfulCount == 0 {
		e.sound(doubtfulKey, "no backup has been found wrong for seven days")
		return
	}
	e.add(Finding{
		Key: doubtfulKey, Severity: Problem, Title: "backups are doubtful", What: "backups are doubtful: " + e.Backups.DoubtfulText(),
		Why: "A backup found and stored changed blocks that an earlier one had missed, so only it and later backups are correct. This is reported for seven days.",
		Actions: steps(hand("restore only later backups of these volumes, or check the restored data"),
			run("compare the other volumes now", "localsnap backup create --all --full REPOSITORY")),
	}).immediately()
}

// checkBackups reports the volumes that have no recent backup, once any volume has a backup.
func checkBackups(e *examination) {
	b := e.Backups
	if b.Pending > 0 {
		e.add(Finding{
			Key: key("first-backups", ""), Severity: Note, Title: "new volumes have no backup yet", What: english.Plural(b.Pending, "new volume has", "new volumes have") + " no backup yet",
			Why: "The next backup of all volumes includes them.", Actions: steps(wait("to see which", "localsnap volume list -r")),
		})
	}
	if b.TotalCount == 0 {
		e.sound(backupsKey, "no backup is overdue")
		return
	}
	var volumes []string
	for _, f := range b.FileInfos {
		volumes = append(volumes, f.File)
	}
	if b.TotalCount > len(volumes) {
		volumes = append(volumes, "...")
	}
	do := steps(run("check the jobs", "localsnap backup job list"))
	if len(e.BackupJobs.Jobs) == 0 {
		do = steps(run("check the timer", "systemctl status localsnap-backup-all"))
	}
	do = append(do, run("", "localsnap backup create --all REPOSITORY").or(), run("for a volume that needs fewer backups", "localsnap backup expect PATH AGE").or())
	if slices.ContainsFunc(b.FileInfos, func(f client.FileInfo) bool { return f.Restored != nil && f.Restored.State == client.Standby }) {
		do = append(do, run("for standby volumes, check the source's backups, and the follow job or its timer", "systemctl status localsnap-follow").or())
	}
	e.add(Finding{
		Key: backupsKey, Severity: Warning, Title: "backups are overdue",
		What: fmt.Sprintf("%s a stale backup, and %s none: %s", english.Plural(b.TotalCount-b.Missing, "volume has", "volumes have"), english.Plural(b.Missing, "has", "have"), strings.Join(volumes, ", ")),
		Why:  "If the cluster is lost, so is the data written to these volumes since their last backup.", Actions: do,
	})
}

// checkDataLoss reports a restored cluster whose chunkservers are all empty. Its volumes look ready, and no
// chunkserver command can make them readable.
func checkDataLoss(e *examination) {
	located := slices.ContainsFunc(e.Pool.Copysets, func(set client.Copyset) bool { return len(set.Members) > 0 })
	empty := make(map[string]bool) // addresses of the connected chunkservers
	for _, c := range e.Fleet.Chunkservers {
		if c.Awaited && (c.Connected || c.Unheard) {
			return
		}
		if c.Connected {
			empty[c.Address] = true
		}
	}
	if located || len(e.Pool.Copysets) == 0 || len(empty) == 0 {
		return
	}
	what := "the data of all volumes is gone: the metadata was restored, but every drive is empty"
	if down := e.away(func(c client.Chunkserver) bool { return c.Awaited && !empty[c.Address] }); len(down) > 0 {
		what = fmt.Sprintf("the data of all volumes is gone, unless a drive that is down (%d in all) still has it: all others are empty", len(down))
	}
	e.add(Finding{
		Key: key("empty-restore", ""), Severity: Problem, Title: "the data of all volumes is gone", What: what,
		Why: "A metadata backup holds no volume data, so I/O on the listed volumes blocks, and this cluster cannot store new ones.",
		Actions: steps(hand("if a drive's original directory survives, start it from that"),
			run(`create a new cluster on empty directories, as "The cluster is lost" in docs/protect/lost-cluster.md describes, and restore`, "localsnap backup restore --all REPOSITORY").or()),
	})
}
