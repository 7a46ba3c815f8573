package main

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"time"

	"github.com/alecthomas/kong"

	"github.com/localsnap/localsnap/chunkserver/wire/identity"
	"github.com/localsnap/localsnap/cluster"
	"github.com/localsnap/localsnap/cluster/address"
	"github.com/localsnap/localsnap/cmd/internal/setup"
	"github.com/localsnap/localsnap/internal/quote"
)

type nodeRestore struct {
	Source string `arg:"" optional:"" help:"Metadata backup, or a directory with this server's earlier files. Default: this server's own directory."`
	Rejoin bool   `help:"Let this machine's server start over, and join the cluster that was restored on another machine."`

	Chunkservers int    `placeholder:"N" help:"Number of drives to wait for, if you have added some since the backup. Default: the number recorded in the metadata."`
	Salvage      bool   `help:"Accept a damaged directory. Take its newest intact state, and the later changes that are proven to be committed."`
	BeforeEntry  uint64 `placeholder:"N" help:"Omit this log entry and all later ones, because a bug stops all servers at it. localsnap doctor names the entry."`

	Yes      bool          `help:"Do not ask whether the other metadata servers are off. A script needs this."`
	Timeout  time.Duration `default:"2m" help:"How long to wait for a leader, and then for this machine's server. Default: ${default}."`
	nodeDirs `embed:""`
}

func (*nodeRestore) Help() string {
	return `Run it as root when most metadata servers are permanently lost. It makes this machine's server the only one, and restarts
the node. The server's old files move to lost+found in its directory. The data in the volumes stays, but the changes to the
metadata that the source lacks are lost. The command refuses while another server responds. If it is interrupted, repeat it.

The restored cluster only serves reads until localsnap cluster accept-access, and you can restore another source until then.
localsnap doctor prints each next step. See docs/protect/lost-metadata-servers.md. For example:

  localsnap node restore
  localsnap node restore /mnt/backup/metadata.db
  localsnap node restore --rejoin`
}

func (c *nodeRestore) Validate() error {
	selectsSource := c.Source != "" || c.Salvage || c.BeforeEntry != 0
	switch {
	case c.Rejoin && (selectsSource || c.Chunkservers != 0):
		return errors.New("--rejoin restores nothing, so it takes no source, --chunkservers, --salvage or --before-entry")
	case c.BeforeEntry != 0 && c.Salvage:
		return errors.New("--before-entry restores an intact directory, so it cannot be combined with --salvage")
	case c.Chunkservers < 0:
		return errors.New("--chunkservers is negative")
	}
	return nil
}

func (c *nodeRestore) Run(ctx context.Context, k *kong.Context) error {
	return c.run(ctx, &access{out: k.Stdout, err: k.Stderr}, setup.Systemd{})
}

// run is Run for a node that service starts and stops. It uses a only for output.
func (c *nodeRestore) run(ctx context.Context, a *access, service setup.Service) error {
	server, err := c.server(a, service)
	if err != nil {
		return err
	}
	if c.Rejoin {
		return rejoin(ctx, a, server)
	}
	return c.restore(ctx, a, server)
}

// server returns the metadata server that node.conf describes.
func (c *nodeRestore) server(a *access, service setup.Service) (*setup.Server, error) {
	serve, err := readNode(setup.Dirs(c.nodeDirs))
	switch {
	case err != nil:
		return nil, err
	case serve == nil:
		return nil, fmt.Errorf("%s describes no node, or only root can read it: for separate roles and Kubernetes, see localsnap cluster restore --help", quote.Word(c.ConfigDir))
	case !serve.has(identity.Server):
		return nil, errors.New("this node has no metadata server: run the command on a node that has the role server")
	case serve.Bootstrap && c.Rejoin:
		return nil, errors.New("node.conf has --bootstrap, so an empty server would create a second cluster: remove that flag first")
	}

	node := serve.role()
	if node.Identity, err = serve.identity(identity.Server, serve.Address, newLog(a.err, slog.LevelWarn)); err != nil {
		return nil, err
	}
	return &setup.Server{Node: node, Service: service, Timeout: c.Timeout}, nil
}

func rejoin(ctx context.Context, a *access, server *setup.Server) error {
	aside, err := server.Rejoin(ctx)
	if err != nil {
		return err
	}

	printAside(a, aside)
	_, err = fmt.Fprintf(a.out, "server %s has joined the restored cluster\nRun localsnap doctor for the next steps.\n", plain(server.Node.Server.ID))
	return err
}

func (c *nodeRestore) restore(ctx context.Context, a *access, server *setup.Server) error {
	self := server.Node.Server.Members[0]
	result, err := server.Restore(ctx, setup.Restore{
		Request: cluster.Restore{Source: c.Source, Chunkservers: c.Chunkservers, BeforeEntry: c.BeforeEntry},
		Create:  func(ctx context.Context, r cluster.Restore) error { return c.clusterRestore(r, self).create(ctx, a) },
		MayAsk:  func() error { return c.mayAsk(a) },
		Confirm: func(ctx context.Context, source cluster.RestoredState) error { return c.confirm(ctx, a, source) },
	})
	if err != nil {
		return err
	}

	printAside(a, result.Aside)
	if result.Repeated {
		fmt.Fprintf(a.out, "server %s already has a complete restore, so nothing was changed; to restore another source, name it\n", plain(self.ID))
		fmt.Fprintln(a.out, lastChangeText(result.LastChange))
	} else {
		fmt.Fprintf(a.out, "restored the cluster, with %s as its only metadata server\n", plain(self.ID))
	}
	_, err = fmt.Fprintln(a.out, "The cluster only serves reads until you accept the restore. Run localsnap doctor for the next steps.")
	return err
}

// clusterRestore returns the command line of localsnap cluster restore that creates the files for r.
func (c *nodeRestore) clusterRestore(r cluster.Restore, self address.Member) *clusterRestore {
	return &clusterRestore{
		From: r.Source, Data: r.Member.Dir, ID: self.ID, Server: self,
		Chunkservers: r.Chunkservers, seen: r.Seen, BeforeEntry: r.BeforeEntry, Salvage: c.Salvage, Force: c.Yes,
	}
}

// stayOff precedes the question of a restore.
const stayOff = `Later changes to the metadata are discarded. The data in the volumes stays.
The lost machines must be off, and must stay off: two servers that start on their old files would form a second cluster.`

func (c *nodeRestore) mayAsk(a *access) error {
	if c.Yes || a.isInteractive() {
		return nil
	}
	return errors.New("nothing was changed: make sure that the lost machines are off and stay off, and then add --yes, or run the command in a terminal")
}

func (c *nodeRestore) confirm(ctx context.Context, a *access, source cluster.RestoredState) error {
	warnOfOldSource(a.err, source)
	fmt.Fprintf(a.err, "%s\n%s\n", lastChangeText(source.LastChange), stayOff)

	if err := c.mayAsk(a); err != nil || c.Yes {
		return err
	}
	return confirm(ctx, os.Stdin, a.err, "Restore the cluster from this metadata?")
}

// printAside names the directory with a server's old files, unless it is empty.
func printAside(a *access, aside string) {
	if aside != "" {
		fmt.Fprintf(a.out, "moved the server's old files to %s\n", plain(quote.Word(aside)))
	}
}
