package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/alecthomas/kong"

	"github.com/localsnap/localsnap/chunkserver/wire/identity"
	"github.com/localsnap/localsnap/cmd/internal/setup"
	"github.com/localsnap/localsnap/fsm"
)

// initTimeout is how long node init waits for the roles that it has started.
const initTimeout = time.Minute

type nodeInit struct {
	Name      string   `arg:"" optional:"" help:"Name of the machine, and ID of its metadata server. Default: its host name."`
	Address   []string `placeholder:"HOST" help:"IP addresses and DNS names of the machine. The node listens on the first. Default: the address of its main network interface."`
	Role      []string `default:"server,chunkserver,gateway" enum:"server,chunkserver,gateway" placeholder:"ROLE" help:"Roles that the machine may run. A witness has only server. Default: ${default}."`
	NewCA     string   `name:"new-ca" placeholder:"DIR" help:"Create the cluster's CA in DIR/ca, and an administrator's certificate in DIR/admin. Move both off the machine afterward."`
	nodeSetup `embed:""`
}

func (*nodeInit) Help() string {
	return `Signs this machine's certificate, creates the metadata of a new cluster, writes node.conf and starts localsnap-node.service.
It prints a link to the web UI, which works once. An interrupted command can be repeated. For example:

  localsnap node init --new-ca /root/cluster --drive /dev/sdb

Without --new-ca, it reads the output of localsnap cert issuer from the standard input, so the CA's key stays elsewhere:

  localsnap cert issuer --ca ca | ssh root@10.0.0.1 localsnap node init m1 --address 10.0.0.1 -- --zone=rack1`
}

// profile describes the machine, with its own name and address as the defaults.
func (c *nodeInit) profile() (p fsm.Profile, err error) {
	if strings.HasPrefix(c.Name, "-") { // the name was omitted, so this is a node flag
		c.Name, c.Flags = "", append([]string{c.Name}, c.Flags...)
	}
	p = fsm.Profile{Name: c.Name, Roles: c.Role, Addresses: c.Address}
	if p.Name == "" {
		host, _ := os.Hostname() // Check rejects an empty name
		p.Name, _, _ = strings.Cut(host, ".")
	}
	if len(p.Addresses) == 0 {
		own, err := setup.OwnAddress()
		if err != nil {
			return p, err
		}
		p.Addresses = []string{own}
	}
	if !slices.Contains(p.Roles, string(identity.Server)) {
		return p, errors.New("the first node needs the role server")
	}
	return p, p.Check()
}

func (c *nodeInit) Run(ctx context.Context, k *kong.Context) error {
	profile, err := c.profile()
	if err != nil {
		return usage("localsnap node init", err.Error())
	}
	ca := setup.CA{Issuer: func() (*identity.Issuer, error) { return readIssuer(ctx, k.Stderr) }}
	if c.NewCA != "" {
		if c.NewCA, err = filepath.Abs(c.NewCA); err != nil {
			return err
		}
		ca.NewDir = c.NewCA
	}
	n, err := c.node(k, initTimeout)
	if err != nil {
		return err
	}
	if err := n.Init(ctx, profile, ca, newLog(k.Stderr, slog.LevelError)); err != nil {
		return err
	}
	c.printNextSteps(ctx, k)
	return nil
}

// readIssuer returns the issuer on the standard input.
func readIssuer(ctx context.Context, stderr io.Writer) (*identity.Issuer, error) {
	text, err := readInput(ctx, stderr, "the output of localsnap cert issuer")
	if err != nil {
		return nil, fmt.Errorf("%w, unless you pass --new-ca", err)
	}
	issuer, err := identity.ParseIssuer(text)
	if err != nil {
		return nil, fmt.Errorf("standard input: %w", err)
	}
	return issuer, nil
}

func (c *nodeInit) printNextSteps(ctx context.Context, k *kong.Context) {
	if c.NewCA != "" {
		fmt.Fprintln(k.Stdout, plain(fmt.Sprintf("created the CA and an administrator's certificate in %s; move them off this machine", c.NewCA)))
	}
	if c.NoStart {
		return
	}
	var link string
	a, err := socketAccess(k, filepath.Join(c.DataDir, "server"), "token create --login", initTimeout)
	if err == nil {
		link, err = loginLink(ctx, a)
	}
	if err != nil {
		fmt.Fprintln(k.Stderr, "warning: no link to the web UI:", plain(err.Error()))
	} else {
		fmt.Fprintln(k.Stdout, "web UI, with a login that works once:", link)
	}
	fmt.Fprintln(k.Stdout, "next, for each further machine: localsnap node token NAME --address ADDRESS | ssh root@ADDRESS localsnap node join --drive DEVICE")
}
