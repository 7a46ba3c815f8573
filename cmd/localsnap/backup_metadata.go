package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/alecthomas/kong"
	"github.com/dustin/go-humanize/english"

	"github.com/localsnap/localsnap/cmd/internal/backup"
	"github.com/localsnap/localsnap/cmd/internal/backup/metafile"
	"github.com/localsnap/localsnap/internal/bytesize"
)

type backupMetadata struct {
	existing
	File string `arg:"" optional:"" help:"The file to create. Without it, the copies are listed."`

	From string `placeholder:"CLUSTER" help:"UUID of the cluster, if the repository has copies of several."`
	Time string `placeholder:"TIME" help:"Time of the copy as listed, or its leading fields. Default: the latest."`
}

func (*backupMetadata) Help() string {
	return `Each run of a backup job for all volumes stores a copy of the cluster's metadata. This command needs no cluster. For example:

  localsnap backup metadata /mnt/backup
  localsnap backup metadata /mnt/backup metadata.db
  localsnap cluster restore metadata.db --data ./new --id s1 --server s1=127.0.0.1:5555`
}

func (c *backupMetadata) Run(ctx context.Context, k *kong.Context) error {
	r, err := c.backups(ctx, k)
	if err != nil {
		return err
	}
	defer r.Close()

	all, err := r.ListMetadata(ctx)
	if err != nil {
		return err
	}
	all = slices.DeleteFunc(all, func(m backup.Metadata) bool {
		return c.From != "" && m.Cluster != c.From || !strings.HasPrefix(m.Time.Format(time.RFC3339), c.Time)
	})
	switch {
	case c.File == "":
		return show(c.out, c.JSON, append([]backup.Metadata{}, all...), func(w io.Writer) error {
			return table(w, "CLUSTER\tTIME\tSIZE", len(all), func(i int) row {
				return row{all[i].Cluster, all[i].Time.Format(time.RFC3339), bytesize.About(uint64(all[i].Size))}
			})
		})
	case len(all) == 0:
		return fmt.Errorf("%v has no such copy of the metadata: list them with localsnap backup metadata %s", r, argument(c.Place))
	case slices.ContainsFunc(all, func(m backup.Metadata) bool { return m.Cluster != all[0].Cluster }):
		return fmt.Errorf("%v has the metadata of several clusters: select one with --from, from localsnap backup metadata %s", r, argument(c.Place))
	}
	return c.save(ctx, r, all[len(all)-1])
}

func (c *backupMetadata) save(ctx context.Context, r *backup.Repository, m backup.Metadata) error {
	if _, err := os.Lstat(c.File); !errors.Is(err, os.ErrNotExist) {
		return fmt.Errorf("%s exists, or its directory is inaccessible: choose another name", c.File)
	}
	content, err := r.GetMetadata(ctx, m)
	if err != nil {
		return fmt.Errorf("%w; select an earlier copy with --time", err)
	}
	found, _, err := metafile.Save(c.File, content)
	if metafile.IsDamage(err) {
		return fmt.Errorf("%w; select an earlier copy with --time", err)
	}
	if err != nil {
		return err
	}
	return c.say(found, "saved cluster %s, as of %s, in %s: %s and %s",
		found.Cluster, m.Time.Format(time.RFC3339), c.File, english.Plural(found.Volumes, "volume", ""), english.Plural(found.Snapshots, "snapshot", ""))
}
