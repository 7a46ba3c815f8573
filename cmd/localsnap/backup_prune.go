package main

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/alecthomas/kong"
	"github.com/dustin/go-humanize/english"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/cmd/internal/backup"
	"github.com/localsnap/localsnap/cmd/internal/backup/place"
	"github.com/localsnap/localsnap/internal/bytesize"
)

type backupPrune struct {
	existing
	Volume string `arg:"" optional:"" help:"Delete only backups of this volume."`

	DryRun        bool       `help:"List the backups that would be deleted, and change nothing."`
	Keep          keepFlag   `placeholder:"POLICY" help:"Retention policy per volume, such as 7d,4w,12mo: the newest backup of each of that many UTC hours, days, weeks, months or years that have one."`
	ExpireDeleted expiryFlag `placeholder:"DURATION" help:"Also delete all backups of volumes whose deletion was recorded at least this long ago, such as 30d. localsnap backup create --all records deletions."`

	AcceptVanished bool `help:"Give up the backups whose manifests have vanished from the repository, and free their data. This cannot be undone."`
}

// expiryFlag is an optional duration. It rejects a value such as 6m, which could mean months.
type expiryFlag struct{ after *time.Duration }

func (e *expiryFlag) UnmarshalText(text []byte) error {
	if count, ok := strings.CutSuffix(string(text), "m"); ok && strings.Trim(count, "0123456789. ") == "" {
		return fmt.Errorf("%q could mean minutes or months: write %smin, or use days, as in 30d", text, count)
	}
	d, err := parseDuration(string(text))
	e.after = &d
	if err == nil && d < 0 {
		err = fmt.Errorf("invalid duration %q: it must not be negative", text)
	}
	return err
}

func (*backupPrune) Help() string {
	return `Unless it has expired, prune keeps each volume's latest backup. It always keeps pinned backups, such as those being restored. It waits for running backups. It also checks
the whole repository for lost files, which the next backup uploads again. For example, to keep one backup for each of the last 7 days, 4 weeks and 12 months:

  localsnap backup prune /mnt/backup --keep 7d,4w,12mo
  localsnap backup prune /mnt/backup /db --keep 3d --dry-run
  localsnap backup prune /mnt/backup --keep 7d,4w,12mo --expire-deleted 30d`
}

func (c *backupPrune) Validate() error {
	if c.Keep.Policy == nil && c.ExpireDeleted.after == nil && !c.AcceptVanished {
		return errors.New("give --keep, --expire-deleted or both")
	}
	if c.AcceptVanished && c.Volume != "" {
		return errors.New("--accept-vanished applies to the whole repository: omit the volume")
	}
	return nil
}

func (c *backupPrune) Run(ctx context.Context, k *kong.Context) error {
	r, err := c.backups(ctx, k)
	if err != nil {
		return err
	}
	defer r.Close()

	options := backup.PruneOptions{Volume: c.Volume, ExpireDeleted: c.ExpireDeleted.after, AcceptVanished: c.AcceptVanished, DryRun: c.DryRun}
	if c.Keep.Policy != nil {
		options.Keep = c.Keep.Keep
	}
	done, err := r.PruneWith(ctx, options)
	if errors.Is(err, place.ErrFull) {
		err = fmt.Errorf("%w: prune needs a few bytes for its lock; keep fewer backups, or delete another file there", err)
	}
	if err != nil {
		return c.adviseUnreadable(err)
	}
	return errors.Join(c.say(done, "%s", c.summary(done)), damagedBackups(done.Touched))
}

func (c *backupPrune) summary(done backup.Pruned) string {
	var lines []string
	format, deleted, kept := "deleted %s and kept %d, which freed %s", "deleted", "kept"
	if c.DryRun {
		format, deleted, kept = "would delete %s and keep %d, which would free %s", "would delete", "would keep"
	}
	for _, file := range done.Vanished {
		lines = append(lines, fmt.Sprintf("%s the record of %s, which has vanished", deleted, file))
	}
	expired := slices.Sorted(slices.Values(done.Expired))
	for _, name := range done.Deleted {
		if _, ok := slices.BinarySearch(expired, name); ok {
			lines = append(lines, fmt.Sprintf("%s %s: its volume was deleted", deleted, word(name)))
		} else if c.DryRun {
			lines = append(lines, deleted+" "+word(name))
		}
	}
	lines = append(lines, fmt.Sprintf(format, english.Plural(len(done.Deleted), "backup", ""), done.Kept, bytesize.About(done.Freed)))
	for _, name := range done.Pinned {
		lines = append(lines, fmt.Sprintf("%s %s: it is pinned by a restore, a mount, a standby cluster or a catalog", kept, word(name)))
	}
	return strings.Join(lines, "\n")
}

type backupDelete struct {
	existing
	Backup string `arg:"" atName:"" help:"VOLUME@TIME as printed by localsnap backup list, or VOLUME@latest."`
}

func (*backupDelete) Help() string {
	return "Other backups are not affected. The next prune frees the space. For example:\n\n  localsnap backup delete /mnt/backup /db@2026-12-20T03:00:00Z"
}

func (c *backupDelete) Validate() error {
	if _, at := chunk.SplitSnapshot(c.Backup); at == "" {
		return fmt.Errorf("%q is not a backup name: use VOLUME@TIME", c.Backup)
	}
	return nil
}

func (c *backupDelete) Run(ctx context.Context, k *kong.Context) error {
	r, err := c.backups(ctx, k)
	if err != nil {
		return err
	}
	defer r.Close()

	found, err := r.Find(ctx, c.Backup)
	if unreadable, ok := errors.AsType[*backup.ManifestError](err); ok {
		found, err = []backup.Backup{unreadable.Backup}, nil
	}
	if err != nil {
		return err
	}
	b := found[len(found)-1]
	if !backup.Identifies(c.Backup, found) { // or /db@2026 would delete that year's latest backup
		return usage("localsnap backup delete", fmt.Sprintf("%q is only a prefix: give the full name, such as %v", c.Backup, b))
	}
	if err := r.Delete(ctx, b); err != nil {
		return err
	}
	return c.say(shownBackup(b), "deleted %v", b)
}
