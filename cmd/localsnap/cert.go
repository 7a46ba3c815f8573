package main

import (
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/alecthomas/kong"

	"github.com/localsnap/localsnap/chunkserver/wire/identity"
	"github.com/localsnap/localsnap/fsm"
)

type certCmd struct {
	CA     certCA     `cmd:"" name:"ca" help:"Create the certificate authority (CA) of a cluster." example:"--out ca"`
	Issuer certIssuer `cmd:"" help:"Print a new intermediate CA, with which a cluster signs the certificates of its nodes." example:"--ca ca"`
	Node   certNode   `cmd:"" help:"Issue the certificates of a machine." example:"m1 --ca ca --role gateway --host 10.0.0.1 --out m1"`
	User   certUser   `cmd:"" help:"Issue a certificate for a user or administrator." example:"ann --ca ca --out ann"`
	Show   certShow   `cmd:"" help:"Show the subjects and expiry dates of certificates." example:"ann"`
}

func (*certCmd) Help() string {
	return `localsnap node init --new-ca creates the CA, and nodes get and renew their certificates by themselves. Use these commands
for users, load balancers and separate roles. For example:

  localsnap cert user ann --ca ca --out ann
  localsnap cert node m1 --ca ca --role server,chunkserver --host 10.0.0.1 --out m1

Copy m1 to its machine and start the roles there with --tls m1. No cluster machine needs the ca directory;
store it privately. To renew such a certificate, issue it again. Running roles reload it without a restart.`
}

type certCA struct {
	Out  string `required:"" placeholder:"DIR" help:"Directory to create for the CA."`
	Days days   `default:"3650" help:"Validity period, in days or with a unit, such as 12w. Default: ${default}."`
}

func (c *certCA) Run(k *kong.Context) error {
	if err := identity.NewAuthority(c.Out, c.Days.duration()); err != nil {
		return err
	}
	return showCertificates(k, c.Out, false)
}

type certIssuer struct {
	CA   string `name:"ca" required:"" placeholder:"DIR" help:"CA directory from localsnap cert ca."`
	Days days   `default:"3650" help:"Validity period in days. It ends with the CA's at the latest. Default: ${default}."`
}

func (*certIssuer) Help() string {
	return `The output includes a private key. If you redirect it to a file, the command makes that file private. Pipe it to localsnap node init.
To replace a cluster's issuer, store it as issuer.pem, with mode 600, in the --tls directory of every metadata server. The nodes then renew their certificates.`
}

func (c *certIssuer) Run(k *kong.Context) error {
	issuer, err := identity.NewIssuer(c.CA, c.Days.duration())
	if err == nil {
		_, err = k.Stdout.Write(issuer.PEM())
	}
	return err
}

// issue holds the flags shared by cert node and cert user.
type issue struct {
	CA   string `name:"ca" required:"" placeholder:"DIR" help:"CA directory from localsnap cert ca."`
	Out  string `required:"" placeholder:"DIR" help:"Output directory. An existing certificate is replaced."`
	Days days   `default:"365" help:"Validity period, in days or with a unit, such as 12w. Default: ${default}."`
}

func (i issue) make(k *kong.Context, holder identity.Holder, hosts ...string) error {
	if err := fsm.CheckNewUser(holder.Name); err != nil && !i.renews(holder.Name) {
		return err
	}
	if err := identity.Issue(i.CA, i.Out, holder, hosts, i.Days.duration()); err != nil {
		return err
	}
	return showCertificates(k, i.Out, false)
}

// renews reports whether the output directory has a certificate with a name. That name may predate the rules for new ones.
func (i issue) renews(name string) bool {
	files, _ := identity.Certificates(i.Out) // a new directory has none
	for _, chain := range files {
		if len(chain) > 0 && identity.HolderOf(chain[0]).Name == name {
			return true
		}
	}
	return false
}

type certNode struct {
	Name string          `arg:"" help:"Name of the machine."`
	Host []string        `required:"" placeholder:"HOST" help:"IP addresses and DNS names of the machine, as other processes specify them."`
	Role []identity.Role `required:"" enum:"server,chunkserver,gateway,balancer" placeholder:"ROLE" help:"Roles that the machine may run: ${enum}."`
	issue
}

func (c *certNode) Run(k *kong.Context) error {
	return c.make(k, identity.Holder{Name: c.Name, Roles: c.Role}, c.Host...)
}

type certUser struct {
	Name  string `arg:"" help:"User name, as recorded in the user's volumes."`
	Admin bool   `help:"Grant administrator rights: act as any user and manage the cluster."`
	issue
}

func (c *certUser) Run(k *kong.Context) error {
	role := identity.User
	if c.Admin {
		role = identity.Admin
	}
	return c.make(k, identity.Holder{Name: c.Name, Roles: []identity.Role{role}})
}

type certShow struct {
	Dir  string `arg:"" help:"Certificate directory."`
	JSON bool   `name:"json" help:"Print JSON instead of a table."`
}

func (c *certShow) Run(k *kong.Context) error { return showCertificates(k, c.Dir, c.JSON) }

// certificate is one row of the output of cert show.
type certificate struct {
	File   string
	Holder identity.Holder
	Hosts  []string
	Until  time.Time
	Serial string
}

func showCertificates(k *kong.Context, dir string, asJSON bool) error {
	found, err := identity.Certificates(dir)
	if err != nil {
		return err
	}
	var all []certificate
	for _, file := range slices.Sorted(maps.Keys(found)) {
		for _, cert := range found[file] {
			all = append(all, certificate{file, identity.HolderOf(cert), identity.HostsOf(cert), cert.NotAfter, fmt.Sprintf("%x", cert.SerialNumber)})
		}
	}
	return show(k.Stdout, asJSON, all, func(w io.Writer) error {
		return table(w, "FILE\tOF\tHOSTS\tUNTIL\tSERIAL NUMBER", len(all), func(i int) row {
			c := all[i]
			until := c.Until.Format(time.DateOnly)
			if time.Now().After(c.Until) {
				until += " (expired)"
			}
			return row{c.File, c.Holder.String(), strings.Join(c.Hosts, ","), until, c.Serial}
		})
	})
}

// days is a validity period in days.
type days uint16

func (d days) Validate() error {
	if d == 0 {
		return errors.New("must be at least 1")
	}
	return nil
}

func (d days) duration() time.Duration { return time.Duration(d) * 24 * time.Hour }
