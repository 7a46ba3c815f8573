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
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/alecthomas/kong"

	"github.com/localsnap/localsnap/cluster/address"
	"github.com/localsnap/localsnap/cluster/durable"
	"github.com/localsnap/localsnap/cluster/identity"
	"github.com/localsnap/localsnap/cmd/internal/node/enroll"
	"github.com/localsnap/localsnap/cmd/role"
	"github.com/localsnap/localsnap/fsm"
	"github.com/localsnap/localsnap/internal/program"
)

// nodeUnit is the systemd unit that runs localsnap node.
const nodeUnit = "localsnap-node"

// nodeSetup holds the flags that node init and node join share.
type nodeSetup struct {
	ConfigDir string   `env:"LOCALSNAP_CONFIG_DIR" default:"/etc/localsnap" placeholder:"DIR" help:"Directory for node.conf and the certificate directory tls. Default: ${default} (env ${env})."`
	DataDir   string   `env:"LOCALSNAP_DATA_DIR" default:"/var/lib/localsnap" placeholder:"DIR" help:"The node's --data directory. Default: ${default} (env ${env})."`
	Drive     []string `sep:"none" placeholder:"DEVICE|DIR" help:"Blank device or empty directory for the node's data; see localsnap drive add. Repeat for each. Default: the directory chunkserver in --data-dir."`
	wiping    `embed:""`
	NoStart   bool     `help:"Do not enable and start localsnap-node.service."`
	Flags     []string `arg:"" optional:"" name:"node-flags" help:"After --, flags of localsnap node serve to store in node.conf."`
}

func (s *nodeSetup) dirs() nodeDirs { return nodeDirs{s.ConfigDir, s.DataDir} }

func (s *nodeSetup) tlsDir() string { return filepath.Join(s.ConfigDir, "tls") }

func (s *nodeSetup) configFile() string { return filepath.Join(s.ConfigDir, "node.conf") }

// currentName returns the name in this machine's certificate, or "" if it has none.
func (s *nodeSetup) currentName() string {
	id, err := identity.Open(s.tlsDir(), slog.New(slog.DiscardHandler))
	if err != nil || id.Certificate() == nil {
		return ""
	}
	return identity.HolderOf(id.Certificate()).Name
}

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
	if len(s.Flags) == 0 {
		flags = append(flags, storedFlags(s.configFile(), "LOCALSNAP_ARGS")...)
	}
	node, err := s.parseServe(flags)
	if err != nil {
		return nil, usage("localsnap node serve", errorText(err))
	}
	return node, nil
}

// check returns an error if the node could not work on this machine. With --no-start, the machine
// may get its address later, so check only warns and reports that the address is elsewhere.
func (s *nodeSetup) check(stderr io.Writer, profile fsm.Profile, servers []string) (elsewhere bool, err error) {
	serve, err := s.parse(profile, servers)
	if err != nil {
		return false, err
	}
	l, err := net.Listen("tcp", net.JoinHostPort(serve.Address, "0"))
	if err != nil {
		err = fmt.Errorf("this machine cannot listen on %s: check --address, and that this is the right machine: %w", serve.Address, err)
		if !s.NoStart {
			return true, err
		}
		fmt.Fprintln(stderr, "warning:", err)
		return true, nil
	}
	defer l.Close()
	if serve.has(identity.Server) || serve.has(identity.Chunkserver) {
		if err := serve.api().CheckResolved(l.Addr()); err != nil {
			return false, err
		}
	}
	if s.NoStart || s.currentName() != "" { // the ports may be those of the node that will be restarted
		return false, nil
	}
	return false, checkPortsFree(serve.role())
}

// checkPortsFree returns an error if a process listens on one of a node's ports.
func checkPortsFree(n *role.Node) error {
	var ports []address.HostPort
	if n.Server != nil {
		at := n.Server.Members[0].At
		ports = append(ports, at.HostPort, at.Raft(), at.Control())
	}
	for _, c := range n.Chunkservers {
		ports = append(ports, c.Listen)
	}
	if n.Gateway != nil {
		ports = append(ports, n.Gateway.NBD)
	}
	for _, at := range ports {
		if conn, err := net.DialTimeout("tcp", at.String(), time.Second); err == nil {
			conn.Close()
			return &role.InUseError{At: at}
		}
	}
	return nil
}

// finish prepares the drives, writes node.conf, installs the certificate, and starts the node. Installing
// the certificate is the commit point: until then, the command can be repeated.
func (s *nodeSetup) finish(ctx context.Context, k *kong.Context, e *identity.Enrollment, reply enroll.Reply, first *firstDrives, timeout time.Duration) error {
	if err := first.prepare(ctx, k); err != nil {
		return err
	}
	own, err := s.ownFlags(reply.Profile, reply.Servers)
	if err != nil {
		return err
	}
	if err := writeNodeConfig(s.configFile(), own, s.Flags); err != nil {
		return err
	}
	if err := e.Commit(reply.Chain, reply.Authorities, reply.Issuer); err != nil {
		return err
	}
	what := fmt.Sprintf("node %s (%s) at %s", reply.Name, strings.Join(reply.Roles, ", "), reply.Addresses[0])
	if err := s.start(ctx, k.Stdout, what, timeout); err != nil {
		return err
	}
	return s.addLater(ctx, k, first, timeout)
}

// start starts the node, and waits until the cluster has admitted its roles.
func (s *nodeSetup) start(ctx context.Context, out io.Writer, what string, timeout time.Duration) error {
	if s.NoStart {
		_, err := fmt.Fprintf(out, "configured %s; start it with: systemctl enable --now %s\n", what, nodeUnit)
		return err
	}
	for _, verb := range []string{"enable", "restart"} {
		if err := program.Systemctl(ctx, verb, nodeUnit); err != nil {
			return fmt.Errorf("configured %s, but %w", what, err)
		}
	}
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	if err := role.AwaitNode(ctx, filepath.Join(s.DataDir, "node")); err != nil {
		return fmt.Errorf("configured %s, but it does not work yet: %w; it keeps trying, see journalctl -u %s", what, err, nodeUnit)
	}
	_, err := fmt.Fprintf(out, "started %s\n", what)
	return err
}

// storedFlags returns the flags in a variable of the unit's environment file. It returns none if they
// use the file's quoting.
func storedFlags(path, variable string) (flags []string) {
	text, _ := os.ReadFile(path) // writeNodeConfig reports an error
	for line := range strings.Lines(string(text)) {
		if value, ok := strings.CutPrefix(line, variable+"="); ok {
			flags = strings.Fields(value)
			if strings.ContainsAny(value, `"'\`) {
				flags = nil
			}
		}
	}
	return flags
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
				found = true
				if len(flags) > 0 {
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
