package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"path"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/cmd/internal/backup"
	"github.com/localsnap/localsnap/cmd/internal/backup/runner"
	"github.com/localsnap/localsnap/cmd/internal/backup/transfer"
	"github.com/localsnap/localsnap/fsm"
	"github.com/localsnap/localsnap/internal/bytesize"
)

// within returns a copy of a whose requests have another timeout.
func (a *access) within(timeout time.Duration) *access {
	other := *a
	other.Timeout = timeout
	return &other
}

// actAsRoot makes a command act as root if the caller is an administrator who does not act for another
// user. With open set, it also does so in a cluster that requires no authentication.
func (a *access) actAsRoot(ctx context.Context, patience time.Duration, open bool) error {
	who, err := get(ctx, a.within(patience), a.api.GetCaller, client.CallerRequest{})
	if err == nil && (who.Admin && who.User == a.User || who.User == "" && open) {
		a.User = fsm.Root
	}
	return err
}

// runAll backs up a directory.
func (c *backupCreate) runAll(ctx context.Context, a *access, dir string) error {
	if err := a.actAsRoot(ctx, c.Waiting, true); err != nil {
		return err
	}
	cluster, to, err := c.connect(ctx, a, true)
	if err != nil {
		return err
	}
	defer to.Close()

	var results []transfer.Result
	var sent uint64
	err = c.work(ctx, a.err, "backup of "+dir, func(w *backup.Work) (err error) {
		c.setChecks(w)
		results, err = cluster.BackupAll(ctx, dir, to, w)
		_, _, sent = w.Progress()
		return err
	})
	if err == nil {
		err = a.checkBucket(ctx, to)
	}
	return a.showResults(results, err, "; "+bytesize.About(sent)+" sent to "+to.String())
}

// runAll restores a catalog.
func (c *backupRestore) runAll(ctx context.Context, a *access, cluster *transfer.Cluster, from *backup.Repository) error {
	if !c.At.IsZero() {
		fmt.Fprintf(a.err, "restoring the backups up to %v\n", c.At)
	}
	if a.User == fsm.Root && (!c.Follow || c.Overwrite) { // a plain --follow may be a timer's, beside this cluster's own jobs
		if err := pauseForRestore(ctx, a.within(c.Waiting), from.ID()); err != nil {
			return err
		}
	}
	options := transfer.RestoreAllOptions{
		From: c.From, Directory: path.Clean("/" + c.Backup), Pools: c.pools(), Follow: c.Follow, Overwrite: c.Overwrite, Shares: c.Shares, At: c.At.Time,
	}
	var results []transfer.Result
	var done uint64
	err := c.work(ctx, a.err, "restore from "+from.String(), func(w *backup.Work) (err error) {
		results, err = cluster.RestoreAll(ctx, from, options, w)
		_, done, _ = w.Progress()
		return err
	})

	err = a.showResults(results, err, "; "+bytesize.About(done)+" processed")
	if slices.ContainsFunc(results, func(r transfer.Result) bool { return r.LacksShares }) {
		fmt.Fprintln(a.err, "note: the listed shares are not restored, because their owners may have ended them after the backup. "+
			"To add all of them, repeat this command with --shares. To add single ones, use localsnap snapshot share")
	}
	return err
}

// pools returns the --pool flags as a map from old to new names. A plain name has the key "".
func (c *backupRestore) pools() map[string]string { return runner.Pools(c.Pool) }

// showResults prints the outcome for each volume, and a summary that ends with totals. It returns err.
func (a *access) showResults(results []transfer.Result, err error, totals string) error {
	if err != nil {
		err = a.transferError(err)
		if len(results) == 0 {
			return err
		}
	}
	return errors.Join(err, a.show(append([]transfer.Result{}, results...), func(w io.Writer) error {
		err := table(w, "VOLUME\tRESULT\tBACKUP\tNOTE", len(results), func(i int) row {
			r, at := results[i], "-"
			if !r.Time.IsZero() {
				at = r.Time.Format(time.RFC3339)
			}
			return row{r.Volume, r.Outcome, at, cmp.Or(strings.ReplaceAll(r.Note, "\n", "; "), "-")}
		})
		fmt.Fprintln(w, plain(transfer.Summary(results)+totals))
		return err
	}))
}

type backupFailover struct {
	access `embed:""`

	Directory string `arg:"" default:"/" help:"Fail over only the volumes below this directory, or this volume. Default: all."`

	IncludeDeleted bool `help:"Also activate the volumes that were deleted at the source."`
}

func (*backupFailover) Help() string {
	return `Run this against the cluster that follows a repository (backup job set --follow). Each standby volume returns to its last completed update, and
its schedule starts. The follow job is paused. Later attempts to follow fail unless they have --overwrite. The repository is not needed.

Volumes that were deleted at the source stay on standby. The exit code is 1 if no volume is in service then. For example:

  localsnap backup failover
  localsnap backup failover --include-deleted /team/db

See docs/protect/standby-site.md for the way back.`
}

func (c *backupFailover) Run(ctx context.Context, a *access) error {
	if err := a.actAsRoot(ctx, a.Timeout, true); err != nil {
		return err
	}
	cluster := &transfer.Cluster{API: a.api, User: a.User, Patience: a.Timeout}
	dir := path.Clean(c.Directory)
	results, err := cluster.FailoverWith(ctx, dir, transfer.FailoverOptions{IncludeDeleted: c.IncludeDeleted})
	if len(results) > 0 {
		noteFailover(ctx, a)
	}

	err = a.showResults(results, err, "")
	if slices.ContainsFunc(results, func(r transfer.Result) bool { return r.SourceDeleted }) {
		fmt.Fprintf(a.err, "note: the volumes that were deleted at the source stay on standby. This command activates all of them, or with another path only those of that path:\n"+
			"  localsnap backup failover --include-deleted %s\n", argument(dir))
	}
	return err
}

type backupExpect struct {
	access `embed:""`

	Path string    `arg:"" help:"Volume path."`
	Age  backupAge `arg:"" help:"The age at which its last backup is stale, such as 8d, or never if it needs no backups."`
}

// backupAge is a duration in seconds, or 0 for never. It is usually days or months, so it needs an unambiguous unit.
type backupAge uint64

var (
	bareNumber   = regexp.MustCompile(`^[ +0-9.]+$`)
	unitM        = regexp.MustCompile(`[0-9.] ?m([^a-z]|$)`)
	clockContext = regexp.MustCompile(`[0-9.] ?[hHs]`) // beside hours or seconds, as in 1h30m, m cannot mean months
)

func (b *backupAge) UnmarshalText(text []byte) error {
	if string(text) == "never" {
		*b = 0
		return nil
	}
	if mayMeanMonths := unitM.Match(text) && !clockContext.Match(text); mayMeanMonths || bareNumber.Match(text) {
		return fmt.Errorf("%.64q has no clear unit: write days as in 180d, minutes as in 90min, or never", text)
	}

	n, err := parseCount(text, time.Second, "seconds")
	if err == nil && n == 0 {
		err = errors.New("must be at least a minute, or never")
	}
	*b = backupAge(n)
	return err
}

func (*backupExpect) Help() string {
	return `Once an administrator has backed up any volume, volume list, doctor and the metrics report each volume whose last backup is older than two days. Another
user's backup starts that only for the volumes of that user. This command changes the age for one volume. It does not change which volumes are
backed up. For example:

  localsnap backup expect /archive 8d
  localsnap backup expect /scratch never`
}

func (c *backupExpect) Run(ctx context.Context, a *access) error {
	if err := tell(ctx, a, a.api.ExpectBackup, client.ExpectBackupRequest{User: a.User, File: c.Path, MaxAge: uint64(c.Age)}); err != nil {
		return advise(err, c.Path)
	}
	if c.Age == 0 {
		return a.sayVolume(ctx, c.Path, "%s needs no backups", c.Path)
	}
	return a.sayVolume(ctx, c.Path, "the backup of %s is stale after %v", c.Path, interval(c.Age))
}

// backupText describes the last backup of a volume.
func backupText(f client.FileInfo) string {
	switch b := f.Backup; {
	case b == nil:
		return "-"
	case b.Time == 0 && b.Overdue:
		return "missing"
	case b.Time == 0 && b.MaxAge == 0:
		return "not needed"
	case b.Time == 0:
		return "none yet"
	case b.Overdue:
		return timeText(b.Time) + " (stale)"
	default:
		return timeText(b.Time)
	}
}
