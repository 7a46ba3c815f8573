package doctor

import (
	"fmt"
	"slices"

	"github.com/dustin/go-humanize/english"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/internal/bytesize"
)

// maxQuotaUsers is the number of users that the finding about quotas names.
const maxQuotaUsers = 10

// checkQuotas names the users who have reached a quota. The finding is only a note, because the quota works as intended.
// A warning would let any user make doctor fail, and stop the scripts that wait for a healthy cluster.
func checkQuotas(e *examination) {
	var users []string
	for _, q := range e.Quotas.Quotas {
		measured := q.MaxUsed > 0 && q.Used != nil
		switch {
		case measured && *q.Used >= q.MaxUsed:
			users = append(users, fmt.Sprintf("%s uses %s of %s", q.User, bytesize.About(*q.Used), bytesize.About(q.MaxUsed)))
		case q.MaxSize > 0 && q.Size >= q.MaxSize:
			users = append(users, fmt.Sprintf("%s has provisioned %s of %s", q.User, bytesize.About(q.Size), bytesize.About(q.MaxSize)))
		}
	}

	if len(users) == 0 {
		unmeasured := func(q client.Quota) bool { return q.MaxUsed > 0 && q.Used == nil }
		if slices.ContainsFunc(e.Quotas.Quotas, unmeasured) { // as after a change of leader
			e.unknown(key("quotas", ""))
		}
		return
	}

	e.add(Finding{
		Key: key("quotas", ""), Severity: Note, Title: "users have reached their quotas",
		What: english.Plural(len(users), "user has", "users have") + " reached a quota: " + joinFirst(users[:min(len(users), maxQuotaUsers)], len(users), "; "),
		Why:  "These users cannot create volumes or clones, so their CI jobs get no private copies. Beyond a quota, snapshots and drafts fail too.",
		Actions: steps(
			hand("ask the users to delete volumes, snapshots or images"),
			run("or raise their quotas", "localsnap quota set --help"),
		),
	})
}
