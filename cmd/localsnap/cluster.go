package main

import (
	"context"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/api/doctor"
	"github.com/localsnap/localsnap/cluster/address"
)

type clusterCmd struct {
	access `embed:""`

	Status       clusterStatus       `cmd:"" help:"Show the health and failure tolerance of the metadata servers."`
	Set          clusterSet          `cmd:"" help:"Name the cluster, or set how long deleted volumes are kept."`
	Address      clusterAddress      `cmd:"" help:"Give the cluster one address, with a load balancer on its nodes."`
	Join         clusterJoin         `cmd:"" help:"Admit a metadata server that is waiting to join. To add a machine, use node join."`
	Leave        clusterLeave        `cmd:"" help:"Remove a running metadata server. To remove a machine, use node retire."`
	Transfer     clusterTransfer     `cmd:"" help:"Transfer leadership to another server."`
	RemoveDead   clusterRemoveDead   `cmd:"" help:"Remove a permanently lost metadata server." advanced:""`
	Restart      clusterRestart      `cmd:"" help:"Restart all nodes one at a time, for example to upgrade them."`
	Backup       clusterBackup       `cmd:"" help:"Back up the cluster metadata to a file."`
	Restore      clusterRestore      `cmd:"" help:"Restore the metadata from a backup or a surviving server."`
	AcceptAccess clusterAcceptAccess `cmd:"" help:"Accept a restore of the metadata, with its tokens and shares."`
	Prometheus   clusterPrometheus   `cmd:"" help:"Write the configuration with which Prometheus monitors the cluster."`
}

type clusterStatus struct{}

func (*clusterStatus) Help() string {
	return `A joining server catches up with the log before it becomes a voter. If one of three voters is down, the
new server waits until that voter returns or is removed. For example:

  localsnap cluster status`
}

func (c *clusterStatus) Run(ctx context.Context, a *access) error {
	reply, err := get(ctx, a, a.api.ListServers, client.ListServersRequest{})
	if err != nil {
		return err
	}
	return a.show(reply, func(w io.Writer) error {
		if err := printServers(w, reply.Servers); err != nil {
			return err
		}
		for _, s := range reply.Servers {
			if s.Fault != "" {
				fmt.Fprintf(w, "\nServer %s: %s\n", s.ID, s.Fault)
			}
		}
		_, err := fmt.Fprintf(w, "\n%s\n", doctor.MayFail(reply.MayFail))
		return err
	})
}

func printServers(w io.Writer, servers []client.Server) error {
	return table(w, "ID\tADDRESS\tROLE\tSTATE\tHEARD LEADER\tAPPLIED\tBEHIND\tVERSION", len(servers), func(i int) row {
		s := servers[i]
		if !s.Connected {
			return row{s.ID, s.Address, s.Role, "does not answer", "-", "-", "-", "-"}
		}
		state, heard := "healthy", "-"
		silent := time.Duration(s.Silent) * time.Microsecond
		switch {
		case s.Healthy:
		case silent < time.Second: // it receives the heartbeats, so only the entries are missing
			state = "catching up"
		default:
			state = "out of touch"
		}
		if s.Role != client.ServerLeader {
			heard = silent.Round(time.Millisecond).String() + " ago"
		}
		return row{s.ID, s.Address, s.Role, state, heard, s.Applied, s.Behind, s.Version}
	})
}

// People who look for node join and node retire often try cluster join and cluster leave first.
const (
	toAddMachine    = "to add a machine, use localsnap node token and localsnap node join"
	toRemoveMachine = "to remove a machine, use localsnap node retire"
)

type clusterJoin struct {
	waiting `embed:""`

	Server address.Member `arg:"" placeholder:"ID=HOST:PORT" help:"ID and API address of the new server."`
}

func (*clusterJoin) Help() string {
	return `A server started with --join requests admission itself. This command lets an administrator do so on its behalf.
It is for separate roles. To add a machine, run localsnap node token, and then localsnap node join on that machine. For example:

  localsnap server --id s4 --data ./s4 --server s4=127.0.0.1:5558 --join 127.0.0.1:5555 &
  localsnap cluster join s4=127.0.0.1:5558 --wait`
}

func (c *clusterJoin) Run(ctx context.Context, a *access) error {
	s := c.Server.Server()
	if err := tell(ctx, a, a.api.JoinServer, client.JoinServerRequest{ID: s.ID, RaftAddress: s.Raft}); err != nil {
		return fmt.Errorf("%w; %s", err, toAddMachine)
	}
	fmt.Fprintln(a.err, "note: this admits only a metadata server;", toAddMachine)

	reply, err := get(ctx, a, a.api.ListServers, client.ListServersRequest{})
	if err != nil {
		return err
	}
	for _, id := range awaited(reply.Servers) {
		fmt.Fprintf(a.err, "server %s is unreachable: %s cannot become a voter until it returns or is removed with localsnap cluster remove-dead %s\n", id, s.ID, argument(id))
	}
	if !c.Wait {
		return a.say(struct{ ID string }{s.ID}, "server %s is catching up; localsnap cluster status shows when it becomes a voter", s.ID)
	}
	err = a.follow(ctx, "catch-up of server "+s.ID, "cluster status", func(ctx context.Context) (int, bool, error) {
		reply, err := get(ctx, a, a.api.ListServers, client.ListServersRequest{})
		i := slices.IndexFunc(reply.Servers, func(other client.Server) bool { return other.ID == s.ID })
		if err != nil || i < 0 {
			return 0, false, err
		}
		joining := reply.Servers[i]
		percent := 100 * joining.Applied / max(joining.Applied+joining.Behind, 1)
		return int(percent), joining.Role != client.ServerJoining, nil
	})
	if err != nil {
		return err
	}
	return a.say(struct{ ID string }{s.ID}, "server %s has joined", s.ID)
}

// awaited returns the unreachable voters if they block the promotion of a joining server,
// that is, if the reachable voters alone would not be a quorum of the enlarged cluster.
func awaited(servers []client.Server) (away []string) {
	voters := 0
	for _, s := range servers {
		if s.Role == client.ServerJoining {
			continue
		}
		voters++
		if !s.Connected {
			away = append(away, s.ID)
		}
	}
	if majority := (voters+1)/2 + 1; voters > 1 && voters-len(away) < majority {
		return away
	}
	return nil
}

// known returns an error unless the cluster has a server with the given ID. RemoveServer
// is idempotent, so it would report success for a mistyped ID.
func known(ctx context.Context, a *access, id string) error {
	reply, err := get(ctx, a, a.api.ListServers, client.ListServersRequest{})
	if err != nil {
		return err
	}
	var ids []string
	for _, s := range reply.Servers {
		ids = append(ids, s.ID)
	}
	if !slices.Contains(ids, id) {
		return fmt.Errorf("there is no server %s; there are %s; %s", id, strings.Join(ids, ", "), toRemoveMachine)
	}
	return nil
}

type clusterLeave struct {
	ID string `arg:"" help:"ID of the server to remove."`
}

func (*clusterLeave) Help() string {
	return `A leader transfers its leadership first. The server's process exits with code 4, and its data directory cannot
be reused. The command fails if the remaining servers would have no quorum. To remove a whole node, use
localsnap node retire. For example:

  localsnap cluster leave s3`
}

func (c *clusterLeave) Run(ctx context.Context, a *access) error {
	if err := known(ctx, a, c.ID); err != nil {
		return err
	}
	if err := a.warnOfLeave(ctx, c.ID); err != nil {
		return err
	}
	if err := tell(ctx, a, a.api.RemoveServer, client.RemoveServerRequest{ID: c.ID}); err != nil {
		return err
	}
	return a.say(struct{ ID string }{c.ID}, "server %s has left the cluster and is shutting down", c.ID)
}

type clusterTransfer struct {
	To string `placeholder:"ID" help:"ID of the new leader. Default: any up-to-date voter."`
}

func (*clusterTransfer) Help() string {
	return "Requests pause for a few milliseconds during the transfer. For example:\n\n  localsnap cluster transfer --to s2"
}

func (c *clusterTransfer) Run(ctx context.Context, a *access) error {
	if err := tell(ctx, a, a.api.TransferLeadership, client.TransferLeadershipRequest{ID: c.To}); err != nil {
		return err
	}
	return a.say(struct{ ID string }{c.To}, "transferred leadership; localsnap cluster status shows the new leader")
}

type clusterRemoveDead struct {
	ID string `arg:"" help:"ID of the lost server."`
}

func (*clusterRemoveDead) Help() string {
	return `Use this for a server that will not return or has lost its data directory. The command fails if the server
responds, or if the remaining servers would have no quorum. For a whole node, use localsnap node retire --dead
or localsnap node token --replace. With separate roles, a replacement may reuse the ID:

  localsnap cluster remove-dead s3
  localsnap server --id s3 --data ./new --server s3=127.0.0.1:5557 --join 127.0.0.1:5555`
}

func (c *clusterRemoveDead) Run(ctx context.Context, a *access) error {
	if err := known(ctx, a, c.ID); err != nil {
		return err
	}
	if err := tell(ctx, a, a.api.RemoveServer, client.RemoveServerRequest{ID: c.ID, Dead: true}); err != nil {
		return err
	}
	return a.say(struct{ ID string }{c.ID}, "removed server %s", c.ID)
}
