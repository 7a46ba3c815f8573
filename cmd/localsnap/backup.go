package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"log/slog"
	"net"
	"os"
	"strings"
	"time"

	"github.com/alecthomas/kong"

	"github.com/localsnap/localsnap/api/bytesize"
	"github.com/localsnap/localsnap/chunkserver/backup"
	"github.com/localsnap/localsnap/chunkserver/backup/place"
	"github.com/localsnap/localsnap/chunkserver/backup/transfer"
	"github.com/localsnap/localsnap/chunkserver/nbd"
	"github.com/localsnap/localsnap/cluster/durable"
	"github.com/localsnap/localsnap/cluster/identity"
	"github.com/localsnap/localsnap/fsm"
)

type backupCmd struct {
	Create  backupCreate  `cmd:"" help:"Back up a volume, or a snapshot: only what has changed since the last time is read and sent."`
	List    backupList    `cmd:"" help:"List the backups at a place."`
	Restore backupRestore `cmd:"" help:"Make a new volume of a backup, in this or another cluster."`
	Verify  backupVerify  `cmd:"" help:"Read all backups at a place, and find what is damaged."`
	Prune   backupPrune   `cmd:"" help:"Delete old backups, and what none needs any more."`
	Delete  backupDelete  `cmd:"" help:"Delete one backup."`
	Key     backupKey     `cmd:"" help:"Make a key that encrypts backups."`
}

func (*backupCmd) Help() string {
	return "A place is a directory, such as a mounted disk or share, or s3://BUCKET/FOLDER. What the metadata servers know is saved by localsnap cluster backup."
}

// repository is how commands reach backups. Those that only do that need no cluster.
type repository struct {
	Key     string             `env:"LOCALSNAP_BACKUP_KEY" placeholder:"FILE" help:"The key, if the backups are encrypted (env ${env})."`
	Limit   bytesize.Bandwidth `placeholder:"SIZE" help:"Most that is read or written in a second, as in 50M. Default: as much as can be."`
	Waiting time.Duration      `name:"patience" default:"10m" help:"How long to wait for a place or gateway that is away, and for others who are at work. Default: ${default}."`
}

// applyTimeout makes an explicit --timeout stand for --patience, unless that is given too.
func (f *repository) applyTimeout(k *kong.Context) {
	given := make(map[string]any)
	for _, p := range k.Path {
		if p.Flag != nil {
			given[p.Flag.Name] = k.FlagValue(p.Flag)
		}
	}
	if timeout, ok := given["timeout"].(time.Duration); ok && given["patience"] == nil {
		f.Waiting = timeout
	}
}

// open returns the backups at a place. If there are none and may be some from now on, it makes a repository.
func (f repository) open(ctx context.Context, where string, make bool, log *slog.Logger) (*backup.Repository, error) {
	var key *backup.Key
	if f.Key != "" {
		text, err := identity.ReadSecret(f.Key)
		if err == nil {
			key, err = backup.ParseKey(string(text))
		}
		if err != nil {
			return nil, fmt.Errorf("--key: %w", err)
		}
	}
	at, err := place.Open(where, os.Getenv)
	if err != nil {
		return nil, err
	}
	at = place.Patient(at, f.Waiting, log)
	if make {
		if err := backup.Init(ctx, at, key); err != nil {
			return nil, err
		}
	}
	r, err := backup.Open(ctx, at, key, f.Waiting, log)
	if errors.Is(err, backup.ErrNone) {
		return nil, fmt.Errorf("%w. Is it mounted, and spelled right? localsnap backup create --init makes the first one", err)
	}
	return r, err
}

// work has something done with its progress on stderr, with how fast it is and how long that takes.
func (f repository) work(ctx context.Context, stderr io.Writer, what string, do func(*backup.Work) error) error {
	w := &backup.Work{Limit: uint64(f.Limit)}
	done := make(chan error, 1)
	go func() { done <- do(w) }()
	bar, began := progress{w: stderr, what: plain(what), terminal: isTerminal(stderr), next: time.Now().Add(waitLine)}, time.Now()
	defer bar.end()
	tick := time.NewTicker(waitPoll)
	defer tick.Stop()
	for {
		select {
		case err := <-done:
			return err
		case <-tick.C:
			total, did, _ := w.Progress()
			if total == 0 {
				continue
			}
			seconds := time.Since(began).Seconds()
			bar.note = fmt.Sprintf(", %s/s", bytesize.About(uint64(float64(did)/seconds)))
			if did > 0 {
				left := time.Duration(float64(total-did) / float64(did) * seconds * float64(time.Second))
				bar.note += fmt.Sprintf(", %v left", left.Round(time.Second))
			}
			bar.at(int(100*did/total), false)
		}
	}
}

// printer is how commands that ask no cluster print.
type printer struct {
	JSON bool `name:"json" help:"Print JSON instead of text."`

	out, err io.Writer
}

func (p *printer) AfterApply(k *kong.Context) error {
	p.out, p.err = k.Stdout, k.Stderr
	return nil
}

func (p *printer) say(value any, format string, args ...any) error {
	return show(p.out, p.JSON, value, func(w io.Writer) error {
		_, err := fmt.Fprintln(w, plain(fmt.Sprintf(format, args...)))
		return err
	})
}

func (p *printer) log() *slog.Logger { return newLog(p.err, slog.LevelWarn) }

type backupCreate struct {
	access     `embed:""`
	Gateway    gatewayAddress `env:"LOCALSNAP_GATEWAY" placeholder:"PATH" help:"Socket of a gateway, or HOST:PORT. Default: that of the package, or of localsnap dev (env ${env})."`
	diskState  `embed:""`
	repository `embed:""`

	Volume source `arg:"" help:"A volume, or VOLUME@SNAPSHOT."`
	Place  string `arg:"" help:"Where to: a directory, or s3://BUCKET/FOLDER."`
	Init   bool   `help:"It is the first backup there: without this, a disk that is not mounted would be written below."`
}

func (*backupCreate) Help() string {
	return `Each backup is complete: any other can be deleted. Of a volume it takes a snapshot first, which stays until the next backup, to know then what has
changed. A backup that was broken off is begun again by the next one, which doesn't send again what has been sent. For example:

  localsnap backup create /db /mnt/backup --init
  localsnap backup create /db s3://bucket/localsnap --key backup.key

S3 is reached as other programs do it: AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY, AWS_ENDPOINT_URL and AWS_REGION, ~/.aws/credentials, or the role of the
machine. docs/backup.md tells how backups are made every night. What the metadata servers know is saved by localsnap cluster backup.`
}

func (c *backupCreate) Run(ctx context.Context, k *kong.Context, a *access) error {
	c.applyTimeout(k)
	cluster, err := a.transfers(c.Gateway, c.repository)
	if err != nil {
		return err
	}
	cluster.Frozen = c.local(a).Frozen
	to, err := c.open(ctx, c.Place, c.Init, cluster.Log)
	if err != nil {
		return err
	}
	var made backup.Backup
	err = c.work(ctx, a.err, "backup of "+c.Volume.String(), func(w *backup.Work) (err error) {
		made, err = cluster.Backup(ctx, c.Volume.file, c.Volume.name, to, w)
		return err
	})
	if err != nil {
		return a.transferError(err)
	}
	return a.say(shownBackup(made), "backed up %v to %v: %s, of which %s were sent", made, to, bytesize.About(made.Data()), bytesize.About(made.Sent))
}

// transferError is an error of a transfer as the user is to see it.
func (a *access) transferError(err error) error {
	if errors.Is(err, place.ErrFull) {
		err = fmt.Errorf("%w: make room, or have localsnap backup prune do it. What is complete is whole, and the next backup goes on", err)
	}
	return advise(commandError{a.command, err}, "")
}

// transfers returns the cluster as one from which backups come, and to which they go.
func (a *access) transfers(gateway gatewayAddress, f repository) (*transfer.Cluster, error) {
	if a.nobody != nil {
		return nil, a.nobody
	}
	log := newLog(a.err, slog.LevelWarn)
	at := nbd.Client{Address: gateway.address()}
	if host, _, err := net.SplitHostPort(at.Address); err == nil && a.TLS != "" && !strings.Contains(at.Address, "/") {
		id, err := identity.Open(a.TLS, log)
		if err != nil {
			return nil, fmt.Errorf("--tls: %w", err)
		}
		at.TLS = id.Reach(host, identity.Gateway)
	}
	return &transfer.Cluster{API: a.api, User: a.User, Gateway: at, Patience: f.Waiting, Log: log}, nil
}

// backupInfo is a backup as commands print it in JSON.
type backupInfo struct {
	Backup   string // as VOLUME@TIME
	Volume   string
	User     string
	Size     uint64
	Data     uint64 // bytes that are not zeros
	Sent     uint64
	Time     time.Time
	Snapshot string // UUID
}

func shownBackup(b backup.Backup) backupInfo {
	return backupInfo{b.String(), b.Volume, b.User, b.Size, b.Data(), b.Sent, b.Time, b.Snapshot}
}

// existing is a place that has backups.
type existing struct {
	printer    `embed:""`
	repository `embed:""`

	Timeout time.Duration `placeholder:"DURATION" help:"Same as --patience."` // create and restore get this flag from access

	Place string `arg:"" help:"The repository: a directory, or s3://BUCKET/FOLDER."`
}

func (e *existing) backups(ctx context.Context, k *kong.Context) (*backup.Repository, error) {
	e.applyTimeout(k)
	return e.open(ctx, e.Place, false, e.log())
}

type backupList struct {
	existing
	Volume string `arg:"" optional:"" help:"Whose backups. Default: those of all volumes."`
}

func (*backupList) Help() string {
	return "For example:\n\n  localsnap backup list /mnt/backup /db"
}

func (c *backupList) Run(ctx context.Context, k *kong.Context) error {
	r, err := c.backups(ctx, k)
	if err != nil {
		return err
	}
	all, damaged := r.List(ctx)
	list := []backupInfo{}
	for _, b := range all {
		if c.Volume == "" || c.Volume == b.Volume {
			list = append(list, shownBackup(b))
		}
	}
	err = show(c.out, c.JSON, list, func(w io.Writer) error {
		return table(w, "BACKUP\tSIZE\tDATA\tSENT\tOWNER", len(list), func(i int) string {
			b := list[i]
			return fmt.Sprintf("%s\t%s\t%s\t%s\t%s", b.Backup, bytesize.Text(b.Size), bytesize.About(b.Data), bytesize.About(b.Sent), b.User)
		})
	})
	return errors.Join(err, c.adviseUnreadable(damaged))
}

type backupRestore struct {
	access     `embed:""`
	Gateway    gatewayAddress `env:"LOCALSNAP_GATEWAY" placeholder:"PATH" help:"Socket of a gateway, or HOST:PORT. Default: that of the package, or of localsnap dev (env ${env})."`
	repository `embed:""`

	Place  string `arg:"" help:"Where the backup is: a directory, or s3://BUCKET/FOLDER."`
	Backup string `arg:"" help:"VOLUME@TIME as localsnap backup list shows it, or how that begins: the latest that does."`
	Volume string `arg:"" help:"Path of the new volume."`

	Partial bool `help:"If the backup is damaged, make the volume usable anyway, with zeros in the missing ranges. The exit code is still 1."`
}

func (*backupRestore) Help() string {
	return `Nobody can use the volume before it is whole. Repeated on the same machine, a restore that was broken off goes on. For example:

  localsnap backup restore /mnt/backup /db /db-restored
  localsnap backup restore s3://bucket/localsnap /db@2026-12-20 /db-restored

docs/backup.md shows how to restore without a cluster, by zstd and a few lines of shell.`
}

func (c *backupRestore) Run(ctx context.Context, k *kong.Context, a *access) error {
	c.applyTimeout(k)
	cluster, err := a.transfers(c.Gateway, c.repository)
	if err != nil {
		return err
	}
	from, err := c.open(ctx, c.Place, false, cluster.Log)
	if err != nil {
		return err
	}
	found, err := from.Find(ctx, c.Backup)
	if _, unreadable := errors.AsType[*backup.ManifestError](err); unreadable {
		err = fmt.Errorf("%w; to restore an older backup, name it as VOLUME@TIME: localsnap backup list %s", err, argument(c.Place))
	}
	if err != nil {
		return err
	}
	b, err := cluster.Choose(ctx, found, c.Volume)
	if err != nil {
		return a.transferError(err)
	}
	var damage *backup.DamageError
	err = c.work(ctx, a.err, "restore of "+b.String(), func(w *backup.Work) (err error) {
		if c.Partial {
			damage, err = cluster.RestorePartial(ctx, b, from, c.Volume, w)
			return err
		}
		return cluster.Restore(ctx, b, from, c.Volume, w)
	})
	if damage != nil {
		return errors.Join(c.showMissing(a, damage), fmt.Errorf("%s was restored partially, and the listed ranges read as zeros: %w", c.Volume, damage))
	}
	if damage, ok := errors.AsType[*backup.DamageError](err); ok {
		return errors.Join(c.showMissing(a, damage), fmt.Errorf("%w. Repeat it with --partial to use the volume without the listed ranges. "+
			"If %s still has that data, a new backup of it repairs this one", a.transferError(err), b.Volume))
	}
	if err != nil {
		return a.transferError(err)
	}
	return a.sayVolume(ctx, c.Volume, "restored %v to %s", b, c.Volume)
}

// showMissing prints the byte ranges that were not restored.
func (c *backupRestore) showMissing(a *access, damage *backup.DamageError) error {
	report := struct {
		Backup, File string
		Missing      []backup.Range
	}{damage.Backup.String(), c.Volume, damage.Missing}
	return show(a.out, a.JSON, report, func(w io.Writer) error {
		return table(w, "MISSING OFFSET\tLENGTH", len(report.Missing), func(i int) string {
			return fmt.Sprintf("%d\t%d", report.Missing[i].Offset, report.Missing[i].Length)
		})
	})
}

type backupVerify struct{ existing }

func (*backupVerify) Help() string {
	return `The next backup of a volume makes anew what was found damaged or missing, as far as the volume still has it, and so heals earlier ones. The exit code is 1
if anything is damaged. For example, once a month:

  localsnap backup verify /mnt/backup --limit 100M`
}

func (c *backupVerify) Run(ctx context.Context, k *kong.Context) error {
	r, err := c.backups(ctx, k)
	if err != nil {
		return err
	}
	var found backup.Verified
	err = c.work(ctx, c.err, "verification", func(w *backup.Work) (err error) { found, err = r.Verify(ctx, w); return err })
	if _, unreadable := errors.AsType[*backup.ManifestError](err); err != nil && !unreadable {
		return err
	}
	if found.Damaged == 0 && err == nil {
		return c.say(found, "no damage found: backups: %d, pieces: %d", found.Backups, found.Pieces)
	}
	return errors.Join(c.say(found, "checked %d readable backups: %d of %d pieces are corrupt or missing", found.Backups, found.Damaged, found.Pieces),
		damagedBackups(found.Touched), c.adviseUnreadable(err))
}

// damagedBackups returns an error that names damaged backups, or nil if there are none.
func damagedBackups(backups []string) error {
	if len(backups) == 0 {
		return nil
	}
	return fmt.Errorf("damaged backups: %s; back up these volumes again to repair the data that they still have", strings.Join(backups, ", "))
}

// adviseUnreadable adds the next step to an error about unreadable manifests.
func (e *existing) adviseUnreadable(err error) error {
	unreadable, ok := errors.AsType[*backup.ManifestError](err)
	switch {
	case !ok:
		return err
	case unreadable.Backup.Volume == "":
		return fmt.Errorf("%w; recover that file, or remove it from the repository", err)
	}
	return fmt.Errorf("%w; recover that file, or discard the backup with localsnap backup delete %s %s", err, argument(e.Place), argument(unreadable.Backup.String()))
}

type backupPrune struct {
	existing
	Keep keepFlag `required:"" placeholder:"POLICY" help:"What stays of each volume: the last backup of each of so many hours, days, weeks, months and years that have any."`
}

func (*backupPrune) Help() string {
	return `The latest backup of a volume stays in any case. It waits for backups that are under way. For example, to have one of each of the last 7 days, 4 weeks
and 12 months:

  localsnap backup prune /mnt/backup --keep 7d,4w,12m`
}

func (c *backupPrune) Run(ctx context.Context, k *kong.Context) error {
	r, err := c.backups(ctx, k)
	if err != nil {
		return err
	}
	c.Keep.warn(c.err)
	done, err := r.Prune(ctx, c.Keep.Keep)
	if errors.Is(err, place.ErrFull) {
		err = fmt.Errorf("%w: a few bytes are needed to begin. Keep less, or delete something else there", err)
	}
	if err != nil {
		return c.adviseUnreadable(err)
	}
	summary := fmt.Sprintf("deleted %d backups and kept %d, which frees %s", len(done.Deleted), done.Kept, bytesize.About(done.Freed))
	for _, name := range done.Pinned {
		summary += fmt.Sprintf("\nkept %s: it is pinned by a running or interrupted restore", name)
	}
	return errors.Join(c.say(done, "%s", summary), damagedBackups(done.Touched))
}

type backupDelete struct {
	existing
	Backup string `arg:"" help:"VOLUME@TIME as localsnap backup list shows it."`
}

func (*backupDelete) Help() string {
	return "All others stay as they are. The next prune frees what only this one needed. For example:\n\n  localsnap backup delete /mnt/backup /db@2026-12-20T03:00:00Z"
}

func (c *backupDelete) Validate() error {
	if _, at := fsm.SplitSnapshot(c.Backup); at == "" {
		return fmt.Errorf("%q names no backup: say which by VOLUME@TIME", c.Backup)
	}
	return nil
}

func (c *backupDelete) Run(ctx context.Context, k *kong.Context) error {
	r, err := c.backups(ctx, k)
	if err != nil {
		return err
	}
	found, err := r.Find(ctx, c.Backup)
	if unreadable, ok := errors.AsType[*backup.ManifestError](err); ok {
		found, err = []backup.Backup{unreadable.Backup}, nil
	}
	if err != nil {
		return err
	}
	b := found[len(found)-1]
	if !strings.HasPrefix(c.Backup, strings.TrimSuffix(b.String(), "Z")) { // else 2026 would be the latest of that year
		return usage("localsnap backup delete", fmt.Sprintf("%q is only how names of backups begin: the latest of them is %v", c.Backup, b))
	}
	if err := r.Delete(ctx, b); err != nil {
		return err
	}
	return c.say(shownBackup(b), "deleted %v", b)
}

type backupKey struct {
	printer
	File string `arg:"" help:"Where the key is to be."`
}

func (*backupKey) Help() string {
	return `Whoever has the place but not the key can read neither data nor names. Whoever loses the key has lost the backups: keep a copy apart from the cluster, and
from the place. Programs of age can read what it encrypts. For example:

  localsnap backup key backup.key
  localsnap backup create /db s3://bucket/localsnap --init --key backup.key`
}

func (c *backupKey) Run() error {
	text, err := backup.NewKey()
	if err != nil {
		return err
	}
	if _, err := os.Lstat(c.File); !errors.Is(err, fs.ErrNotExist) {
		return cmp.Or(err, fmt.Errorf("%s exists: backups may be encrypted with it", c.File))
	}
	if err := durable.WriteFile(c.File, []byte(text)); err != nil {
		return err
	}
	return c.say(struct{ File string }{c.File}, "made %s: keep a copy elsewhere, as nobody can read the backups without it", c.File)
}
