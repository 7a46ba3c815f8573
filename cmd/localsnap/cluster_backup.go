package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"time"

	"github.com/dustin/go-humanize/english"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/cluster"
	"github.com/localsnap/localsnap/cluster/address"
	"github.com/localsnap/localsnap/cmd/internal/backup/metafile"
	"github.com/localsnap/localsnap/cmd/internal/node/balancer/agent"
	"github.com/localsnap/localsnap/cmd/role"
	"github.com/localsnap/localsnap/fsm"
	"github.com/localsnap/localsnap/internal/quote"
)

type clusterBackup struct {
	Force bool   `help:"Overwrite the file if it exists. A backup of another cluster, or from before a restore, is retained as FILE.CLUSTER-ID."`
	File  string `arg:"" help:"Output file."`

	sameClusterFlag `embed:""`
	diskState       `embed:""`
}

func (*clusterBackup) Help() string {
	return `The cluster stays online. The file appears only after it is complete, verified and synced. It contains names,
snapshot records and permissions, but no volume data; use localsnap backup for that. A backup job for all volumes
also saves the metadata with each run. If this program is too old to verify the backup, it saves that as
FILE.unchecked, and exits with 1. For example:

  localsnap cluster backup /mnt/backup/localsnap-$(date +%H) --force`
}

func (c *clusterBackup) Run(ctx context.Context, a *access) error {
	if err := c.checkFile(); err != nil {
		return err
	}
	if err := c.checkOutside(ctx, a, filepath.Dir(c.File), c.override()); err != nil {
		return err
	}

	file, err := client.CollectBackup(
		func(r client.GetBackupPartRequest) (client.BackupPartReply, error) {
			return get(ctx, a, a.api.GetBackupPart, r)
		},
		func() (client.BackupReply, error) { return get(ctx, a, a.api.GetBackup, client.GetBackupRequest{}) },
	)
	if err != nil {
		return err
	}
	found, retained, err := metafile.Save(c.File, file)
	if retained != "" {
		fmt.Fprintf(a.err, "warning: the previous backup is of another cluster, or from before a restore; it is now in %s\n", quote.Word(retained))
	}
	if err != nil {
		return err
	}
	return a.say(found, "saved cluster %s, as of log entry %d, in %s: %s and %s",
		found.Cluster, found.Entry, c.File, english.Plural(found.Volumes, "volume", ""), english.Plural(found.Snapshots, "snapshot", ""))
}

// checkFile refuses a wrong name before the download, which takes minutes with a large state.
func (c *clusterBackup) checkFile() error {
	dir := filepath.Dir(c.File)
	if info, err := os.Stat(c.File); err == nil && !info.Mode().IsRegular() {
		return fmt.Errorf("%s is not a regular file: specify the name of the backup", c.File)
	}
	if _, err := os.Stat(dir); errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("the directory %s does not exist: create it, or choose another name", dir)
	}
	if _, err := os.Lstat(c.File); err == nil && !c.Force {
		return fmt.Errorf("%s exists: choose another name, or replace it with --force", c.File)
	}
	return nil
}

type clusterRestore struct {
	From         string         `arg:"" help:"Metadata backup, or the data directory of a stopped surviving server."`
	Data         string         `placeholder:"DIR" help:"Data directory of the new server. It must be empty or not exist, and may be a mount point."`
	ID           string         `help:"ID of the new server. A surviving server keeps its ID."`
	Server       address.Member `placeholder:"ID=HOST:PORT" help:"ID and API address of the new server."`
	Chunkservers int            `placeholder:"N" help:"Current number of chunkservers. Default: the number recorded in the metadata."`

	Salvage bool `help:"Accept a damaged directory. Take its newest intact state, and the later changes that are proven to be committed."`
	DryRun  bool `help:"Only print the last log entry and the time of a backup, or of what --salvage would take from a directory."`
	Force   bool `help:"With --salvage, do not ask whether all other servers are stopped if the damage hides their addresses."`

	BeforeEntry uint64 `placeholder:"N" help:"Omit this log entry and all later ones, because a bug stops all servers at it. localsnap doctor names the entry."`

	seen int // localsnap node restore passes [cluster.Restore.Seen] here
}

func (*clusterRestore) Help() string {
	return `Use this when a majority of the metadata servers is permanently lost. It creates the first server of the
restored cluster. On an installed node, use localsnap node restore instead.
Use the more recent of these sources:

  - A surviving server's directory. The last acknowledged changes may be missing.
  - A backup. Snapshots, clones and volumes created since are lost.
    Those deleted since reappear without their data.

Data written to volumes is preserved. Until localsnap cluster accept-access, the cluster only serves reads, and its
tokens and shares are suspended. You can restore another source until then, so keep all backups and old directories.
Never restart the lost servers with their old data directories.
docs/protect/lost-metadata-servers.md describes the full procedure. For example:

  localsnap cluster restore /mnt/backup/localsnap-07 --data ./new --id s1 --server s1=127.0.0.1:5555
  localsnap server --data ./new --id s1 --server s1=127.0.0.1:5555`
}

// needsNoCluster keeps the command from asking the lost cluster for the user of a token.
func (*clusterRestore) needsNoCluster() bool { return true }

func (c *clusterRestore) Validate() error {
	if c.BeforeEntry != 0 && (c.Salvage || c.DryRun) {
		return errors.New("--before-entry restores an intact directory, so it cannot be combined with --salvage or --dry-run")
	}
	if c.DryRun {
		return nil
	}
	if c.Data == "" || c.ID == "" || c.Server.ID == "" {
		return errors.New("a restore requires --data, --id and --server")
	}
	if c.Server.ID != c.ID {
		return fmt.Errorf("--server names %s, not %s", c.Server.ID, c.ID)
	}
	if c.Chunkservers < 0 {
		return errors.New("--chunkservers is negative")
	}
	return nil
}

func (c *clusterRestore) Run(ctx context.Context, a *access) error {
	info, err := os.Stat(c.From)
	switch {
	case err != nil:
		return err
	case c.DryRun && info.IsDir():
		return c.salvage(ctx, a)
	case c.DryRun:
		return c.describe(a, c.From, cluster.Salvaged{})
	}

	finished, err := c.request(a).Finished()
	if err != nil {
		return err
	}
	if !finished.IsZero() {
		return c.reportComplete(a, finished)
	}

	if err := c.create(ctx, a); err != nil {
		return err
	}
	return c.report(a, false, fmt.Sprintf("created %s: start server %s with it", c.Data, c.ID))
}

// create creates the new server's directory.
func (c *clusterRestore) create(ctx context.Context, a *access) error {
	info, err := os.Stat(c.From)
	switch {
	case err != nil:
		return err
	case !info.IsDir():
		return c.request(a).Run(c.From)
	case c.Salvage:
		return c.salvage(ctx, a)
	}

	if _, err := os.Stat(filepath.Join(c.From, "raft.db")); err != nil { // Claim would create a file in any directory
		return fmt.Errorf("%s is not the data directory of a metadata server: %w", c.From, err)
	}
	survivor, err := role.Claim(c.From)
	if err != nil {
		return err
	}
	defer survivor.Release()

	err = c.request(a).Run(c.From)
	if damage, damaged := errors.AsType[*cluster.DamageError](err); damaged {
		return fmt.Errorf("cannot restore from %s: %w; use an intact server or, if there is none, compare all directories and the latest backup with localsnap cluster restore SOURCE --dry-run, and then use --salvage", c.From, damage.Err)
	}
	if bug, isBug := errors.AsType[*cluster.BugError](err); isBug {
		return fmt.Errorf("cannot restore all of %s: log entry %d (%s) fails, probably because of a bug of localsnap: %s; "+
			"install a version that fixes it or, only if no server has applied that entry, add --before-entry %[2]d", c.From, bug.Entry, bug.Command, bug.Cause)
	}
	return err
}

func (c *clusterRestore) member(a *access) cluster.Config {
	return cluster.Config{ID: c.ID, Dir: c.Data, Servers: []cluster.Server{c.Server.Server()}, Log: newLog(a.err, slog.LevelWarn)}
}

func (c *clusterRestore) request(a *access) cluster.Restore {
	return cluster.Restore{Member: c.member(a), Source: c.From, Chunkservers: c.Chunkservers, Seen: c.seen, BeforeEntry: c.BeforeEntry}
}

// reportComplete prints the result of a restore that had already finished.
func (c *clusterRestore) reportComplete(a *access, finished time.Time) error {
	outcome := fmt.Sprintf(`%s is already complete, and nothing was changed: the same restore created it at %s.
To restore again, first move its content elsewhere.
Otherwise start server %s with it`, c.Data, finished.UTC().Format("2006-01-02 15:04 UTC"), c.ID)
	return c.report(a, true, outcome)
}

// forgetAddress keeps the node of the restored server from claiming the address, which the old site may still hold.
func (c *clusterRestore) forgetAddress() error {
	data, err := filepath.Abs(c.Data)
	if err != nil {
		return err
	}
	return agent.Forget(filepath.Join(filepath.Dir(data), "node"))
}

// report prints the outcome of a restore, and the steps that follow the start of the server.
func (c *clusterRestore) report(a *access, repeated bool, outcome string) error {
	if err := c.forgetAddress(); err != nil {
		return fmt.Errorf("cannot delete this node's settings of the old cluster's address: %w; repeat the restore", err)
	}

	source, err := c.request(a).Restored()
	if err != nil {
		return err
	}
	result := struct {
		ID, Data        string
		AlreadyComplete bool `json:",omitempty"`
		fsm.LastChange
	}{c.ID, c.Data, repeated, source.LastChange}

	warnOfOldSource(a.err, source)

	outcome += "."
	if recorded := source.LastChange.Entry != 0; recorded { // a restore by version 0.13.0 has not recorded it
		outcome += "\n" + lastChangeText(source.LastChange)
	}
	err = a.say(result, `%s
Later metadata changes are discarded. Never restart the other old servers.
Move their directories aside and keep them, and then join those servers with empty directories.
Backup jobs start paused: resume them after the acceptance.
The cluster has no address until localsnap cluster address set.`, outcome)
	fmt.Fprintf(a.err, `The cluster only serves reads until you accept the restore, and you can restore another source until then.
Old tokens and shares are suspended. Once the server runs, check the volumes and snapshots. Repeat the later changes to
tokens, shares, protection and disabled users, including users with certificates. Then run:
  localsnap cluster accept-access --socket %s
`, argument(filepath.Join(c.Data, role.AdminSocket)))
	return err
}

// warnOfOldSource warns of metadata whose outdated objects the restored cluster cannot find.
func warnOfOldSource(w io.Writer, source cluster.RestoredState) {
	if source.PredatesLiveness() {
		fmt.Fprintln(w, "warning: this metadata is from before version 0.13.0 (format 16), and the drives cannot tell what earlier versions have purged or rolled back. "+
			"A snapshot or volume that such a version has deleted since is listed without its data: delete it again, and do not use it")
	}
}
