package main

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"time"

	"github.com/localsnap/localsnap/cluster"
	"github.com/localsnap/localsnap/fsm"
)

// salvage restores or describes a directory that may be damaged, by way of a temporary backup.
func (c *clusterRestore) salvage(ctx context.Context, a *access) error {
	scratch, err := os.MkdirTemp("", "localsnap-salvage-")
	if err != nil {
		return err
	}
	defer os.RemoveAll(scratch)

	backup := filepath.Join(scratch, "metadata")
	salvaged, err := cluster.Salvage(c.From, backup)
	if err != nil {
		return err
	}
	if c.DryRun {
		return c.describe(a, backup, salvaged)
	}

	if err := salvaged.CheckLost(c.member(a)); err != nil {
		return err
	}
	if !salvaged.MembersKnown && !c.Force {
		const question = "The list of servers is damaged, so not all can be checked. Are all metadata servers of the cluster stopped?"
		if err := confirm(ctx, os.Stdin, a.err, question); err != nil {
			return fmt.Errorf("%w: stop all servers, and then answer yes or use --force", err)
		}
	}

	end, err := endOfBackup(backup, salvaged)
	if err != nil {
		return err
	}
	fmt.Fprintf(a.err, "%s has %v.\n", plain(c.From), end)
	return c.request(a).Run(backup)
}

// describe prints how recent a backup is.
func (c *clusterRestore) describe(a *access, backup string, salvaged cluster.Salvaged) error {
	end, err := endOfBackup(backup, salvaged)
	if err != nil {
		return err
	}
	return a.say(end, "%s has %v", c.From, end)
}

// A metadataEnd says how recent a source of a restore is.
type metadataEnd struct {
	Cluster string
	fsm.LastChange
	Stop string `json:",omitempty"` // see cluster.Salvaged
}

func (e metadataEnd) String() string {
	text := fmt.Sprintf("cluster %s up to log entry %d", e.Cluster, e.Entry)
	if e.Time != 0 {
		text += ", as of " + time.UnixMicro(int64(e.Time)).UTC().Format("2006-01-02 15:04 UTC")
	}
	if e.Stop != "" {
		text += "; " + e.Stop
	}
	return text
}

func endOfBackup(path string, salvaged cluster.Salvaged) (end metadataEnd, err error) {
	file, err := os.Open(path)
	if err != nil {
		return end, err
	}
	defer file.Close()
	content, err := fsm.Unpack(file)
	if err != nil {
		return end, fmt.Errorf("unpack %s: %w", path, err)
	}

	err = fsm.CheckBackup(content, func(s *fsm.State) error {
		end = metadataEnd{Cluster: s.Settings().Cluster.String(), LastChange: s.LastChange(), Stop: salvaged.Stop}
		if !salvaged.Time.IsZero() && !s.Unaccepted() {
			end.Time = uint64(salvaged.Time.UnixMicro())
		}
		return nil
	})
	return end, err
}
