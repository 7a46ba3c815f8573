package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"log/slog"
	"maps"
	"net"
	"os"
	"path"
	"slices"
	"strings"
	"time"

	"github.com/alecthomas/kong"
	"github.com/dustin/go-humanize/english"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/chunkserver/nbd"
	"github.com/localsnap/localsnap/chunkserver/wire/identity"
	"github.com/localsnap/localsnap/cmd/internal/backup"
	"github.com/localsnap/localsnap/cmd/internal/backup/allowlist"
	"github.com/localsnap/localsnap/cmd/internal/backup/metafile"
	"github.com/localsnap/localsnap/cmd/internal/backup/place"
	"github.com/localsnap/localsnap/cmd/internal/backup/runner"
	"github.com/localsnap/localsnap/cmd/internal/backup/transfer"
	"github.com/localsnap/localsnap/internal/bytesize"
	"github.com/localsnap/localsnap/internal/durable"
	"github.com/localsnap/localsnap/internal/phrase"
)

type backupCmd struct {
	Create   backupCreate   `cmd:"" help:"Back up a volume, a snapshot, a directory or all volumes. Only changed blocks are uploaded."`
	Job      backupJobCmd   `cmd:"" help:"Manage the jobs with which the cluster backs itself up, or follows a repository."`
	List     backupList     `cmd:"" help:"List the backups in a repository."`
	Restore  backupRestore  `cmd:"" help:"Restore a backup to a new volume or an image file, or restore or follow all volumes of a cluster."`
	Failover backupFailover `cmd:"" help:"Put the volumes of a standby cluster into service."`
	Expect   backupExpect   `cmd:"" help:"Set the age at which a volume's last backup is reported as stale."`
	Mount    backupMount    `cmd:"" help:"Mount a backup read-only, to copy single files from it."`
	Serve    backupServe    `cmd:"" help:"Serve a backup read-only over NBD."`
	Verify   backupVerify   `cmd:"" help:"Read all backups in a repository and report corrupt or missing data."`
	Probe    backupProbe    `cmd:"" help:"Try to destroy an old version of a test object with the credentials of a bucket."`
	Prune    backupPrune    `cmd:"" help:"Apply a retention policy and delete unreferenced data."`
	Delete   backupDelete   `cmd:"" help:"Delete one backup."`
	Upgrade  backupUpgrade  `cmd:"" help:"Upgrade a repository, so that it stores volumes that are not whole GiB."`
	Metadata backupMetadata `cmd:"" help:"List or fetch the copies of the metadata that jobs have stored."`
	Runner   backupRunner   `cmd:"" help:"Run the service that executes backup jobs." advanced:"" example:"--name m1"`
	Key      backupKey      `cmd:"" help:"Generate an encryption key for backups."`
}

func (*backupCmd) Help() string {
	return "Backups are stored in a repository: a directory, such as a mounted disk or share, or s3://BUCKET/FOLDER. To save the cluster's metadata, use localsnap cluster backup."
}

// repository holds the flags of all commands that open a backup repository.
type repository struct {
	Key     string             `env:"LOCALSNAP_BACKUP_KEY" placeholder:"FILE" help:"Key file of an encrypted repository (env ${env})."`
	Limit   bytesize.Bandwidth `placeholder:"SIZE" help:"Maximum throughput per second, such as 50M. Default: unlimited."`
	Waiting time.Duration      `name:"patience" default:"10m" help:"How long to retry an unreachable repository or gateway, and to wait for a lock. --timeout also sets this. Default: ${default}, but 10s for a gateway that has not responded yet."`

	explicit bool // Waiting is not the default
}

// firstReplyTimeout is how long a command waits by default for the gateway's first response.
const firstReplyTimeout = 10 * time.Second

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
	f.explicit = given["timeout"] != nil || given["patience"] != nil
}

// encryption holds the flag of the commands that can create a repository.
type encryption struct {
	Unencrypted bool `help:"Create a repository in S3 without a key. Everyone who can read the bucket can then read the volumes."`
}

// check fails if the flag contradicts a key file.
func (e encryption) check(keyFile string) error {
	if e.Unencrypted && keyFile != "" {
		return errors.New("--unencrypted excludes --key and LOCALSNAP_BACKUP_KEY")
	}
	return nil
}

// adviseKey adds the next step to backup.ErrNeedsKey.
func adviseKey(err error) error {
	if errors.Is(err, backup.ErrNeedsKey) {
		return fmt.Errorf("%w: create one with localsnap backup key backup.key, and add --key backup.key. To store the volumes in plain text, add --unencrypted", err)
	}
	return err
}

// init creates a repository if there is none. Without a key, it uses that of the repository's entry in the allow-list.
func (e encryption) init(ctx context.Context, at place.Backend, key *backup.Key, allowed allowlist.Entry, listed bool) (err error) {
	if e.Unencrypted {
		return backup.Init(ctx, at, nil)
	}
	if key == nil && listed {
		if key, err = allowed.Key(); err != nil {
			return err
		}
	}
	return adviseKey(backup.InitPrivate(ctx, at, key))
}

// open opens a repository. Unless create is nil, it first creates one if there is none. If the caller
// gives no key or no S3 settings, it uses those of this machine's allow-list. The caller must close the repository.
func (f repository) open(ctx context.Context, where string, create *encryption, log *slog.Logger) (_ *backup.Repository, err error) {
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
	getenv := os.Getenv
	allowed, listed := allowedHere(where, log)
	if listed && os.Getenv("AWS_ACCESS_KEY_ID") == "" && os.Getenv("AWS_PROFILE") == "" && os.Getenv("AWS_ENDPOINT_URL") == "" {
		getenv = allowed.Getenv
	}
	at, err := place.Open(where, getenv)
	if err != nil {
		return nil, err
	}
	defer func() {
		if err != nil {
			place.Close(at)
		}
	}()

	at = place.Patient(at, f.Waiting, log)
	if create != nil {
		if err := create.init(ctx, at, key, allowed, listed); err != nil {
			return nil, err
		}
	}
	r, err := backup.Open(ctx, at, key, f.Waiting, log)
	if errors.Is(err, backup.ErrKey) && key == nil && listed {
		if key, err = allowed.Key(); err == nil {
			r, err = backup.Open(ctx, at, key, f.Waiting, log)
		}
	}
	if errors.Is(err, backup.ErrNone) {
		return nil, fmt.Errorf("%w: check the path and that it is mounted, or create one with localsnap backup create --init", err)
	}
	return r, err
}

// work runs do, and shows its progress, throughput and remaining time on stderr.
func (f repository) work(ctx context.Context, stderr io.Writer, what string, do func(*backup.Work) error) error {
	w := &backup.Work{Limit: uint64(f.Limit)}
	count := func() (total, done uint64) { total, done, _ = w.Progress(); return total, done }
	return showProgress(stderr, what, count, func() error { return do(w) })
}

// printer formats the output of commands that do not contact a cluster.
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
	Gateway    gatewayAddress `env:"LOCALSNAP_GATEWAY" placeholder:"PATH" help:"Gateway socket or HOST:PORT. Default: the socket of the installed gateway, or of localsnap dev (env ${env})."`
	diskState  `embed:""`
	repository `embed:""`

	Volume     string `arg:"" optional:"" atName:"" help:"The volume, VOLUME@SNAPSHOT, or a directory of volumes. Omit it with --all."`
	Place      string `arg:"" optional:"" name:"repository" help:"A directory, or s3://BUCKET/FOLDER."`
	All        bool   `help:"Back up all volumes, with a catalog of their directories, owners and settings."`
	Init       bool   `help:"Create the repository if there is none. Its directory or bucket must exist. Without this flag, an unmounted backup disk is an error."`
	encryption `embed:""`

	sameClusterFlag `embed:""`

	Check backupAge `default:"30d" placeholder:"DURATION" help:"Time within which successive backups download all unchanged blocks from the repository and compare them, such as 180d, or never. Default: ${default}."`
	Full  bool      `help:"Compare all blocks now, and replace those that are damaged or differ. It reads each volume's entire size, including the holes. To repair only damage, run backup verify and then an ordinary backup."`

	source source // Volume, parsed
}

func (*backupCreate) Help() string {
	return `Every backup can be restored on its own. A backup of a volume takes a snapshot, which is kept until the next backup to find the changed blocks. After an
interruption, the next backup reuses the data that was already uploaded. For example:

  localsnap backup create /db /mnt/backup --init
  localsnap backup create /db s3://bucket/localsnap --key backup.key
  localsnap backup create --all /mnt/backup

With --all or a directory, a volume that fails does not stop the others, and the exit code is 1. Administrators back up the volumes of all users.

S3 uses the standard settings: AWS_ENDPOINT_URL, AWS_REGION, and credentials from AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, ~/.aws/credentials, or an IAM
role. AWS_S3_ADDRESSING_STYLE=virtual puts the bucket into the host name. For nightly backups, use localsnap backup job set.
To save the cluster's metadata, use localsnap cluster backup.`
}

// maxCheck is the limit of --check.
const maxCheck = 366 * 24 * 3600

func (c *backupCreate) Validate() error {
	if err := c.encryption.check(c.Key); err != nil {
		return err
	}
	switch {
	case c.Check > maxCheck:
		return errors.New("--check must be at most 366d, or never")
	case c.All && (c.Volume == "" || c.Place != ""):
		return errors.New("with --all, give only the repository")
	case c.All:
		return nil
	case c.Place == "":
		return errors.New("give a volume or --all, and the repository")
	}
	return c.source.UnmarshalText([]byte(c.Volume))
}

// setChecks applies --check and --full.
func (c *backupCreate) setChecks(w *backup.Work) {
	w.CheckPeriod, w.Full = time.Duration(c.Check)*time.Second, c.Full
}

// connect opens the cluster and the repository. withCatalog means that the backup is of a directory.
func (c *backupCreate) connect(ctx context.Context, a *access, withCatalog bool) (*transfer.Cluster, *backup.Repository, error) {
	cluster, err := a.transfers(c.Gateway, c.repository)
	if err != nil {
		return nil, nil, err
	}
	if withCatalog { // before --init creates a repository
		if err := cluster.CheckAccepted(ctx); err != nil {
			return nil, nil, a.transferError(err)
		}
	}
	if err := c.checkOutside(ctx, a.within(c.Waiting), c.Place, c.override()); err != nil {
		return nil, nil, err
	}

	cluster.Frozen = c.local(a).Frozen
	var create *encryption
	if c.Init {
		create = &c.encryption
	}
	to, err := c.open(ctx, c.Place, create, cluster.Log)
	return cluster, to, err
}

func (c *backupCreate) Run(ctx context.Context, k *kong.Context, a *access) error {
	c.applyTimeout(k)
	err := c.run(ctx, a)
	if err != nil && !errors.Is(err, errUnreachable) {
		a.reportBackupFailure(ctx, c.Volume, c.Place, err)
	}
	return err
}

func (c *backupCreate) run(ctx context.Context, a *access) error {
	if c.All {
		c.Place, c.Volume = c.Volume, "/"
		return c.runAll(ctx, a, "/")
	}
	dir := path.Clean(c.Volume)
	_, err := get(ctx, a.within(c.Waiting), a.api.ListFile, client.ListFileRequest{User: a.User, Dir: dir, Page: client.Page{Limit: 1}})
	if err == nil {
		return c.runAll(ctx, a, dir)
	}
	if _, rejected := errors.AsType[*client.Error](err); !rejected {
		return err
	}
	cluster, to, err := c.connect(ctx, a, false)
	if err != nil {
		return err
	}
	defer to.Close()

	var made backup.Backup
	err = c.work(ctx, a.err, "backup of "+c.Volume, func(w *backup.Work) (err error) {
		c.setChecks(w)
		made, err = cluster.Backup(ctx, c.source.file, c.source.name, to, w)
		return err
	})
	if err != nil {
		return a.transferError(err)
	}
	unrestorable := a.checkBucket(ctx, to)
	others := ""
	if len(made.Members) > 1 {
		others = "; also the other volumes of group " + made.Group
	}
	err = a.say(shownBackup(made), "backed up %v to %v: %s, of which %s were sent%s", made, to, bytesize.About(made.Data()), bytesize.About(made.Sent), others)
	return errors.Join(err, unrestorable)
}

// warnOfObjectLock warns if the repository's bucket has a default retention.
func (a *access) warnOfObjectLock(ctx context.Context, r *backup.Repository) {
	if r.HasDefaultRetention(ctx) {
		fmt.Fprintln(a.err, "warning:", phrase.ObjectLock)
	}
}

// checkBucket warns of the settings of a bucket that put a later restore at risk. It fails if pieces are archived, so
// that a timer reports a backup that cannot be restored.
func (a *access) checkBucket(ctx context.Context, r *backup.Repository) error {
	a.warnOfObjectLock(ctx, r)
	if err := r.CheckReadable(ctx); errors.Is(err, place.ErrArchived) {
		return fmt.Errorf("the backup is stored, but a restore would fail: %w", err)
	}
	return nil
}

// transferError adds the command's name and advice to an error from a backup or restore.
func (a *access) transferError(err error) error {
	if errors.Is(err, place.ErrFull) {
		err = fmt.Errorf("%w: free some space or run localsnap backup prune, then repeat the command. Completed backups are intact", err)
	}
	return advise(commandError{a.command, err}, "")
}

// transfers returns the cluster connection for a backup or restore.
func (a *access) transfers(gateway gatewayAddress, f repository) (*transfer.Cluster, error) {
	if a.noServer != nil {
		return nil, a.noServer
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
	cluster := &transfer.Cluster{API: a.api, User: a.User, Gateway: at, Patience: f.Waiting, Log: log, Note: a.noteBesideProgress}
	if !f.explicit {
		cluster.FirstPatience = firstReplyTimeout
	}
	return cluster, nil
}

// backupInfo is the JSON output for a backup.
type backupInfo struct {
	Backup   string // as VOLUME@TIME
	Volume   string
	User     string
	Size     uint64
	Data     uint64 // bytes in nonzero blocks
	Sent     uint64
	Time     time.Time
	Snapshot string // UUID
	Doubtful bool   `json:",omitempty"`
	Base     bool   `json:",omitempty"` // saved only for clones or shares
}

func shownBackup(b backup.Backup) backupInfo {
	return backupInfo{b.String(), b.Volume, b.User, b.Size, b.Data(), b.Sent, b.Time, b.Snapshot, b.Doubtful, b.IsBase()}
}

// existing holds the arguments of commands that work on an existing repository without a cluster.
type existing struct {
	printer    `embed:""`
	repository `embed:""`

	Timeout time.Duration `placeholder:"DURATION" help:"Same as --patience."` // create and restore get this flag from access

	Place string `arg:"" name:"repository" help:"A directory, or s3://BUCKET/FOLDER."`
}

func (e *existing) backups(ctx context.Context, k *kong.Context) (*backup.Repository, error) {
	e.applyTimeout(k)
	return e.open(ctx, e.Place, nil, e.log())
}

type backupList struct {
	existing
	Volume string `arg:"" optional:"" help:"List only this volume's backups."`
}

func (*backupList) Help() string {
	return "For example:\n\n  localsnap backup list /mnt/backup /db"
}

func (c *backupList) Run(ctx context.Context, k *kong.Context) error {
	r, err := c.backups(ctx, k)
	if err != nil {
		return err
	}
	defer r.Close()

	all, damaged := r.List(ctx)
	list := []backupInfo{}
	for _, b := range all {
		if c.Volume == "" || c.Volume == b.Volume {
			list = append(list, shownBackup(b))
		}
	}
	err = show(c.out, c.JSON, list, func(w io.Writer) error {
		return table(w, "BACKUP\tSIZE\tDATA\tSENT\tOWNER\tKIND", len(list), func(i int) row {
			b, kind := list[i], "backup"
			if b.Base {
				kind = "base"
			}
			return row{b.Backup, bytesize.Text(b.Size), bytesize.About(b.Data), bytesize.About(b.Sent), b.User, kind}
		})
	})
	for i, b := range list {
		if b.Doubtful && (i+1 == len(list) || !list[i+1].Doubtful || list[i+1].Volume != b.Volume) {
			c.log().Warn("this backup and the volume's earlier ones are doubtful: a later one found blocks that they may have missed", "backup", b.Backup)
		}
	}
	return errors.Join(err, c.adviseUnreadable(damaged))
}

type backupRestore struct {
	access     `embed:""`
	Gateway    gatewayAddress `env:"LOCALSNAP_GATEWAY" placeholder:"PATH" help:"Gateway socket or HOST:PORT. Default: the socket of the installed gateway, or of localsnap dev (env ${env})."`
	repository `embed:""`
	filling    `embed:""`

	Place  string `arg:"" name:"repository" help:"A directory, or s3://BUCKET/FOLDER."`
	Backup string `arg:"" optional:"" atName:"" help:"VOLUME@TIME as printed by localsnap backup list, or VOLUME@latest. VOLUME alone, or the leading fields of TIME, selects the latest match. With --all, optionally a directory."`
	Volume string `arg:"" optional:"" help:"Path of the new volume."`

	ToFile string `placeholder:"FILE" help:"Write an image file instead of a volume, without a cluster. It is raw unless its name ends in .qcow2, .vmdk, .vhd or .vhdx. Use - for standard output."`

	Partial bool `help:"If the backup is damaged, make the volume usable anyway, with zeros in the missing ranges. The exit code is still 1."`

	Pool []string `aliases:"poolset" placeholder:"NAME" help:"Pool of the new volumes. With --all, OLD=NEW maps one pool, and may be repeated. Default: the default pool; with --all, the original ones."`

	All       bool        `help:"Restore all volumes, directories and settings from the catalog that backup create --all wrote."`
	From      string      `placeholder:"CLUSTER" help:"With --all: the UUID of the cluster to restore, if the repository has several."`
	At        pointInTime `placeholder:"TIME" help:"With --all: restore the volumes that were not deleted by this time, each from its newest backup up to then. Existing volumes stay as they are."`
	Follow    bool        `help:"With --all: keep the volumes on standby, for repeated updates, until backup failover."`
	Overwrite bool        `help:"With --all: snapshot and overwrite volumes that were written in this cluster."`
	Shares    bool        `help:"With --all: share the snapshots again, although a share may have ended after the backup. Without it, the shares are only listed. --follow implies it."`
}

func (*backupRestore) Help() string {
	return `The volume cannot be used until it is complete. To resume an interrupted restore, repeat the command on the same machine. The backup is pinned
meanwhile, so that prune skips it. For example:

  localsnap backup restore /mnt/backup /db /db-restored
  localsnap backup restore s3://bucket/localsnap /db@2026-12-20 /db-restored
  localsnap backup restore /mnt/backup /db@latest --to-file db.raw

An administrator's restore keeps the owner, unless --user names another one. The volumes of a user that was purged since go to root. With --all, a
repeated command applies only what is missing or has changed, and never deletes a volume. See docs/protect/lost-cluster.md.

  localsnap backup restore --all /mnt/backup --pool fast=default
  localsnap backup restore --all --follow /mnt/backup

--at goes back to before a mistake. TIME is in UTC, unless it has an offset, or a space that makes it local. A date alone means the end of that day. See
docs/protect/undo.md.

  localsnap backup restore --all /mnt/backup --at 2026-12-20T09:00:00Z`
}

func (c *backupRestore) Validate() error {
	pools := c.pools()
	switch {
	case len(pools) != len(c.Pool) || slices.Contains(slices.Collect(maps.Values(pools)), ""):
		return errors.New("--pool: give NAME or OLD=NEW, and each pool only once")
	case c.All && (c.Volume != "" || c.ToFile != "" || c.Partial):
		return errors.New("--all takes only the repository and optionally a directory, and neither --to-file nor --partial")
	case c.All && c.Backup != "" && !path.IsAbs(c.Backup):
		return fmt.Errorf("directory %q is not absolute", c.Backup)
	case !c.At.IsZero() && !c.All:
		return errors.New("--at requires --all: select the backup of one volume as VOLUME@TIME")
	case !c.At.IsZero() && (c.Follow || c.Overwrite):
		return errors.New("--at changes no existing volume, so it excludes --follow and --overwrite")
	case c.Shares && (!c.All || !c.At.IsZero()):
		return errors.New("--shares requires --all, and excludes --at: share single snapshots with localsnap snapshot share")
	case c.All:
	case c.From != "" || c.Follow || c.Overwrite || len(pools) > 0 && pools[""] == "" || len(pools) > 1:
		return errors.New("--from, --follow, --overwrite and --pool OLD=NEW require --all")
	case c.Backup == "":
		return errors.New("give the backup to restore, or --all")
	case (c.Volume == "") == (c.ToFile == ""):
		return errors.New("give either the path of the new volume or --to-file")
	case c.ToFile != "" && len(pools) > 0:
		return errors.New("--pool does not apply to --to-file")
	case c.ToFile != "" && c.Fill:
		return errors.New("--fill does not apply to --to-file")
	}
	return nil
}

func (c *backupRestore) Run(ctx context.Context, k *kong.Context, a *access) error {
	c.applyTimeout(k)
	if c.ToFile != "" {
		return c.toFile(ctx, a)
	}
	if err := a.actAsRoot(ctx, c.Waiting, c.All); err != nil {
		return err
	}
	cluster, err := a.transfers(c.Gateway, c.repository)
	if err != nil {
		return err
	}
	cluster.Fill = c.Fill
	from, err := c.open(ctx, c.Place, nil, cluster.Log)
	if err != nil {
		return err
	}
	defer from.Close()

	if c.All {
		return c.runAll(ctx, a, cluster, from)
	}
	found, err := cluster.Find(ctx, from, c.Backup)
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
		damage, err = cluster.RestoreWith(ctx, b, from, c.Volume, transfer.RestoreOptions{Pool: c.pools()[""], Partial: c.Partial}, w)
		return err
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
	return a.sayVolume(ctx, c.Volume, "%s", runner.Restored(b, c.Volume, c.pools()[""]))
}

// showMissing prints the byte ranges that were not restored.
func (c *backupRestore) showMissing(a *access, damage *backup.DamageError) error {
	report := struct {
		Backup, File string
		Missing      []backup.Range
	}{damage.Backup.String(), cmp.Or(c.ToFile, c.Volume), damage.Missing}
	return show(a.out, a.JSON, report, func(w io.Writer) error {
		return table(w, "MISSING OFFSET\tLENGTH", len(report.Missing), func(i int) row {
			return row{report.Missing[i].Offset, report.Missing[i].Length}
		})
	})
}

type backupVerify struct{ existing }

func (*backupVerify) Help() string {
	return `The exit code is 1 if anything is damaged. Read access is enough. With write access, the damage is recorded, and the next backup repairs it if the volume
still has the data. For example, once a month:

  localsnap backup verify /mnt/backup --limit 100M`
}

func (c *backupVerify) Run(ctx context.Context, k *kong.Context) error {
	r, err := c.backups(ctx, k)
	if err != nil {
		return err
	}
	defer r.Close()

	var found struct {
		backup.Verified
		Metadata metafile.Verified
	}
	var badMetadata error
	err = c.work(ctx, c.err, "verification", func(w *backup.Work) (err error) {
		found.Metadata, badMetadata = metafile.VerifyAll(ctx, r, w)
		found.Verified, err = r.Verify(ctx, w)
		return err
	})
	if _, unreadable := errors.AsType[*backup.ManifestError](err); err != nil && !unreadable {
		return errors.Join(err, badMetadata)
	}
	err = errors.Join(err, r.CheckManifests(ctx))
	if found.Damaged == 0 && err == nil && badMetadata == nil {
		var copies string
		if n := found.Metadata.Copies; n > 0 {
			copies = fmt.Sprintf(", or in %s of the metadata", english.Plural(n, "copy", "copies"))
		}
		return c.say(found, "no damage found in %s with %s%s", english.Plural(found.Backups, "backup", ""), english.Plural(found.Pieces, "piece", ""), copies)
	}
	return errors.Join(c.say(found, "checked %s: %d of %s %s corrupt or missing",
		english.Plural(found.Backups, "readable backup", ""), found.Damaged, english.Plural(found.Pieces, "piece", ""), english.PluralWord(found.Damaged, "is", "are")),
		damagedBackups(found.Touched), c.adviseUnreadable(err), badMetadata)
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

type backupKey struct {
	printer
	File string `arg:"" help:"The key file to create."`
}

func (*backupKey) Help() string {
	return `The key encrypts both data and names, in the age format. Backups cannot be restored without it: keep a copy outside both the cluster and the repository.
For example:

  localsnap backup key backup.key
  localsnap backup create /db s3://bucket/localsnap --init --key backup.key`
}

func (c *backupKey) Run() error {
	text, err := backup.NewKey()
	if err != nil {
		return err
	}
	if _, err := os.Lstat(c.File); !errors.Is(err, fs.ErrNotExist) {
		return cmp.Or(err, fmt.Errorf("%s already exists, and backups may be encrypted with it: choose another file", c.File))
	}
	if err := durable.WriteFile(c.File, []byte(text)); err != nil {
		return err
	}
	return c.say(struct{ File string }{c.File}, "created %s: keep a copy elsewhere, because the backups cannot be restored without it", c.File)
}
