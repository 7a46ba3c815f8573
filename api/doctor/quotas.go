package doctor

import (
	"fmt"
	"slices"

	"github.com/dustin/go-humanize/english"

	"github.com/localsnap/localsnap/api/bytesize"
	"github.com/localsnap/localsnap/api/client"
)

// maxQuotaUsers is the number of users that the finding about quotas names.
const maxQuotaUsers = 10

// checkQuotas reports the users who have reached a quota. Volumes that add up to exactly the quota on size are often
// intended, and still get snapshots and drafts, so they cause only a note.
func checkQuotas(e *examination) {
	var blocked, exact []string
	for _, q := range e.Quotas.Quotas {
		measured := q.MaxUsed > 0 && q.Used != nil
		switch {
		case measured && *q.Used >= q.MaxUsed:
			blocked = append(blocked, fmt.Sprintf("%s uses %s of %s", q.User, bytesize.About(*q.Used), bytesize.About(q.MaxUsed)))
		case q.MaxSize == 0:
		case q.Size > q.MaxSize:
			blocked = append(blocked, fmt.Sprintf("%s has provisioned %s of %s", q.User, bytesize.About(q.Size), bytesize.About(q.MaxSize)))
		case q.Size == q.MaxSize:
			exact = append(exact, fmt.Sprintf("%s has provisioned all of %s", q.User, bytesize.About(q.MaxSize)))
		}
	}

	unmeasured := func(q client.Quota) bool { return q.MaxUsed > 0 && q.Used == nil }
	users, severity := slices.Concat(blocked, exact), Note
	switch {
	case len(blocked) > 0:
		severity = Warning
	case slices.ContainsFunc(e.Quotas.Quotas, unmeasured): // as after a change of leader
		e.unknown(key("quotas", ""))
		return
	case len(exact) == 0:
		return
	}

	e.add(Finding{
		Key: key("quotas", ""), Severity: severity, Title: "users have reached their quotas",
		What: english.Plural(len(users), "user has", "users have") + " reached a quota: " + joinFirst(users[:min(len(users), maxQuotaUsers)], len(users), "; "),
		Why:  "These users cannot create volumes or clones, so their CI jobs get no private copies. Beyond a quota, snapshots and drafts fail too.",
		Actions: steps(
			hand("ask the users to delete volumes, snapshots or images"),
			run("or raise their quotas", "localsnap quota set --help"),
		),
	})
}
