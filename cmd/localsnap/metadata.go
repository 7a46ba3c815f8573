package main

import (
	"bytes"
	"compress/gzip"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"
	"path/filepath"
	"time"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/cluster"
	"github.com/localsnap/localsnap/cluster/address"
	"github.com/localsnap/localsnap/cluster/durable"
	"github.com/localsnap/localsnap/cmd/role"
	"github.com/localsnap/localsnap/fsm"
)

type clusterBackup struct {
	Force bool   `help:"Overwrite the file if it exists."`
	File  string `arg:"" help:"Output file."`
}

func (*clusterBackup) Help() string {
	return `The cluster stays online. The file appears only after it is complete, verified and synced. It contains names,
snapshot records and permissions, but no volume data; use localsnap backup for that. For example, hourly to a remote disk:

  localsnap cluster backup /mnt/backup/localsnap-$(date +%H) --force`
}

func (c *clusterBackup) Run(ctx context.Context, a *access) error {
	if _, err := os.Lstat(c.File); err == nil && !c.Force {
		return fmt.Errorf("%s exists: choose another name, or replace it with --force", c.File)
	}
	reply, err := get(ctx, a, a.api.GetBackup, client.GetBackupRequest{})
	if err != nil {
		return err
	}
	tmp, err := os.CreateTemp(filepath.Dir(c.File), filepath.Base(c.File)+".*.tmp")
	if err != nil {
		return err
	}
	defer os.Remove(tmp.Name())
	if err := errors.Join(unpack(tmp, reply.File), tmp.Close()); err != nil {
		return fmt.Errorf("write the backup: %w", err)
	}
	found, err := examine(tmp.Name())
	if err != nil {
		return fmt.Errorf("check the backup: %w", err)
	}
	if err := durable.Replace(tmp.Name(), c.File); err != nil {
		return err
	}
	return a.say(found, "saved cluster %s, as of log entry %d, in %s; volumes: %d, snapshots: %d", found.Cluster, found.Entry, c.File, found.Volumes, found.Snapshots)
}

func unpack(to io.Writer, compressed []byte) error {
	r, err := gzip.NewReader(bytes.NewReader(compressed))
	if err != nil {
		return err
	}
	_, err = io.Copy(to, r)
	return err
}

// backedUp summarizes a metadata backup.
type backedUp struct {
	Cluster            string
	Entry              uint64 // index of the last Raft log entry included
	Volumes, Snapshots int
}

// examine verifies and summarizes the backup at path.
func examine(path string) (found backedUp, err error) {
	state, err := fsm.Open(path)
	if err != nil {
		return found, err
	}
	err = errors.Join(state.Check(), state.View(func(s *fsm.State) error {
		found = backedUp{Cluster: s.Settings().Cluster.String(), Entry: state.Applied(), Volumes: len(s.Roots())}
		_, found.Snapshots, err = s.Snapshots(fsm.SnapshotFilter{}, fsm.Page{})
		return err
	}))
	return found, errors.Join(err, state.Close()) // Close syncs the file
}

type clusterRestore struct {
	From         string         `arg:"" help:"Metadata backup, or the data directory of a stopped surviving server."`
	Data         string         `required:"" placeholder:"DIR" help:"Data directory of the new server. It must be empty or not exist."`
	ID           string         `required:"" help:"ID of the new server. A surviving server keeps its ID."`
	Server       address.Member `required:"" placeholder:"ID=HOST:PORT" help:"ID and API address of the new server."`
	Chunkservers int            `placeholder:"N" help:"Current number of chunkservers. Default: the number recorded in the metadata."`
}

func (*clusterRestore) Help() string {
	return `Use this when a majority of the metadata servers is permanently lost. It creates the first server of the
restored cluster. Use the more recent of these sources:

  - A surviving server's directory. The last acknowledged changes may be missing.
  - A backup. Snapshots, clones and volumes created since are lost.
    Those deleted since reappear without their data.

Data written to volumes is preserved. Never restart the lost servers with their old data directories.
docs/disaster-recovery.md describes the full procedure. For example:

  localsnap cluster restore /mnt/backup/localsnap-07 --data ./new --id s1 --server s1=127.0.0.1:5555
  localsnap server --data ./new --id s1 --server s1=127.0.0.1:5555`
}

func (c *clusterRestore) Validate() error {
	if c.Server.ID != c.ID {
		return fmt.Errorf("--server names %s, not %s", c.Server.ID, c.ID)
	}
	if c.Chunkservers < 0 {
		return errors.New("--chunkservers is negative")
	}
	return nil
}

func (c *clusterRestore) Run(_ context.Context, a *access) error {
	config := cluster.Config{ID: c.ID, Dir: c.Data, Servers: []cluster.Server{c.Server.Server()}, Log: newLog(a.err, slog.LevelWarn)}
	if info, err := os.Stat(c.From); err != nil {
		return err
	} else if info.IsDir() {
		survivor, err := role.Claim(c.From)
		if err != nil {
			return err
		}
		defer survivor.Release()
	}
	revival := fsm.Revive{Time: uint64(time.Now().UnixMicro()), Chunkservers: c.Chunkservers}
	if err := cluster.Bootstrap(config, c.From, revival); err != nil {
		return err
	}
	return a.say(struct{ ID, Data string }{c.ID, c.Data}, `created %s: start server %s with it, then join other servers with empty directories.
Later metadata changes are discarded. Never restart the other old servers.`, c.Data, c.ID)
}
