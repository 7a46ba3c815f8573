package main

import (
	"context"
	"path/filepath"
	"time"

	"github.com/alecthomas/kong"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/cmd/internal/node/drivesetup"
	"github.com/localsnap/localsnap/cmd/internal/setup"
	"github.com/localsnap/localsnap/cmd/role"
)

// nodeSetup holds the flags that node init and node join share.
type nodeSetup struct {
	ConfigDir      string   `env:"LOCALSNAP_CONFIG_DIR" default:"/etc/localsnap" placeholder:"DIR" help:"Directory for node.conf and the certificate directory tls. Default: ${default} (env ${env})."`
	DataDir        string   `env:"LOCALSNAP_DATA_DIR" default:"/var/lib/localsnap" placeholder:"DIR" help:"The node's --data directory. Default: ${default} (env ${env})."`
	Drive          []string `sep:"none" placeholder:"DEVICE|DIR" help:"Blank device or empty directory for the node's data; see localsnap drive add. Repeat for each. Default: the directory chunkserver in --data-dir."`
	wiping         `embed:""`
	storageNetwork `embed:""`
	NoStart        bool     `help:"Do not enable and start localsnap-node.service."`
	Flags          []string `arg:"" optional:"" name:"node-flags" help:"After --, flags of localsnap node serve to store in node.conf."`
}

// node returns the setup that the flags describe.
func (s *nodeSetup) node(k *kong.Context, timeout time.Duration) (*setup.Node, error) {
	storage, err := s.addresses()
	if err != nil {
		return nil, usage("localsnap "+k.Selected().Path(), err.Error())
	}
	m, _, err := nodeDirs{s.ConfigDir, s.DataDir}.machine(k, s.wiping, "drive add", timeout)
	parse := func(flags []string) (*role.Node, error) {
		serve, err := parseServe(s.DataDir, flags)
		if err != nil {
			return nil, usage("localsnap node serve", errorText(err))
		}
		return serve.role(), nil
	}
	return &setup.Node{Machine: m, Drives: s.Drive, Storage: storage, Flags: s.Flags, NoStart: s.NoStart, Parse: parse}, err
}

// machine returns this machine, and the access to the leader through its node, which has the certificate.
func (d nodeDirs) machine(k *kong.Context, w wiping, command string, timeout time.Duration) (setup.Machine, *access, error) {
	a, err := socketAccess(k, filepath.Join(d.DataDir, "node"), command, timeout)
	confirm := func(ctx context.Context, p *drivesetup.Plan, cluster string) error {
		return w.confirm(ctx, k.Stderr, p, cluster)
	}
	return setup.Machine{Dirs: setup.Dirs(d), Leader: nodeLeader{a}, Timeout: timeout, Out: k.Stdout, Err: k.Stderr, Wipe: w.Wipe, ConfirmErase: confirm}, a, err
}

// socketAccess returns the access to the API through the admin socket in dir.
func socketAccess(k *kong.Context, dir, command string, timeout time.Duration) (a *access, err error) {
	a = &access{Timeout: timeout, out: k.Stdout, err: k.Stderr, command: command}
	a.Socket = filepath.Join(dir, role.AdminSocket)
	a.api, _, err = a.client(nil, k.Stderr)
	return a, err
}

// nodeLeader implements setup.Leader.
type nodeLeader struct{ *access }

func (l nodeLeader) Nodes(ctx context.Context) (client.NodesReply, error) {
	return get(ctx, l.access, l.api.ListNodes, client.ListNodesRequest{})
}

func (l nodeLeader) CheckAdopt(ctx context.Context, store string) error {
	return tell(ctx, l.access, l.api.CheckAdopt, client.CheckAdoptRequest{Store: store})
}

func (l nodeLeader) CheckJournal(ctx context.Context, r client.CheckJournalRequest) error {
	return tell(ctx, l.access, l.api.CheckJournal, r)
}

func (l nodeLeader) CheckErase(ctx context.Context, store string) error {
	return tell(ctx, l.access, l.api.CheckErase, client.CheckEraseRequest{Store: store})
}
