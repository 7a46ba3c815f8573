package doctor

import (
	"fmt"

	"github.com/dustin/go-humanize/english"

	"github.com/localsnap/localsnap/api/client"
)

// checkRestored reports the volumes and snapshots that a restore of the metadata has affected.
func checkRestored(e *examination) {
	if e.Watch == nil {
		return
	}
	effects := e.Watch.Restored

	if effects.Unverified > 0 {
		e.add(Finding{
			Key: key("unverified", ""), Severity: Note, Title: "the leader is verifying the restored volumes",
			What: "the drives have not yet confirmed the content of " + english.Plural(effects.Unverified, "volume", "") + " since the restore of the metadata",
			Why:  "Their requests wait for that, and nothing purges them. The leader needs answers from the drives that store them.",
		})
	}
	if effects.VolumeCount > 0 {
		e.add(mismatchedVolumes(effects)).during(afterAcceptance)
	}
	if effects.SnapshotCount > 0 {
		e.add(snapshotsInError(effects))
	}
	if effects.KeptCount > 0 {
		e.add(keptVolumes(effects))
	}
}

var mismatchTexts = map[client.Mismatch]string{
	client.MismatchDeleted:       "was deleted",
	client.MismatchSourceDeleted: "has lost its source",
	client.MismatchRolledBack:    "was rolled back",
}

func mismatchedVolumes(effects client.RestoreEffects) Finding {
	var volumes []string
	for _, v := range effects.Volumes {
		volumes = append(volumes, v.File+" "+mismatchTexts[v.Mismatch])
	}

	return Finding{
		Key: key("mismatched-volumes", ""), Severity: Problem, Title: "volumes have changed after the metadata's backup",
		What: fmt.Sprintf("%s changed after the metadata's backup: %s",
			english.Plural(effects.VolumeCount, "volume has", "volumes have"), joinFirst(volumes, effects.VolumeCount, ", ")),
		Why: "The restored metadata would show wrong content, so they cannot be opened, snapshotted or backed up. They may still have the newest writes.",
		Actions: steps(
			run("first open each one read-only, and copy the files that you need", "localsnap volume rescue VOLUME --user root"),
			run("then roll each one that was rolled back to an intact snapshot, which discards its later writes", "localsnap snapshot rollback VOLUME@NAME --user root"),
			run("delete the others, after their snapshots", "localsnap volume delete VOLUME --user root"),
		),
	}
}

func snapshotsInError(effects client.RestoreEffects) Finding {
	return Finding{
		Key: key("lost-snapshots", ""), Severity: Warning, Title: "snapshots have lost their content",
		What: fmt.Sprintf("%s lost the content that the restored metadata describes: %s",
			english.Plural(effects.SnapshotCount, "snapshot has", "snapshots have"), joinFirst(effects.Snapshots, effects.SnapshotCount, ", ")),
		Why: "They cannot be read, cloned or rolled back to. No schedule deletes them, or counts them toward its retention policy.",
		Actions: steps(
			run("if one may have data that you need, first open it read-only", "localsnap volume rescue VOLUME@NAME --user root"),
			run("delete them", "localsnap snapshot delete VOLUME@NAME --user root"),
		),
	}
}

func keptVolumes(effects client.RestoreEffects) Finding {
	return Finding{
		Key: key("kept-trash", ""), Severity: Warning, Title: "deleted volumes no longer expire",
		What: fmt.Sprintf("%s in /RecycleBin since the restore of the metadata: %s",
			english.Plural(effects.KeptCount, "deleted volume stays", "deleted volumes stay"), joinFirst(effects.Kept, effects.KeptCount, ", ")),
		Why: "Their owners may have restored and used them after the metadata's backup, so they do not expire.",
		Actions: steps(
			run("restore each one that is in use", "localsnap volume restore /RecycleBin/NAME --user root"),
			run("delete the others permanently", "localsnap volume delete /RecycleBin/NAME --user root"),
		),
	}
}
