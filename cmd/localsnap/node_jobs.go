package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/api/overview"
	"github.com/localsnap/localsnap/chunkserver/wire/identity"
	"github.com/localsnap/localsnap/cmd/internal/setup"
)

type nodeList struct {
	access `embed:""`
}

func (*nodeList) Help() string {
	return `STATE is that of the machine's certificate: "invited" while its join token is unused, and "-" if it has not joined with
a token. UNTIL is when that token or certificate expires. STATUS is up, down, maintenance, restarting, retiring or retired.
Separate roles are grouped by their host. With a storage network, PATHS says which network the node's connections use.`
}

// A listedNode is a line of localsnap node list.
type listedNode struct {
	client.Machine
	Node *client.Node `json:",omitempty"` // nil for an unused token or a revoked certificate
}

func (*nodeList) Run(ctx context.Context, a *access) error {
	machines, err := get(ctx, a, a.api.ListMachines, client.ListMachinesRequest{})
	if err != nil {
		return err
	}
	nodes, err := get(ctx, a, a.api.ListNodes, client.ListNodesRequest{})
	if err != nil {
		return err
	}
	list := listNodes(machines.Machines, nodes)
	header := "NAME\tSTATE\tROLES\tADDRESSES\tUNTIL\tVERSION\tSTATUS"
	twoNetworks := slices.ContainsFunc(nodes.Nodes, func(n client.Node) bool { return len(n.StorageAddresses) > 0 })
	if twoNetworks {
		header += "\tSTORAGE\tPATHS"
	}
	return a.show(list, func(w io.Writer) error {
		rows, spare := cutSpareTokens(list)
		for _, m := range spare {
			fmt.Fprintf(a.err, "note: %s has joined, and has another join token: keep that secret until it expires at %s\n", plain(m.Name), timeText(m.Expires))
		}

		return table(w, header, len(rows), func(i int) row {
			m, until, version, status := rows[i], "-", "-", "-"
			if m.Expires != 0 {
				until = timeText(m.Expires)
			}
			if m.Node != nil {
				version, status = cmp.Or(m.Node.Version, "-"), nodeStatus(m.Node)
			}
			line := row{m.Name, cmp.Or(m.State, "-"), cmp.Or(strings.Join(m.Roles, ","), "-"), strings.Join(m.Addresses, ","), until, version, status}
			if !twoNetworks {
				return line
			}
			n := cmp.Or(m.Node, new(client.Node))
			return append(line, cmp.Or(strings.Join(n.StorageAddresses, ","), "-"), cmp.Or(overview.Paths(*n), "-"))
		})
	})
}

// listNodes gives each node to the line of its certificate, or else to a line of its own.
func listNodes(machines []client.Machine, nodes client.NodesReply) []listedNode {
	list := []listedNode{}
	for _, m := range machines {
		list = append(list, listedNode{Machine: m})
	}
	for _, n := range nodes.Nodes {
		has := func(states ...client.MachineState) int {
			return slices.IndexFunc(list, func(m listedNode) bool { return m.Name == n.Name && slices.Contains(states, m.State) })
		}
		i := has(client.MachineEnrolled, client.MachineExpired)
		if i < 0 {
			i = has(client.MachineRevoked)
		}
		if i < 0 {
			i, list = len(list), append(list, listedNode{Machine: client.Machine{Name: n.Name, Roles: rolesOf(n), Addresses: []string{n.Address}}})
		}
		list[i].Node = &n
	}
	return list
}

// cutSpareTokens separates the unused join tokens of nodes that have joined from the other lines.
func cutSpareTokens(list []listedNode) (others, spare []listedNode) {
	joined := make(map[string]bool)
	for _, m := range list {
		joined[m.Name] = joined[m.Name] || m.isMember()
	}

	for _, m := range list {
		if m.State == client.MachineInvited && joined[m.Name] {
			spare = append(spare, m)
		} else {
			others = append(others, m)
		}
	}
	return others, spare
}

func (m listedNode) isMember() bool {
	retired := m.Node != nil && m.Node.State == client.NodeRetired
	return m.State != client.MachineInvited && m.State != client.MachineRevoked && !retired
}

func rolesOf(n client.Node) []string {
	roles := []string{}
	if n.Server != "" {
		roles = append(roles, string(identity.Server))
	}
	if len(n.Drives) > 0 {
		roles = append(roles, string(identity.Chunkserver))
	}
	if n.Gateway != "" {
		roles = append(roles, string(identity.Gateway))
	}
	return roles
}

func nodeStatus(n *client.Node) string {
	status := string(n.State)
	if n.State == client.NodeMaintenance {
		status += fmt.Sprintf(" for %v", lasting(n.Maintenance, time.Second))
	}
	if n.Unreported > 0 {
		status += ", not reporting"
	} else if !n.Up && n.State != client.NodeDown {
		status += ", down"
	}
	if n.Waiting != "" {
		status += ": " + n.Waiting
	}
	return status
}

type nodeRetire struct {
	Name          string `arg:"" help:"Name from localsnap node list."`
	Dead          bool   `help:"The machine is down, and will not return."`
	AllowDegraded bool   `help:"Accept fewer replicas, replicas that share a machine, or fewer than three servers. The write minimum and the quorum always remain."`
	Cancel        bool   `help:"Cancel the retirement, and return the remaining drives to service."`
	access        `embed:""`
}

func (*nodeRetire) Help() string {
	return `The leader removes the node's drives and its metadata server, and then revokes its certificate. Nothing is erased. The command
first checks that the other nodes can do without it, and that its gateway has no attachments. If it is interrupted, the
retirement continues. To replace a dead machine, use localsnap node token --replace instead. For example:

  localsnap node retire m1`
}

func (c *nodeRetire) Run(ctx context.Context, a *access) error {
	machines, err := get(ctx, a, a.api.ListMachines, client.ListMachinesRequest{})
	if err != nil {
		return err
	}
	jobs, err := visibleJobs(ctx, a)
	if err != nil {
		return err
	}
	if err := tell(ctx, a, a.api.RetireNode, client.RetireNodeRequest{Name: c.Name, Dead: c.Dead, AllowDegraded: c.AllowDegraded, Cancel: c.Cancel}); err != nil {
		return err
	}
	if c.Cancel {
		return a.say(struct{ Name string }{c.Name}, "node %s stays in service", c.Name)
	}
	warnOfIssuer(a.err, c.Name, machines.Machines)
	warnOfLastRunner(a, jobs, c.Name)
	if err := (nodeJob{what: "the retirement of node " + c.Name, again: "node list", examine: c.examine}).follow(ctx, a); err != nil {
		return err
	}
	if c.Dead {
		return a.say(struct{ Name string }{c.Name}, "retired node %s", c.Name)
	}
	return a.say(struct{ Name string }{c.Name}, "retired node %s; stop it there with systemctl disable --now %s", c.Name, setup.Unit)
}

func (c *nodeRetire) examine(reply client.NodesReply) (p jobProgress, err error) {
	n := findNode(reply, c.Name)
	switch {
	case n == nil || n.State == client.NodeRetired:
		return jobProgress{done: true}, nil
	case n.State != client.NodeRetiring && !n.Reports && len(n.Drives) == 0 && n.Server == "": // a separate gateway remains
		return jobProgress{done: true}, nil
	case n.State != client.NodeRetiring:
		return p, fmt.Errorf("the retirement of node %s was canceled, or a new machine has taken its name", c.Name)
	}
	for _, d := range n.Drives {
		p.left, p.waiting = p.left+d.Replicas, cmp.Or(p.waiting, d.Waiting)
	}
	p.waiting = cmp.Or(p.waiting, n.Waiting)
	return p, nil
}

// warnOfIssuer warns if a machine that leaves the cluster has the key that signs certificates.
func warnOfIssuer(w io.Writer, name string, machines []client.Machine) {
	if slices.ContainsFunc(machines, func(m client.Machine) bool {
		return m.Name == name && m.State != client.MachineInvited && slices.Contains(m.Roles, string(identity.Server))
	}) {
		fmt.Fprintf(w, `warning: %s had the role server, so it has the issuer's key and can still sign itself any certificate.
Unless you erase its disk, copy a new issuer to the other servers (localsnap cert issuer) once it is no longer a
member, and revoke the old issuer. See "Replace the issuer" in docs/install/security.md.
`, argument(name))
	}
}

// maxMaintenance is the longest maintenance that the API accepts.
const maxMaintenance = 7 * 24 * time.Hour

type nodeMaintenance struct {
	Name       string        `arg:"" help:"Name from localsnap node list."`
	For        time.Duration `default:"4h" placeholder:"DURATION" help:"Time after which the maintenance ends by itself, at most 7 days. Default: ${default}."`
	End        bool          `help:"End the maintenance now."`
	AllowPause bool          `help:"Accept that I/O or the API pauses while the node is down."`
	access     `embed:""`
}

func (*nodeMaintenance) Help() string {
	return `Moves the leadership and the primaries away from the node, and returns when you can shut it down. Its replicas are not
rebuilt elsewhere until the time is up, unless another failure blocks writes. The command first checks that the cluster
stays available without the node. Clients of the node's own gateway wait while it is down. For example:

  localsnap node maintenance m2 --for 2h`
}

func (c *nodeMaintenance) Validate() error {
	if c.For < time.Second || c.For > maxMaintenance {
		return errors.New("--for must be from 1s to 7d")
	}
	return nil
}

func (c *nodeMaintenance) Run(ctx context.Context, a *access) error {
	request := client.MaintainNodeRequest{Name: c.Name, Seconds: uint64(c.For / time.Second), End: c.End, AllowPause: c.AllowPause}
	if err := tell(ctx, a, a.api.MaintainNode, request); err != nil {
		return err
	}
	if c.End {
		return a.say(struct{ Name string }{c.Name}, "ended the maintenance of node %s", c.Name)
	}
	examine := func(reply client.NodesReply) (jobProgress, error) {
		n := findNode(reply, c.Name)
		if n == nil || n.Maintenance == 0 {
			return jobProgress{}, fmt.Errorf("the maintenance of node %s has ended", c.Name)
		}
		return jobProgress{waiting: n.Waiting, done: n.Waiting == "" || n.State == client.NodeRetiring}, nil
	}
	if err := (nodeJob{what: "the handover of node " + c.Name, again: "node list", examine: examine}).follow(ctx, a); err != nil {
		return err
	}
	return a.say(struct{ Name string }{c.Name}, "node %s is in maintenance for %v, and can be shut down; end that early with localsnap node maintenance %s --end", c.Name, c.For, argument(c.Name))
}
