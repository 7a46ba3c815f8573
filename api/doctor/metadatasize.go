package doctor

import (
	"fmt"

	"github.com/dustin/go-humanize/english"

	"github.com/localsnap/localsnap/api/bytesize"
	"github.com/localsnap/localsnap/internal/backuplimit"
)

// checkMetadataSize warns before the metadata becomes too large for a backup job to save.
func checkMetadataSize(e *examination) {
	large := e.BackupJobs.LargeMetadata
	if large == nil {
		return
	}

	var users []string
	for _, u := range large.Users {
		users = append(users, fmt.Sprintf("%q has %s", u.User, english.Plural(u.Records, "record", "")))
	}

	const title = "the metadata is large"
	e.add(Finding{
		Key: key("metadata-size", ""), Severity: Warning, Title: title,
		What: fmt.Sprintf("%s: its backup has about %s, and a job can save %s", title, bytesize.About(large.Bytes), bytesize.Text(backuplimit.Metadata)),
		Why: "Beyond that limit, each run of a backup job fails to save the metadata. Volumes, directories, snapshots, tasks and the guests of shares count. " +
			"User " + english.WordSeries(users, "and") + ".",
		Actions: steps(
			hand("upgrade all metadata servers and backup runners, because version 0.12.0 has no such limit"),
			run("until then, save the metadata on a schedule of your own", "localsnap cluster backup FILE"),
		),
	})
}
