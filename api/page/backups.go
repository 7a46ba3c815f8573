package page

import (
	"cmp"
	"context"
	"net/http"
	"net/url"

	"github.com/localsnap/localsnap/api/client"
)

// backupOf returns the backup state of a volume, which is zero until backups are in use.
func backupOf(f client.FileInfo) client.BackupState { return *cmp.Or(f.Backup, &client.BackupState{}) }

var backupColumns = columns[client.FileInfo]{
	text:   fileColumns.text,
	hidden: func(f client.FileInfo) bool { return f.Type != client.Volume },
	orders: map[string]func(a, b client.FileInfo) int{
		"": func(a, b client.FileInfo) int {
			x, y := backupOf(a), backupOf(b)
			return cmp.Or(cmp.Compare(first(x.Overdue), first(y.Overdue)), cmp.Compare(x.Time, y.Time))
		},
		"name": fileColumns.orders["name"], "backup": fileColumns.orders["backup"], "owner": fileColumns.orders["owner"], "used": fileColumns.orders["used"],
	},
}

// backups lists the jobs, and the last backup of every volume, the overdue ones first.
func (p *page) backups(w http.ResponseWriter, r *http.Request, v *visitor) {
	l := newListing(r)
	rows, err := backupColumns.arrange(l, client.Walk("/", v.lister(r.Context())))
	var all client.BackupJobsReply
	if err == nil {
		all, err = v.jobs(r.Context())
	}
	p.showList(w, r, v, "Backups", l, struct {
		Volumes []client.FileInfo
		Jobs    []client.BackupJob
	}{rows, all.Jobs}, err)
}

var expectBackupAction = action{
	Title: "Set the deadline", done: "Backup deadline set.",
	Says:   "A volume whose last backup is older than this is reported here, by localsnap doctor and in the metrics. This does not start backups.",
	Fields: []field{{Name: "MaxAge", Label: "A backup is overdue after"}},
	prepare: func(ctx context.Context, v *visitor, form *actionView) error {
		info, err := v.volume(ctx, form.File)
		form.field("MaxAge").offerPeriods(cmp.Or(info.Backup, &client.BackupState{MaxAge: 2 * day}).MaxAge, 0, 2*hour, 12*hour, 2*day, 8*day, 32*day)
		return err
	},
	do: func(ctx context.Context, v *visitor, form url.Values) (string, error) {
		age, err := chosenPeriod(form, "MaxAge")
		if err != nil {
			return "", err
		}
		file := form.Get("File")
		return volumePage(file), v.api.ExpectBackup(ctx, client.ExpectBackupRequest{User: v.user(), File: file, MaxAge: age})
	},
}
