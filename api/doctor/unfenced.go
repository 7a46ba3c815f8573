package doctor

import "github.com/dustin/go-humanize/english"

// checkUnfenced shows the progress of the fences after a restore of the metadata.
func checkUnfenced(e *examination) {
	if e.Watch == nil || e.Watch.UnfencedVolumes == 0 {
		return
	}

	e.add(Finding{
		Key: key("unfenced", ""), Severity: Note, Title: "the leader is fencing the restored volumes",
		What: english.Plural(e.Watch.UnfencedVolumes, "volume is", "volumes are") + " not fenced yet since the restore of the metadata",
		Why:  "Clients from before the restore may still write to them. You can use them meanwhile, because a request has its volume fenced first.",
	})
}
