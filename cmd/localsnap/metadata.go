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
	Force bool   `help:"Replace the file if there is one."`
	File  string `arg:"" help:"Where the copy is to be."`
}

func (*clusterBackup) Help() string {
	return `Users notice nothing of it. The file is there when it is complete, on disk, and has been checked. It holds names, snapshots and who may use
them, not the data of volumes: localsnap backup saves that. For example, once an hour, to another machine's disk:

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

// backedUp is what a backup holds.
type backedUp struct {
	Cluster            string
	Entry              uint64 // of the log, the last that is in it
	Volumes, Snapshots int
}

// examine checks a backup.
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
	return found, errors.Join(err, state.Close()) // which syncs it
}

type clusterRestore struct {
	From         string         `arg:"" help:"A backup, or the directory of a stopped server that has survived all others."`
	Data         string         `required:"" placeholder:"DIR" help:"Directory of the new server, empty or missing."`
	ID           string         `required:"" help:"Which server it is. A survivor keeps its id."`
	Server       address.Member `required:"" placeholder:"ID=HOST:PORT" help:"The same server, and where users will reach it."`
	Chunkservers int            `placeholder:"N" help:"How many chunkservers there are now. Default: as many as the metadata know."`
}

func (*clusterRestore) Help() string {
	return `For when a majority of the metadata servers is lost for good. It makes the first server of the cluster that goes on, from the latest of

  - the directory of a server that has survived: what was answered in the last moments may be missing;
  - a backup: snapshots, clones and volumes made since are lost, deleted ones are back without their data.

What was written to volumes is not lost. The lost servers must never run again with what is on their disks. docs/disaster-recovery.md tells what
to do, step by step. For example:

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
	if err := cluster.Found(config, c.From, revival); err != nil {
		return err
	}
	return a.say(struct{ ID, Data string }{c.ID, c.Data}, `made %s: start server %s with it, and let others join, with empty directories.
What it does not know is forgotten from now on: the other servers that there were must never run again.`, c.Data, c.ID)
}
