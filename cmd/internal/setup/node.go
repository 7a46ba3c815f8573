package setup

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/localsnap/localsnap/chunkserver/wire/identity"
	"github.com/localsnap/localsnap/cluster/address"
	"github.com/localsnap/localsnap/cmd/internal/node/enroll"
	"github.com/localsnap/localsnap/cmd/internal/node/netpath"
	"github.com/localsnap/localsnap/cmd/role"
	"github.com/localsnap/localsnap/fsm"
	"github.com/localsnap/localsnap/internal/durable"
	"github.com/localsnap/localsnap/internal/program"
)

// Node is a machine that is becoming a node.
type Node struct {
	Machine
	Drives  []string     // devices or directories
	Storage []netip.Addr // its storage addresses; nil retains those that it has
	Flags   []string     // of node serve, to store in node.conf
	NoStart bool         // leave the unit stopped

	// Parse returns the node that flags of node serve describe.
	Parse func(flags []string) (*role.Node, error)
}

// parse returns the node that node.conf will describe, or an error if node serve would reject it.
func (s *Node) parse(profile fsm.Profile, servers []string) (*role.Node, error) {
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
		flags = append(flags, s.retainedFlags(own)...)
	}
	return s.Parse(flags)
}

// check returns an error if the node could not work on this machine. With --no-start, the machine
// may get its address later, so check only warns and reports that the address is elsewhere.
func (s *Node) check(stderr io.Writer, profile fsm.Profile, servers []string) (elsewhere bool, err error) {
	serve, err := s.parse(profile, servers)
	if err != nil {
		return false, err
	}
	if err := s.checkStorage(stderr, serve); err != nil {
		return false, err
	}
	l, err := net.Listen("tcp", net.JoinHostPort(serve.Address.Host, "0"))
	if err != nil {
		err = fmt.Errorf("this machine cannot listen on %s: check --address, and that this is the right machine: %w", serve.Address.Host, err)
		if !s.NoStart {
			return true, err
		}
		fmt.Fprintln(stderr, "warning:", err)
		return true, nil
	}
	defer l.Close()
	if serve.Server != nil || len(serve.Chunkservers) > 0 {
		if err := serve.Address.CheckResolved(l.Addr()); err != nil {
			return false, err
		}
	}
	if err := serve.CheckHosts(); err != nil {
		if !s.NoStart {
			return false, err
		}
		fmt.Fprintln(stderr, "warning:", err)
	}
	if s.NoStart || s.currentName() != "" { // the ports may be those of the node that will be restarted
		return false, nil
	}
	return false, checkPortsFree(serve)
}

// checkStorage returns an error if the machine cannot have its storage addresses. With --no-start, it may get them later.
func (s *Node) checkStorage(stderr io.Writer, serve *role.Node) error {
	if err := netpath.Check(serve.Address, s.Storage, true); err != nil {
		return err
	}
	err := netpath.CheckPresent(slices.Concat(s.Storage, serve.StorageAddresses))
	if err != nil && s.NoStart {
		fmt.Fprintln(stderr, "warning:", err)
		return nil
	}
	return err
}

// saveStorage records the storage addresses in the node's directory, where localsnap node set changes them.
func (s *Node) saveStorage(reply enroll.Reply) error {
	if s.Storage == nil {
		return nil
	}
	serve, err := s.parse(reply.Profile, reply.Servers)
	if err != nil {
		return err
	}
	if err := errors.Join(durable.MkdirAll(s.DataDir, 0o755), durable.MkdirAll(serve.Dir, 0o700)); err != nil {
		return err
	}
	return netpath.Prepare(serve.Dir, s.Storage, serve.StorageAddresses)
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
func (s *Node) finish(ctx context.Context, e *identity.Enrollment, reply enroll.Reply, first *firstDrives) error {
	if err := first.prepare(ctx, s.Out); err != nil {
		return err
	}
	if err := s.saveStorage(reply); err != nil {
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
	if err := s.start(ctx, what); err != nil {
		return err
	}
	return s.addLater(ctx, first)
}

// start starts the node, and waits until the cluster has admitted its roles.
func (s *Node) start(ctx context.Context, what string) error {
	if s.NoStart {
		return s.say("configured %s; start it with: systemctl enable --now %s", what, Unit)
	}
	for _, verb := range []string{"enable", "restart"} {
		if err := program.Systemctl(ctx, verb, Unit); err != nil {
			return fmt.Errorf("configured %s, but %w", what, err)
		}
	}
	ctx, cancel := context.WithTimeout(ctx, s.Timeout)
	defer cancel()
	if err := role.AwaitNode(ctx, filepath.Join(s.DataDir, "node")); err != nil {
		return fmt.Errorf("configured %s, but it does not work yet: %w; it keeps trying, see journalctl -u %s", what, err, Unit)
	}
	return s.say("started %s", what)
}
