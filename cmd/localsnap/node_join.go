package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/alecthomas/kong"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/chunkserver/wire/identity"
	"github.com/localsnap/localsnap/cluster/address"
	"github.com/localsnap/localsnap/cmd/internal/node/enroll"
	"github.com/localsnap/localsnap/cmd/internal/node/netpath"
	"github.com/localsnap/localsnap/fsm"
)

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

type nodeJoin struct {
	Token     string        `help:"The join token. Default: read it from the standard input, where other users cannot see it."`
	Replace   bool          `help:"Replace this machine's certificate, for example after it has expired. The data is retained."`
	Timeout   time.Duration `default:"1m" help:"How long to wait for the cluster's leader, and then for the node's roles. Default: ${default}."`
	nodeSetup `embed:""`
}

func (*nodeJoin) Help() string {
	return `Creates a key, exchanges the token for a certificate, prepares the drives, writes node.conf and starts localsnap-node.service.
It returns when all roles serve. The token determines the machine's name, addresses and roles. An interrupted or rejected
join can be repeated with the same token. For example:

  localsnap node token m2 --address 10.0.0.2 | ssh root@10.0.0.2 localsnap node join --drive /dev/sdb -- --zone=rack2`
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
	n, err := c.node(k, c.Timeout)
	if err != nil {
		return err
	}
	if n.Storage == nil {
		n.Storage = token.Storage
	}
	return n.Join(ctx, token, c.Replace)
}

// maxTokenLife is the longest lifetime of a join token that the API accepts.
const maxTokenLife = 7 * 24 * time.Hour

type nodeToken struct {
	machineProfile `embed:""`
	storageNetwork `embed:""`
	Replace        bool          `help:"The new machine replaces the dead node of this name, which its join retires."`
	Expires        time.Duration `default:"1h" placeholder:"DURATION" help:"Lifetime of the token, at most 7 days. Default: ${default}."`
	access         `embed:""`
}

func (*nodeToken) Help() string {
	return `One machine can use the token, once, with localsnap node join. It contains a secret, the fingerprint of the CA and the
addresses of the servers. A token for the role server grants full control of the cluster. If the name is in use, only the
machine with that name's certificate or address can join, and its earlier certificate is revoked. To give the name of a
dead node to another machine, use --replace. The join then removes the old server, and the new drives receive the replicas.`
}

func (c *nodeToken) Validate() error {
	if c.Expires < time.Second || c.Expires > maxTokenLife {
		return errors.New("--expires must be from 1s to 7d")
	}
	return nil
}

func (c *nodeToken) Run(ctx context.Context, a *access) error {
	storage, err := c.addresses()
	if err := cmp.Or(err, c.profile().Check()); err != nil {
		return usage("localsnap node token", err.Error())
	}
	if err := netpath.Check(address.HostPort{Host: c.Address[0]}, storage, true); err != nil {
		return usage("localsnap node token", err.Error())
	}

	invite := func(ctx context.Context, r client.CreateJoinTokenRequest) (string, error) {
		return enroll.Invite(ctx, a.api, r, storage...)
	}
	token, err := get(ctx, a, invite, client.CreateJoinTokenRequest{
		Name: c.Name, Roles: strings.Join(c.Role, ","), Address: c.Address, Seconds: uint64(c.Expires / time.Second), Replace: c.Replace,
	})
	if err != nil {
		return err
	}
	if c.Replace {
		machines, _ := get(ctx, a, a.api.ListMachines, client.ListMachinesRequest{}) // only for a warning
		warnOfIssuer(a.err, c.Name, machines.Machines)
	}
	stores := slices.Contains(c.Role, string(identity.Chunkserver))
	if c.Replace && stores {
		fmt.Fprintf(a.err, "note: give localsnap node join a --drive DEVICE for each drive, or the replicas of %s are rebuilt on its successor's system disk\n", plain(c.Name))
	}
	if isTerminal(a.out) {
		join := "localsnap node join"
		if stores {
			join = "localsnap node join --drive DEVICE"
		}
		fmt.Fprintf(a.err, "On %s, run %s as root within %v, and paste this token:\n", plain(c.Name), join, c.Expires)
	}
	return a.say(map[string]string{"Token": token}, "%s", token)
}

type nodeRevoke struct {
	Name   string `arg:"" help:"Name of the machine."`
	access `embed:""`
}

func (*nodeRevoke) Help() string {
	return `The machine's certificate is no longer renewed, and enrolled nodes reject it within a minute, also on open
connections. localsnap node retire also removes its drives and its server.
If a server was stolen, also replace the issuer: see docs/install/security.md.`
}

func (c *nodeRevoke) Run(ctx context.Context, a *access) error {
	reply, err := get(ctx, a, a.api.ListMachines, client.ListMachinesRequest{})
	if err != nil {
		return err
	}
	members, err := get(ctx, a, a.api.ListServers, client.ListServersRequest{})
	if err != nil {
		return err
	}
	if revokingCostsQuorum(c.Name, reply.Machines, members.Servers) {
		return fmt.Errorf("the metadata servers would have no quorum without %s: first run localsnap cluster leave %[1]s, or add or start other servers", argument(c.Name))
	}
	if err := tell(ctx, a, a.api.RevokeMachine, client.RevokeMachineRequest{Name: c.Name}); err != nil {
		return err
	}
	warnOfIssuer(a.err, c.Name, reply.Machines)
	return a.say(struct{ Name string }{c.Name}, "revoked machine %s", c.Name)
}

// revokingCostsQuorum reports whether the named machine is a working voter that the others depend on.
// A server that is already revoked does not count, although it works for up to a minute.
func revokingCostsQuorum(name string, machines []client.Machine, servers []client.Server) bool {
	has := func(id string, state client.MachineState) bool {
		return slices.ContainsFunc(machines, func(m client.Machine) bool { return m.Name == id && m.State == state })
	}
	voters, remaining, affected := 0, 0, false
	for _, s := range servers {
		if s.Role == client.ServerJoining {
			continue
		}
		voters++
		switch {
		case !s.Connected, has(s.ID, client.MachineRevoked) && !has(s.ID, client.MachineEnrolled):
		case s.ID == name:
			affected = has(name, client.MachineEnrolled)
		default:
			remaining++
		}
	}
	return affected && remaining <= voters/2
}
