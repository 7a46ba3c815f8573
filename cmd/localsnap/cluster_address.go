package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/netip"
	"slices"
	"strings"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/api/doctor"
	"github.com/localsnap/localsnap/internal/vip"
)

type clusterAddress struct {
	Show   addressShow   `cmd:"" default:"1" help:"Show the address, its holder and its allowed clients." example:""`
	Set    addressSet    `cmd:"" help:"Give the cluster an address, at which its nodes run a load balancer."`
	Remove addressRemove `cmd:"" help:"Release the address, and forget its allowed clients." example:""`
	Allow  addressAllow  `cmd:"" help:"Let one of Curve's clients use the plain port, without credentials."`
	Deny   addressDeny   `cmd:"" help:"Close the plain port to an allowed client." example:"10.0.0.20"`
}

func (*clusterAddress) Help() string {
	return `Each node with a metadata server runs HAProxy, and keepalived moves the address between them. For example:

  localsnap cluster address set 10.0.0.50 --host disks.example.com
  localsnap cluster address allow 10.0.0.20 --as ann`
}

var errNoAddress = errors.New("the cluster has no address: set one with localsnap cluster address set")

// clusterAddress returns nil if the cluster has no address.
func (a *access) clusterAddress(ctx context.Context) (*client.ClusterAddress, error) {
	reply, err := get(ctx, a, a.api.ListNodes, client.ListNodesRequest{})
	return reply.Address, err
}

type addressShow struct{}

func (*addressShow) Run(ctx context.Context, a *access) error {
	address, err := a.clusterAddress(ctx)
	if err != nil {
		return err
	}
	if address == nil {
		return a.say(struct{}{}, "%v", errNoAddress)
	}
	return a.show(address, func(w io.Writer) error { return printAddress(w, address) })
}

func printAddress(w io.Writer, address *client.ClusterAddress) error {
	fmt.Fprintf(w, "%s\n\n", addressText(address))
	err := table(w, "NODE\tSTATE", len(address.Nodes), func(i int) row {
		return row{address.Nodes[i].Name, balancerState(address.Nodes[i])}
	})
	if err != nil || len(address.Clients) == 0 {
		return err
	}

	fmt.Fprintln(w)
	return table(w, "CLIENT\tUSER\tADMIN", len(address.Clients), func(i int) row {
		c := address.Clients[i]
		return row{c.Client, c.For, map[bool]string{true: "yes", false: "no"}[c.Admin]}
	})
}

// addressText names an address and its holder.
func addressText(address *client.ClusterAddress) string {
	text := address.Address
	if len(address.Hosts) > 0 {
		text += " (" + strings.Join(address.Hosts, ", ") + ")"
	}

	if holders := address.Holders(); len(holders) > 0 {
		return text + ", held by " + plain(strings.Join(holders, " and "))
	}
	return text + ", held by no node that reports"
}

func balancerState(n client.Balancer) string {
	switch {
	case !n.Reports:
		return "does not report"
	case n.OffSubnet:
		return "on another subnet"
	case n.Tried.Outage:
		return "cannot use the address: " + n.Tried.Failure
	case n.Holds && n.Fault != "":
		return "holder, but " + n.Fault
	case n.Holds:
		return "holder"
	case n.Fault != "":
		return "not ready: " + n.Fault
	}
	return "ready"
}

type addressSet struct {
	Address clusterIP `arg:"" help:"A free IPv4 address on the nodes' subnet, such as 10.0.0.50."`
	Host    []string  `placeholder:"NAME" help:"DNS name of the address, for its certificate, its plain port and invitations. Repeat for each. The names replace the present ones, and \"none\" removes those. Default: keep them."`
}

// clusterIP is the cluster's address on the command line.
type clusterIP struct{ netip.Addr }

func (c *clusterIP) UnmarshalText(text []byte) (err error) {
	c.Addr, err = vip.ParseIP(string(text))
	return err
}

// noHosts is the value of --host that removes the names.
const noHosts = "none"

func (c *addressSet) Validate() error {
	if len(c.Host) > 1 && slices.Contains(c.Host, noHosts) {
		return errors.New("--host none removes all names: give either that or the names to keep")
	}
	return nil
}

// hosts returns the names that the address gets. previous may be nil.
func (c *addressSet) hosts(previous *client.ClusterAddress) []string {
	switch {
	case slices.Contains(c.Host, noHosts):
		return nil
	case len(c.Host) == 0 && previous != nil:
		return previous.Hosts
	}
	return c.Host
}

func (*addressSet) Help() string {
	return `The nodes with a metadata server need the packages haproxy and keepalived, and must accept IP protocol 112 (VRRP) from each other.
The command succeeds once exactly one node holds the address, and requests have passed through it from another node and
from this machine. Otherwise it restores the previous setting. For example:

  localsnap cluster address set 10.0.0.50 --host disks.example.com`
}

func (c *addressSet) Run(ctx context.Context, a *access) error {
	nodes, err := get(ctx, a, a.api.ListNodes, client.ListNodesRequest{})
	if err != nil {
		return err
	}
	previous := nodes.Address
	if err := tell(ctx, a, a.api.SetAddress, client.SetAddressRequest{Address: c.Address.String(), Host: c.hosts(previous)}); err != nil {
		return err
	}

	address, err := a.awaitAddress(ctx, nodes.Cluster)
	switch {
	case errors.As(err, new(unservedError)):
		return c.undo(ctx, a, nodes, err)
	case err != nil:
		return fmt.Errorf("the address is set, but not verified: %w; check it with localsnap cluster address show", err)
	}

	if previous != nil {
		for _, name := range previous.Hosts {
			if !slices.Contains(address.Hosts, name) {
				fmt.Fprintf(a.err, "note: clients can no longer use the name %s\n", plain(name))
			}
		}
	}
	noteRemovedClients(a.err, nodes.RemovedAddress)
	return a.say(address, "the cluster's address is %s\nAPI and web UI: https://%s", addressText(address), netip.AddrPortFrom(c.Address.Addr, vip.Port))
}

// noteRemovedClients repeats doctor's commands for the clients that a restore has removed, because doctor no longer
// prints them once the cluster has an address. removed may be nil.
func noteRemovedClients(w io.Writer, removed *client.RemovedAddress) {
	if removed == nil || len(removed.Clients) == 0 {
		return
	}

	fmt.Fprintln(w, "note: the restore has also removed these clients; allow each again, unless you have denied it since:")
	for _, c := range removed.Clients {
		fmt.Fprintln(w, " ", plain(doctor.AllowCommand(c)))
	}
}

// undo restores the previous setting, because several holders would do more harm than none. It returns failure with the outcome.
func (c *addressSet) undo(ctx context.Context, a *access, before client.NodesReply, failure error) error {
	var err error
	previous := before.Address
	outcome := "the previous setting was restored"
	switch {
	case previous == nil:
		outcome = "the address was removed again"
		err = tell(ctx, a, a.api.RemoveAddress, client.RemoveAddressRequest{Undo: before.RemovedAddress != nil})
	case previous.Address == c.Address.String() && slices.Equal(previous.Hosts, c.hosts(previous)):
		return failure
	default:
		err = tell(ctx, a, a.api.SetAddress, client.SetAddressRequest{Address: previous.Address, Host: previous.Hosts})
	}

	if err != nil {
		return fmt.Errorf("%w; the address is still set, because the undo failed: %w", failure, err)
	}
	return fmt.Errorf("%w; %s", failure, outcome)
}

type addressRemove struct{}

func (*addressRemove) Run(ctx context.Context, a *access) error {
	nodes, err := get(ctx, a, a.api.ListNodes, client.ListNodesRequest{})
	if err != nil {
		return err
	}
	address := nodes.Address
	if address == nil && nodes.RemovedAddress == nil {
		return a.say(struct{}{}, "the cluster has no address")
	}

	if err := tell(ctx, a, a.api.RemoveAddress, client.RemoveAddressRequest{}); err != nil {
		return err
	}
	if address == nil {
		return a.say(struct{}{}, "the cluster has no address, and has forgotten %s, which a restore had removed", nodes.RemovedAddress.Address)
	}
	return a.say(address, "removed the address %s; its holder releases it after at most 15 s for running requests\n"+
		"tokens and certificates still work at the servers' own addresses", address.Address)
}

type addressAllow struct {
	Client string `arg:"" help:"IPv4 address of the client, or a network such as 10.0.1.0/28."`
	As     string `required:"" placeholder:"USER" help:"User as which the client acts."`
	Admin  bool   `help:"Let the client act for any user. It can then delete the volumes of all users. The user root requires it."`
}

func (*addressAllow) Help() string {
	return `The plain port has no TLS, and trusts the client's address: every program on that machine gets the user's rights.
It serves only Curve's actions. For example:

  localsnap cluster address allow 10.0.0.20 --as ann`
}

func (c *addressAllow) Run(ctx context.Context, a *access) error {
	if err := tell(ctx, a, a.api.AllowClient, client.AllowClientRequest{Client: c.Client, For: c.As, Admin: c.Admin}); err != nil {
		return err
	}

	address, err := a.awaitSetting(ctx, checkApplied)
	if err != nil {
		return fmt.Errorf("the client is allowed, but the port may still refuse it: %w", err)
	}
	return a.say(address, "%s acts as %s at http://%s:%d", c.Client, word(c.As), address.Address, vip.PlainPort)
}

type addressDeny struct {
	Client string `arg:"" help:"Address or network, as it was allowed."`
}

func (*addressDeny) Help() string {
	return `The command names the other entries that still admit the client, or part of the network. It fails if a wider entry would
give the client another user or more rights.`
}

func (c *addressDeny) Run(ctx context.Context, a *access) error {
	if err := tell(ctx, a, a.api.DenyClient, client.DenyClientRequest{Client: c.Client}); err != nil {
		return err
	}
	return a.say(client.DenyClientRequest{Client: c.Client}, "removed the entry %s, and revoked its tokens", c.Client)
}
