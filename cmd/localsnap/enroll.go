package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"log/slog"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/alecthomas/kong"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/cluster/address"
	"github.com/localsnap/localsnap/cluster/durable"
	"github.com/localsnap/localsnap/cluster/identity"
	"github.com/localsnap/localsnap/cmd/internal/enroll"
	"github.com/localsnap/localsnap/fsm"
)

// nodeUnit is the systemd unit that runs localsnap node.
const nodeUnit = "localsnap-node"

// nodeSetup holds the flags that node init and node join share.
type nodeSetup struct {
	ConfigDir string   `env:"LOCALSNAP_CONFIG_DIR" default:"/etc/localsnap" placeholder:"DIR" help:"Directory for node.conf and the certificate directory tls. Default: ${default} (env ${env})."`
	DataDir   string   `env:"LOCALSNAP_DATA_DIR" default:"/var/lib/localsnap" placeholder:"DIR" help:"The node's --data directory. Default: ${default} (env ${env})."`
	NoStart   bool     `help:"Do not enable and start localsnap-node.service."`
	Flags     []string `arg:"" optional:"" name:"node-flags" help:"After --, flags of localsnap node serve to store in node.conf."`
}

func (s *nodeSetup) tlsDir() string { return filepath.Join(s.ConfigDir, "tls") }

// ownFlags returns the flags of node serve that follow from a machine's certificate.
func (s *nodeSetup) ownFlags(profile fsm.Profile, servers []string) ([]string, error) {
	dir, err := filepath.Abs(s.tlsDir())
	flags := []string{"--id=" + profile.Name, "--address=" + profile.Addresses[0], "--role=" + strings.Join(profile.Roles, ","), "--tls=" + dir}
	if len(servers) > 0 {
		flags = append(flags, "--servers="+strings.Join(servers, ","))
	}
	return flags, err
}

// parse returns the node that node.conf will describe, or an error if node serve would reject it.
func (s *nodeSetup) parse(profile fsm.Profile, servers []string) (*nodeServe, error) {
	own, err := s.ownFlags(profile, servers)
	if err != nil {
		return nil, err
	}
	flags := slices.Concat(own, s.Flags)
	for _, flag := range flags {
		if strings.ContainsFunc(flag, func(r rune) bool { return !fsm.Visible(r) || strings.ContainsRune(" \"'\\$`", r) }) {
			return nil, fmt.Errorf("%q cannot be stored in node.conf: it contains a space, quote, backslash or dollar sign", flag)
		}
	}
	var c commands
	parser, err := newParser(&c, kong.Writers(io.Discard, io.Discard), kong.Exit(func(int) {}))
	if err == nil {
		_, err = parser.Parse(append([]string{"node", "serve", "--data=" + s.DataDir}, flags...))
	}
	if err != nil {
		return nil, usage("localsnap node serve", errorText(err))
	}
	return &c.Node.Serve, nil
}

// finish writes node.conf, installs the certificate and starts the node. Installing the certificate is
// the commit point: until then, the command can be repeated.
func (s *nodeSetup) finish(ctx context.Context, out io.Writer, e *identity.Enrollment, reply enroll.Reply) error {
	own, err := s.ownFlags(reply.Profile, reply.Servers)
	if err != nil {
		return err
	}
	if err := writeNodeConfig(filepath.Join(s.ConfigDir, "node.conf"), own, s.Flags); err != nil {
		return err
	}
	if err := e.Commit(reply.Chain, reply.Authorities, reply.Issuer); err != nil {
		return err
	}
	what := fmt.Sprintf("node %s (%s) at %s", reply.Name, strings.Join(reply.Roles, ", "), reply.Addresses[0])
	if s.NoStart {
		_, err := fmt.Fprintf(out, "configured %s; start it with: systemctl enable --now %s\n", what, nodeUnit)
		return err
	}
	for _, verb := range []string{"enable", "restart"} {
		if text, err := exec.CommandContext(ctx, "systemctl", verb, nodeUnit).CombinedOutput(); err != nil {
			return fmt.Errorf("configured %s, but systemctl %s %s failed: %w: %s", what, verb, nodeUnit, err, strings.TrimSpace(string(text)))
		}
	}
	_, err = fmt.Fprintf(out, "started %s\n", what)
	return err
}

// writeNodeConfig sets the variables of the unit's environment file, and retains its other lines. It
// leaves the operator's flags unchanged if there are no new ones.
func writeNodeConfig(path string, own, operators []string) error {
	text, err := os.ReadFile(path)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	lines := slices.Collect(strings.Lines(strings.TrimRight(string(text), "\n") + "\n"))
	set := func(name string, flags []string) {
		line := name + "=" + strings.Join(flags, " ") + "\n"
		found := false
		for i := range lines {
			if strings.HasPrefix(lines[i], name+"=") {
				if found = true; len(flags) > 0 {
					lines[i] = line
				}
			}
		}
		if !found {
			lines = append(lines, line)
		}
	}
	set("LOCALSNAP_NODE", own)
	set("LOCALSNAP_ARGS", operators)
	return durable.WriteFile(path, []byte(strings.TrimLeft(strings.Join(lines, ""), "\n")))
}

// readInput reads a secret of at most 64 KiB from the standard input. On a terminal it prompts first.
func readInput(ctx context.Context, stderr io.Writer, what string) ([]byte, error) {
	if info, err := os.Stdin.Stat(); err == nil && info.Mode()&fs.ModeCharDevice != 0 {
		fmt.Fprintf(stderr, "Paste %s, then press Enter and Ctrl-D:\n", what)
	}
	var text []byte
	done := make(chan error, 1)
	go func() { // abandoned if ctx ends; the process then exits
		var err error
		text, err = io.ReadAll(io.LimitReader(os.Stdin, 64<<10))
		done <- err
	}()
	select {
	case <-ctx.Done():
		return nil, context.Cause(ctx)
	case err := <-done:
		if err == nil && len(text) == 0 {
			err = fmt.Errorf("the standard input is empty: it must contain %s", what)
		}
		return text, err
	}
}

// machineProfile holds the arguments that describe a new machine.
type machineProfile struct {
	Name    string   `arg:"" help:"Name of the machine, and ID of its metadata server."`
	Address []string `required:"" placeholder:"HOST" help:"IP addresses and DNS names of the machine. The node listens on the first."`
	Role    []string `default:"server,chunkserver,gateway" enum:"server,chunkserver,gateway" placeholder:"ROLE" help:"Roles that the machine may run. A witness has only server. Default: ${default}."`
}

func (m machineProfile) profile() fsm.Profile {
	return fsm.Profile{Name: m.Name, Roles: m.Role, Addresses: m.Address}
}

type nodeInit struct {
	machineProfile `embed:""`
	nodeSetup      `embed:""`
}

func (*nodeInit) Help() string {
	return `Reads the output of localsnap cert issuer from the standard input, and signs this machine's certificate with it. Then
creates the metadata of a new cluster, writes node.conf and starts localsnap-node.service. For example:

  localsnap cert issuer --ca ca | ssh root@10.0.0.1 localsnap node init m1 --address 10.0.0.1 -- --zone=rack1`
}

func (c *nodeInit) Run(ctx context.Context, k *kong.Context) error {
	profile := c.profile()
	if err := profile.Check(); err != nil {
		return usage("localsnap node init", err.Error())
	}
	if !slices.Contains(profile.Roles, string(identity.Server)) {
		return usage("localsnap node init", "the first node needs the role server")
	}
	serve, err := c.parse(profile, nil)
	if err != nil {
		return err
	}
	text, err := readInput(ctx, k.Stderr, "the output of localsnap cert issuer")
	if err != nil {
		return err
	}
	issuer, err := identity.ParseIssuer(text)
	if err != nil {
		return fmt.Errorf("standard input: %w", err)
	}
	e, err := identity.BeginEnrollment(c.tlsDir(), false)
	if errors.Is(err, identity.ErrEnrolled) {
		return fmt.Errorf("%w, so it belongs to a cluster: start it with systemctl enable --now %s", err, nodeUnit)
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
		return err
	}
	return c.finish(ctx, k.Stdout, e, reply)
}

type nodeJoin struct {
	Token     string        `help:"The join token. Default: read it from the standard input, where other users cannot see it."`
	Replace   bool          `help:"Replace this machine's certificate, for example after it has expired. The data is retained."`
	Timeout   time.Duration `default:"1m" help:"How long to wait for the cluster's leader. Default: ${default}."`
	nodeSetup `embed:""`
}

func (*nodeJoin) Help() string {
	return `Creates a key, exchanges the token for a certificate, writes node.conf and starts localsnap-node.service. The token
determines the machine's name, addresses and roles. An interrupted join can be repeated with the same token. For example:

  localsnap node token m2 --address 10.0.0.2 | ssh root@10.0.0.2 localsnap node join -- --zone=rack2`
}

func (c *nodeJoin) Run(ctx context.Context, k *kong.Context) error {
	if c.Token == "" {
		text, err := readInput(ctx, k.Stderr, "a join token from localsnap node token")
		if err != nil {
			return err
		}
		c.Token = string(text)
	}
	token, err := enroll.ParseToken(c.Token)
	if err != nil {
		return err
	}
	// Check the flags before the token is used, with a stand-in for the machine that it names.
	if _, err := c.parse(fsm.Profile{Name: "node", Roles: fsm.MachineRoles(), Addresses: []string{"localhost"}}, token.Servers); err != nil {
		return err
	}
	e, err := identity.BeginEnrollment(c.tlsDir(), c.Replace)
	if errors.Is(err, identity.ErrEnrolled) {
		return fmt.Errorf("%w: start it with systemctl enable --now %s, or get a new one with --replace", err, nodeUnit)
	}
	if err != nil {
		return err
	}
	limited, cancel := context.WithTimeout(ctx, c.Timeout)
	defer cancel()
	reply, err := enroll.Join(limited, token, e)
	switch {
	case enroll.Rejected(err):
		return errors.Join(err, e.Abort())
	case err != nil:
		return fmt.Errorf("%w: %w; repeat the command with the same token", errUnreachable, err)
	}
	if err := reply.Check(); err != nil {
		return err
	}
	if _, err := c.parse(reply.Profile, reply.Servers); err != nil {
		return err
	}
	if err := checkLocal(reply.Addresses[0]); err != nil && !c.NoStart {
		return err
	}
	return c.finish(ctx, k.Stdout, e, reply)
}

// checkLocal returns an error unless this machine can listen on host.
func checkLocal(host string) error {
	l, err := net.Listen("tcp", net.JoinHostPort(host, "0"))
	if err != nil {
		return fmt.Errorf("the token is for %s, where this machine cannot listen: %w", host, err)
	}
	return l.Close()
}

// maxTokenLife is the longest lifetime of a join token that the API accepts.
const maxTokenLife = 7 * 24 * time.Hour

type nodeToken struct {
	machineProfile `embed:""`
	Expires        time.Duration `default:"1h" placeholder:"DURATION" help:"Lifetime of the token, at most 7 days. Default: ${default}."`
	access         `embed:""`
}

func (*nodeToken) Help() string {
	return `One machine can use the token, once, with localsnap node join. It contains a secret, the fingerprint of the CA and the
addresses of the servers. A token for the role server grants full control of the cluster. If the name is already in use,
the machine that joins replaces the earlier one, whose certificate is revoked.`
}

func (c *nodeToken) Validate() error {
	if c.Expires < time.Second || c.Expires > maxTokenLife {
		return errors.New("--expires must be from 1s to 7d")
	}
	return nil
}

func (c *nodeToken) Run(ctx context.Context, a *access) error {
	if err := c.profile().Check(); err != nil {
		return usage("localsnap node token", err.Error())
	}
	members, err := get(ctx, a, a.api.ListServers, client.ListServersRequest{})
	if err != nil {
		return err
	}
	var token enroll.Token
	for _, s := range members.Servers {
		token.Servers = append(token.Servers, s.Address)
	}
	servers := address.Texts(a.Servers)
	if a.Socket != "" {
		servers = []string{"localhost"}
	}
	if err := a.ask(ctx, func(ctx context.Context) (err error) {
		token.Fingerprint, err = enroll.Fingerprint(ctx, a.api.HTTP, servers)
		return err
	}); err != nil {
		return err
	}
	request := client.CreateJoinTokenRequest{Name: c.Name, Roles: strings.Join(c.Role, ","), Address: c.Address, Seconds: uint64(c.Expires / time.Second)}
	token.Secret, request.Hash = client.NewToken()
	if err := tell(ctx, a, a.api.CreateJoinToken, request); err != nil {
		return err
	}
	return a.say(map[string]string{"Token": token.String()}, "%s", token)
}

type nodeList struct {
	access `embed:""`
}

func (*nodeList) Help() string {
	return `A machine is "invited" while its join token is unused. UNTIL is when that token or the machine's certificate expires.
Machines with certificates from localsnap cert node are not listed.`
}

func (*nodeList) Run(ctx context.Context, a *access) error {
	reply, err := get(ctx, a, a.api.ListMachines, client.ListMachinesRequest{})
	if err != nil {
		return err
	}
	return a.show(reply.Machines, func(w io.Writer) error {
		return table(w, "NAME\tSTATE\tROLES\tADDRESSES\tUNTIL", len(reply.Machines), func(i int) row {
			m := reply.Machines[i]
			return row{m.Name, m.State, strings.Join(m.Roles, ","), strings.Join(m.Addresses, ","), timeText(m.Expires)}
		})
	})
}

type nodeRevoke struct {
	Name   string `arg:"" help:"Name of the machine."`
	access `embed:""`
}

func (*nodeRevoke) Help() string {
	return `The machine's certificate is no longer renewed, and enrolled nodes reject its new connections within a minute. Open
connections remain until the nodes restart. To retire a machine, first drain its chunkservers and remove its server.
If a server was stolen, also replace the issuer: see docs/security.md.`
}

func (c *nodeRevoke) Run(ctx context.Context, a *access) error {
	if err := tell(ctx, a, a.api.RevokeMachine, client.RevokeMachineRequest{Name: c.Name}); err != nil {
		return err
	}
	reply, err := get(ctx, a, a.api.ListMachines, client.ListMachinesRequest{})
	if err != nil {
		return err
	}
	if slices.ContainsFunc(reply.Machines, func(m client.Machine) bool {
		return m.Name == c.Name && slices.Contains(m.Roles, string(identity.Server))
	}) {
		fmt.Fprintf(a.err, `warning: %s had the role server, so it has the issuer's key and can still sign itself any certificate.
Unless you have erased its disk, remove it (localsnap cluster remove-dead %[1]s), copy a new issuer to the other servers
(localsnap cert issuer), and revoke the old issuer. See "Replace the issuer" in docs/security.md.
`, c.Name)
	}
	return a.say(struct{ Name string }{c.Name}, "revoked machine %s", c.Name)
}
