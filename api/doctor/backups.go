package doctor

import (
	"fmt"
	"slices"
	"strings"

	"github.com/dustin/go-humanize/english"

	"github.com/localsnap/localsnap/api/client"
)

// checkDoubtfulBackups reports the volumes for which a backup has found that earlier ones are wrong.
func checkDoubtfulBackups(e *Evidence, found *findings) {
	if e.Backups.DoubtfulCount == 0 {
		return
	}
	found.add(Warning, "backups are doubtful: "+e.Backups.DoubtfulText(),
		"A backup found changed blocks that an earlier one had missed. It stored them, so it and later backups are correct. This is reported for seven days.",
		hand("restore only later backups of these volumes, or check the restored data"),
		hand("compare the other volumes now: localsnap backup create --all --full REPOSITORY"))
}

// checkBackups reports the volumes that have no recent backup, once any volume has a backup.
func checkBackups(e *Evidence, found *findings) {
	b := e.Backups
	const backUp = "check the jobs (localsnap backup job list) or the timer (systemctl status localsnap-backup-all), or run localsnap backup create --all REPOSITORY"
	if b.TotalCount > 0 {
		var volumes []string
		for _, f := range b.FileInfos {
			volumes = append(volumes, f.File)
		}
		if b.TotalCount > len(volumes) {
			volumes = append(volumes, "...")
		}
		do := []Action{hand(backUp), hand("for a volume that needs fewer backups: localsnap backup expect PATH AGE").or()}
		if slices.ContainsFunc(b.FileInfos, func(f client.FileInfo) bool { return f.Restored != nil && f.Restored.State == client.Standby }) {
			do = append(do, hand("for standby volumes, check the source's backups and the follow job, or systemctl status localsnap-follow").or())
		}
		found.add(Warning, fmt.Sprintf("%s a stale backup, and %s none: %s", english.Plural(b.TotalCount-b.Missing, "volume has", "volumes have"), english.Plural(b.Missing, "has", "have"), strings.Join(volumes, ", ")),
			"If the cluster is lost, so is the data written to these volumes since their last backup.", do...)
	}
	if b.Pending > 0 {
		found.add(Note, english.Plural(b.Pending, "new volume has", "new volumes have")+" no backup yet", "The next backup of all volumes includes them.",
			wait("to see which: localsnap volume list -r"))
	}
}

// checkDataLoss reports a restored cluster whose chunkservers are all empty. Its volumes look ready, and no
// chunkserver command can make them readable.
func checkDataLoss(e *Evidence, found *findings) {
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
	what := "the data of all volumes is gone: the metadata was restored, but every chunkserver is empty"
	if down := e.away(func(c client.Chunkserver) bool { return c.Awaited && !empty[c.Address] }); len(down) > 0 {
		what = fmt.Sprintf("the data of all volumes is gone, unless a chunkserver that is down (%d in all) still has it: all others are empty", len(down))
	}
	found.add(Problem, what, "A metadata backup holds no volume data. The volumes are listed, but I/O on them blocks, and this cluster cannot store new ones.",
		hand("if a chunkserver's original directory survives, start it from that"),
		hand("create a new cluster on empty directories, and run localsnap backup restore --all REPOSITORY (docs/protect/lost-cluster.md, \"The cluster is lost\")").or())
}
