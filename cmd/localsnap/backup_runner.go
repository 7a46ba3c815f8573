package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"

	"github.com/localsnap/localsnap/chunkserver/wire/identity"
	"github.com/localsnap/localsnap/cmd/internal/backup/allowlist"
	"github.com/localsnap/localsnap/cmd/internal/backup/runner"
	"github.com/localsnap/localsnap/cmd/internal/setup"
	"github.com/localsnap/localsnap/fsm"
)

// allowListFlag selects the file that lists the repositories of a machine's runner.
type allowListFlag struct {
	Repositories string `env:"LOCALSNAP_REPOSITORIES" placeholder:"FILE" help:"The repositories that this machine's runner may use. Default: /etc/localsnap/repositories.conf (env ${env})."`
}

func (f allowListFlag) allowList() string {
	return cmp.Or(f.Repositories, filepath.Join(setup.Installed().ConfigDir, "repositories.conf"))
}

// readAllowList reads this machine's allow-list, for the commands that have no flag for it.
func readAllowList() (*allowlist.List, error) {
	return allowlist.Read(allowListFlag{os.Getenv("LOCALSNAP_REPOSITORIES")}.allowList())
}

// allowedHere returns the entry of a repository in this machine's allow-list, if the caller may read that.
// It warns of an invalid list, but does not fail: the caller may have given the key and the credentials.
func allowedHere(where string, log *slog.Logger) (allowed allowlist.Entry, listed bool) {
	list, err := readAllowList()
	if err != nil {
		if !errors.Is(err, os.ErrPermission) {
			log.Warn("ignoring the allow-list with its keys and S3 settings; correct the file", "err", err)
		}
		return allowed, false
	}
	location, err := allowlist.Location(where)
	if err != nil {
		return allowed, false
	}
	return list.Find(location)
}

type backupRunner struct {
	access        `embed:""`
	Gateway       gatewayAddress `env:"LOCALSNAP_GATEWAY" placeholder:"PATH" help:"Gateway socket or HOST:PORT. Default: the socket of the installed gateway, or of localsnap dev (env ${env})."`
	diskState     `embed:""`
	allowListFlag `embed:""`

	Name string `placeholder:"NAME" help:"Name under which the cluster lists this runner. Default: the name of this machine's node, or the host name."`
}

func (*backupRunner) Help() string {
	return `localsnap-runner.service runs this on each node that has a metadata server and a gateway. Elsewhere, it needs --servers, --gateway and an
administrator's credentials. It uses only the repositories in its file, and notices changes to that without a restart.`
}

func (c *backupRunner) Run(ctx context.Context, a *access) error {
	log, here := newLog(a.err, slog.LevelInfo), setup.Installed()
	name, err := os.Hostname()
	if err != nil {
		return err
	}
	if node := configured(here); node != nil && a.Socket == here.ServerSocket() {
		if !node.keepsServer(ctx, here) || !node.has(identity.Gateway) {
			log.Info("this node needs no backup runner, because it lacks a metadata server or a gateway")
			return nil
		}
		name = cmp.Or(node.ID, name)
	}
	name = cmp.Or(c.Name, name)
	if err := fsm.CheckNewName(name); err != nil {
		return fmt.Errorf("--name: %w", err)
	}
	a.User = fsm.Root
	cluster, err := a.transfers(c.Gateway, repository{})
	if err != nil {
		return err
	}
	cluster.Frozen = c.local(a).Frozen
	defer rememberHosts(filepath.Join(here.DataDir, "runner"), a.Servers, log)()
	log.Info("backup runner started", "name", name, "repositories", c.allowList())
	(&runner.Runner{Name: name, AllowList: c.allowList(), Cluster: *cluster, Log: log}).Run(ctx)
	return nil
}
