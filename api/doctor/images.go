package doctor

import (
	"fmt"
	"strings"

	"github.com/dustin/go-humanize/english"
)

// checkImages reports the image volumes that no job can use after a restore of the metadata.
func checkImages(e *examination) {
	if e.Images.TotalCount == 0 {
		return
	}

	var volumes []string
	for _, f := range e.Images.FileInfos {
		volumes = append(volumes, fmt.Sprintf("%s of %s", f.File, f.User))
	}

	e.add(Finding{
		Key: key("doubtful-images", ""), Severity: Warning, Title: "image volumes await a confirmation",
		What: english.Plural(e.Images.TotalCount, "image volume awaits", "image volumes await") + " a confirmation: " + joinFirst(volumes, e.Images.TotalCount, ", "),
		Why: "The metadata was restored. Jobs may have saved or withdrawn images since its backup, so the newest listed image may be outdated. " +
			"No job or backup uses these volumes until their owners decide.",
		Actions: steps(
			run("if the volume has a backup, restore that, which is always safe", "localsnap backup restore --help"),
			run("if no job has saved and no image was deleted since the metadata's backup, confirm the newest image", "localsnap image confirm VOLUME@NAME"),
			run("confirm the current content only if no draft since the metadata's backup was discarded, was only partly uploaded, was fresh or began from an older image, "+
				"and no user has deleted the newest image, because it is otherwise a corrupt mixture", "localsnap image confirm VOLUME --current"),
			hand("otherwise, build the content again with localsnap run VOLUME --fresh --save"),
		),
	})
}

// checkCrowdedImages reports the image volumes whose saves will stop, because clones keep their deleted images.
func checkCrowdedImages(e *examination) {
	if e.Crowded.TotalCount == 0 {
		return
	}

	var volumes []string
	for _, v := range e.Crowded.Volumes {
		volumes = append(volumes, fmt.Sprintf("%s of %s has %d of %s, and keeps %s for %s", v.File, v.User, v.Snapshots, english.Plural(v.Limit, "snapshot", ""),
			english.Plural(v.Deleted, "deleted image", ""), joinFirst(v.Oldest, v.Clones, ", ")))
	}

	e.add(Finding{
		Key: key("crowded-images", ""), Severity: Warning, Title: "clones keep many deleted images",
		What: joinFirst(volumes, e.Crowded.TotalCount, "; "),
		Why:  "A deleted image counts toward its volume's limit of snapshots while it has a clone. At that limit, no job can save.",
		Actions: steps(
			run("list the clones", "localsnap clone list VOLUME --user root"),
			run("make the clones that must stay independent", "localsnap clone flatten CLONE --user root"),
			hand("delete the other clones permanently"),
		),
	})
}

// joinFirst joins the first items of a list that has total items, and counts the others.
func joinFirst(first []string, total int, separator string) string {
	text := strings.Join(first, separator)
	if more := total - len(first); more > 0 {
		text += fmt.Sprintf("%sand %d more", separator, more)
	}
	return text
}
