package api

import (
	"crypto/sha256"
	"encoding/json"
	"net/url"
	"strings"
	"testing"

	"github.com/google/uuid"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/fsm"
	"github.com/localsnap/localsnap/integration/testkit/tier"
)

// An administrator adds and changes a job, lists a volume's backups and restores one, while the test
// plays the runner.
func TestPageJobs(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	const repository = "/mnt/<i>backup"
	w := newWorld(t, func(*fsm.Settings) {})
	w.must(t, fsm.CreateVolume{User: "ann", Path: "/<i>db", Size: 1 << 30})
	b, id := browse(t, w), uuid.NewString()
	call := func(action string, reply any, pairs ...string) {
		t.Helper()
		query := url.Values{"Version": {"1.5"}, "Action": {action}}
		for i := 0; i < len(pairs); i += 2 {
			query.Set(pairs[i], pairs[i+1])
		}
		_, text, _ := b.get(servicePath + "?" + strings.ReplaceAll(query.Encode(), "+", "%20"))
		if !strings.Contains(text, `"Code":"0"`) || reply != nil && json.Unmarshal([]byte(text), reply) != nil {
			t.Fatalf("%s: %s", action, text)
		}
	}
	shows := func(what, text string, wanted ...string) {
		t.Helper()
		for _, want := range wanted {
			if !strings.Contains(text, want) || strings.Contains(text, "<i>") {
				t.Fatalf("%s does not show %q as text: %s", what, want, text)
			}
		}
	}
	page := func(path string) string { _, text, _ := b.get(path); return text }
	// work claims the next run, and reports on it.
	work := func(pairs ...string) client.BackupRun {
		t.Helper()
		var claim client.ClaimReply
		lease := uuid.NewString()
		call("ClaimBackupRun", &claim, "Name", "nightly", "Runner", "n1", "Lease", lease, "Repository", repository, "RepositoryID", id)
		call("UpdateBackupRun", nil, append(pairs, "Name", "nightly", "Lease", lease)...)
		return *claim.Run
	}

	shows("the form without a repository", page("/do/add-job"), "backup job set nightly")
	call("ReportRunner", nil, "Runner", "n1", "Repositories", `[{"Location": "`+repository+`", "ID": "`+id+`"}]`)
	settings := []string{"Repository", repository, "Directory", "/", "Every", "86400", "At", "03:30", "Zone", "Europe/Berlin", "ExpireDeleted", "0", "Check", "604800"}
	_, text, _ := b.submit("/do/add-job", append(settings, "Name", "nightly", "Keep", "7d,12mo", "Limit", "1.5M")...)
	shows("the new job", text, "Job added", "at 03:30", "12 months", "1.5 MiB/s", "one runner")
	_, text, _ = b.submit("/do/add-job", append(settings, "Name", "nightly")...)
	shows("a second job of that name", text, "already exists")
	shows("the form", page("/do/change-job?Name=nightly"), `value="7d,12mo"`, `value="1.5 MiB"`, `value="604800" selected`)
	_, text, _ = b.submit("/do/change-job?Name=nightly", append(settings, "Keep", "90m")...)
	shows("a policy with a bare m", text, "90min for minutes")
	_, text, _ = b.submit("/do/change-job?Name=nightly", append(settings, "Keep", "3d", "Limit", "1.5 MiB")...)
	shows("the changed job", text, "Job changed", "3 days", "1.5 MiB/s")

	b.submit("/do/run-job?Name=nightly")
	work("State", "failed", "Summary", "<i>no space left")
	shows("the list", page("/backups"), `problem">failed`)
	shows("the job", page("/job?name=nightly"), "no space left")

	find := linkTo(t, page("/volume?file="+url.QueryEscape("/<i>db")), "List backups")
	_, _, listing := b.submit(find, "File", "/<i>db", "Job", "nightly")
	work("State", "succeeded", "Backups", `[{"Source": "7-1", "Time": 1797822000000000, "Size": 1073741824, "Doubtful": true}]`)
	shows("the backups", page(listing), "2026-12-21", "doubtful")
	_, _, restore := b.submit(linkTo(t, page(listing), "Restore"), "New", "/<i>new")
	if run := work("State", "running", "Total", "4096", "Done", "1024"); run.Source != "7-1" || run.Time != 1797822000000000 || run.File != "/<i>new" {
		t.Errorf("the runner gets %+v", run)
	}
	shows("the restore", page(restore), `<progress max="4096" value="1024">`)

	_, text, _ = b.submit("/do/pause-job?Name=nightly")
	shows("the paused job", text, `warning">paused`)
	_, text, _ = b.submit("/do/resume-job?Name=nightly")
	shows("the resumed job", text, "Run now")

	w.must(t, fsm.CreateToken{Token: fsm.Token{Hash: sha256.Sum256([]byte("reader")), User: "eve", Admin: true, ReadOnly: true}})
	b.submit("/login", "token", "reader")
	b.followLinks(listing, restore)

	w.must(t, fsm.CreateToken{Token: fsm.Token{Hash: sha256.Sum256([]byte("secret")), User: "ann"}})
	b.submit("/login", "token", "secret")
	b.submit("/do/remove-job?Name=nightly")
	for _, path := range []string{"/backups", "/job?name=nightly", restore, "/do/change-job?Name=nightly"} {
		if text := page(path); strings.Contains(text, "/mnt/") {
			t.Errorf("%s shows the job to a user: %s", path, text)
		}
	}
}
