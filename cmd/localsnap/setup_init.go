package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/alecthomas/kong"

	"github.com/localsnap/localsnap/api/doctor"
	"github.com/localsnap/localsnap/cluster/durable"
	"github.com/localsnap/localsnap/cluster/identity"
	"github.com/localsnap/localsnap/cmd/internal/node/enroll"
	"github.com/localsnap/localsnap/fsm"
	"github.com/localsnap/localsnap/internal/paths"
)

const (
	// initTimeout is how long node init waits for the roles that it has started.
	initTimeout = time.Minute
	// caRecord, in the configuration directory, names the directory of node init --new-ca.
	caRecord = "ca-path"
	// The lifetimes of the certificates of --new-ca are the defaults of localsnap cert.
	caDays, adminDays days = 3650, 365
)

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
		own, err := ownAddress()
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
	serve, err := c.parse(profile, nil)
	if err != nil {
		return err
	}
	switch elsewhere, err := c.check(io.Discard, profile, nil); {
	case err != nil:
		return err
	case elsewhere: // creating the metadata needs the address, also with --no-start
		return fmt.Errorf("this machine cannot listen on %s: check --address", serve.Address)
	}
	issuer, err := c.checkCA(ctx, k.Stderr)
	if err != nil {
		return err
	}
	first, err := c.planDrives(ctx, k, profile.Roles, true)
	if err != nil {
		return err
	}
	e, err := identity.BeginEnrollment(c.tlsDir(), false)
	if errors.Is(err, identity.ErrEnrolled) {
		return fmt.Errorf("%w, so it belongs to a cluster: start it with systemctl enable --now %s", err, nodeUnit)
	}
	if err == nil && c.NewCA != "" {
		issuer, err = c.createCA()
	}
	if err != nil {
		return err
	}
	reply, err := enroll.First(issuer, e, profile)
	if err != nil {
		return err
	}
	if err := durable.MkdirAll(c.DataDir, 0o755); err != nil { // shared with services of other users
		return err
	}
	n := serve.role()
	n.Log = newLog(k.Stderr, slog.LevelError)
	if err := n.Init(ctx); err != nil {
		return errors.Join(err, e.Abort())
	}
	if err := c.finish(ctx, k, e, reply, first, initTimeout); err != nil {
		return err
	}
	c.printNextSteps(ctx, k)
	return nil
}

// checkCA returns the issuer on the standard input or, with --new-ca, checks that directory and returns none.
func (c *nodeInit) checkCA(ctx context.Context, stderr io.Writer) (issuer *identity.Issuer, err error) {
	if c.NewCA == "" {
		text, err := readInput(ctx, stderr, "the output of localsnap cert issuer")
		if err != nil {
			return nil, fmt.Errorf("%w, unless you pass --new-ca", err)
		}
		if issuer, err = identity.ParseIssuer(text); err != nil {
			return nil, fmt.Errorf("standard input: %w", err)
		}
		return issuer, nil
	}
	m, err := c.dirs().machine()
	if err != nil {
		return nil, err
	}
	if c.NewCA, err = filepath.Abs(c.NewCA); err != nil {
		return nil, err
	}
	for _, own := range []string{m.ConfigDir, m.DataDir} {
		if paths.Within(c.NewCA, own) {
			return nil, fmt.Errorf("--new-ca %s is inside %s, which the node reads and backups copy: name a private directory, such as /root/cluster", c.NewCA, own)
		}
	}
	if recordedCA(c.ConfigDir) == c.NewCA { // an earlier run was interrupted
		return nil, nil
	}
	for _, name := range []string{"ca", "admin"} {
		if _, err := os.Lstat(filepath.Join(c.NewCA, name)); !errors.Is(err, fs.ErrNotExist) {
			return nil, cmp.Or(err, fmt.Errorf("%s already exists: name another directory, or pipe localsnap cert issuer to this command instead", filepath.Join(c.NewCA, name)))
		}
	}
	return nil, nil
}

// createCA creates the CA, unless an earlier run has, and returns a new issuer.
func (c *nodeInit) createCA() (*identity.Issuer, error) {
	ca := filepath.Join(c.NewCA, "ca")
	if err := durable.WriteFile(filepath.Join(c.ConfigDir, caRecord), []byte(c.NewCA+"\n")); err != nil {
		return nil, err
	}
	if err := durable.MkdirAll(c.NewCA, 0o700); err != nil {
		return nil, err
	}
	if !hasCAKey(c.NewCA) {
		if err := identity.NewAuthority(ca, caDays.duration()); err != nil {
			return nil, err
		}
	}
	admin := identity.Holder{Name: fsm.Root, Roles: []identity.Role{identity.Admin}}
	if err := identity.Issue(ca, filepath.Join(c.NewCA, "admin"), admin, nil, adminDays.duration()); err != nil {
		return nil, err
	}
	return identity.NewIssuer(ca, caDays.duration())
}

// recordedCA returns the directory in which node init has created a CA, or "".
func recordedCA(configDir string) string {
	text, _ := os.ReadFile(filepath.Join(configDir, caRecord)) // most machines have none
	return strings.TrimSuffix(string(text), "\n")
}

func hasCAKey(dir string) bool {
	_, err := os.Stat(filepath.Join(dir, "ca", "ca-key.pem"))
	return err == nil
}

// caFindings warns while the key of the CA that node init has created is on this machine.
func caFindings(configDir string) []doctor.Finding {
	dir := recordedCA(configDir)
	if dir == "" || !hasCAKey(dir) {
		return nil
	}
	ca := filepath.Join(dir, "ca")
	return []doctor.Finding{{
		Severity: doctor.Warning,
		What:     fmt.Sprintf("the key of the cluster's CA is still on this machine, in %s", ca),
		Why:      "An intruder on this machine could create certificates that cannot be revoked. If the machine dies, the key is lost.",
		Do:       fmt.Sprintf("copy %s to a private place outside the cluster, then run: rm -r %s", dir, argument(ca)),
	}}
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

// ownAddress returns the address at which other machines most likely reach this one.
func ownAddress() (string, error) {
	interfaces, err := net.Interfaces()
	if err != nil {
		return "", err
	}
	byInterface := make(map[string][]net.IP)
	for _, i := range interfaces {
		addresses, _ := i.Addrs() // the interface may be gone
		for _, a := range addresses {
			if ip, ok := a.(*net.IPNet); ok && i.Flags&net.FlagUp != 0 && i.Flags&net.FlagLoopback == 0 && ip.IP.IsGlobalUnicast() {
				byInterface[i.Name] = append(byInterface[i.Name], ip.IP)
			}
		}
	}
	routes, _ := os.ReadFile("/proc/net/route") // without it, a single address still works
	return chooseAddress(byInterface, string(routes))
}

// chooseAddress prefers the interface of the default route, and then IPv4. It does not guess beyond that.
func chooseAddress(byInterface map[string][]net.IP, routes string) (string, error) {
	var all, routed []string
	for name, ips := range byInterface {
		for _, ip := range ips {
			all = append(all, ip.String())
			if strings.Contains(routes, "\n"+name+"\t00000000\t") {
				routed = append(routed, ip.String())
			}
		}
	}
	if len(routed) > 0 {
		all = routed
	}
	if v4 := slices.DeleteFunc(slices.Clone(all), func(ip string) bool { return strings.Contains(ip, ":") }); len(v4) > 0 {
		all = v4
	}
	switch len(all) {
	case 0:
		return "", errors.New("this machine has no network address: specify --address")
	case 1:
		return all[0], nil
	}
	slices.Sort(all)
	return "", fmt.Errorf("this machine has several addresses (%s): choose one with --address", strings.Join(all, ", "))
}
