package setup

import (
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/localsnap/localsnap/api"
	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/cluster"
	"github.com/localsnap/localsnap/cluster/address"
	"github.com/localsnap/localsnap/cmd/role"
	"github.com/localsnap/localsnap/internal/hosts"
	"github.com/localsnap/localsnap/internal/sleep"
)

// The checks in this file keep a restore from creating a second cluster.

const (
	// answerTime is how long a server may take to answer. It leaves time for TCP to repeat a lost SYN.
	answerTime = 3 * time.Second
	// electionTime bounds the wait for an election that is in progress.
	electionTime = 10 * time.Second
	pollPeriod   = 100 * time.Millisecond
)

var errHasLeader = errors.New("the cluster has a leader, so it needs no restore, and nothing was changed: run localsnap doctor; " +
	"to go back to older metadata all the same, first stop the nodes of all metadata servers")

// addOthers adds API addresses to s.others. It skips this server's, and those that are invalid.
func (s *Server) addOthers(addresses []string) {
	for _, text := range addresses {
		var at address.Server
		if at.UnmarshalText([]byte(text)) != nil {
			continue
		}
		if at != s.self().At && !slices.Contains(s.others, at) {
			s.others = append(s.others, at)
		}
	}
}

// ownClient returns a client of this server's admin socket.
func (s *Server) ownClient() *client.Client {
	c := client.New("localhost")
	c.HTTP = role.AdminClient(s.dir())
	return c
}

// clientOf returns a client that calls servers with the node's certificate, so it works while the node is stopped.
func (s *Server) clientOf(servers ...address.Server) *client.Client {
	c := client.New(address.Texts(servers)...)
	c.HTTP.Transport = api.Speak(s.id(), s.Node.Identity)
	return c
}

// knowsLeader reports whether one of c's servers knows a leader. It waits for an election that is in progress.
func (s *Server) knowsLeader(ctx context.Context, c *client.Client) bool {
	ctx, cancel := context.WithTimeout(ctx, electionTime)
	defer cancel()

	var view client.QuorumReply
	_ = sleep.Until(ctx, pollPeriod, func() (bool, error) { // an election that does not end gives no leader
		asking, done := context.WithTimeout(ctx, answerTime)
		defer done()
		view, _ = c.GetQuorum(asking) // a server that does not reply knows no leader
		return view.Leadership != client.LeaderAwaited, nil
	})

	for _, member := range view.Unreachable {
		s.addOthers([]string{member.Address})
	}
	return view.Leadership == client.LeaderKnown
}

// checkNoAcceptedLeader returns an error if c's servers have a leader, unless that waits for the acceptance of a
// restore. It reports whether they have such a leader.
func (s *Server) checkNoAcceptedLeader(ctx context.Context, c *client.Client) (unaccepted bool, _ error) {
	for deadline := time.Now().Add(s.Timeout); s.knowsLeader(ctx, c); {
		asking, done := context.WithTimeout(ctx, answerTime)
		waiting, err := c.ListRestoredAccess(asking, client.RestoredAccessRequest{})
		timedOut := asking.Err() != nil
		done()

		switch {
		case err == nil && waiting.Unaccepted == nil:
			return false, errHasLeader
		case err == nil:
			return true, nil
		case timedOut && time.Now().Before(deadline):
			// The leader may just have lost its quorum, so look again.
		default:
			return false, fmt.Errorf("the cluster has a leader, which does not say whether it waits for an acceptance, so nothing was changed: %w", err)
		}
	}
	return false, ctx.Err()
}

// checkAlone returns an error if another server responds. A node whose server waits with an empty directory does not.
func (s *Server) checkAlone(ctx context.Context) error {
	responding := respondingServers(ctx, s.others)
	if len(responding) == 0 {
		return ctx.Err()
	}

	restored, err := s.checkNoAcceptedLeader(ctx, s.clientOf(responding...))
	if err != nil {
		return err
	}

	var machines []string
	for _, at := range responding {
		machines = append(machines, at.Host)
	}
	refusal := errResponds(machines...)
	if restored {
		return fmt.Errorf("%w\nThat cluster is already restored. To join it instead, run localsnap node restore --rejoin here", refusal)
	}
	return refusal
}

// respondingServers returns the servers that accept a connection at their Raft port.
func respondingServers(ctx context.Context, servers []address.Server) (responding []address.Server) {
	dialer := net.Dialer{Timeout: answerTime}
	responds := make([]bool, len(servers))
	var dialing sync.WaitGroup
	for i, at := range servers {
		dialing.Go(func() {
			if conn, err := dialer.DialContext(ctx, "tcp", at.Raft().String()); err == nil {
				responds[i] = true
				conn.Close()
			}
		})
	}
	dialing.Wait()

	for i, at := range servers {
		if responds[i] {
			responding = append(responding, at)
		}
	}
	return responding
}

// errResponds returns the refusal of a restore while the servers on some machines respond.
func errResponds(machines ...string) error {
	var steps strings.Builder
	for _, machine := range machines {
		fmt.Fprintf(&steps, "\n  on %s: systemctl stop %s", machine, Unit)
	}
	return fmt.Errorf("another metadata server responds, and a restore would create a second cluster, so nothing was changed. "+
		"Stop each such server, and repeat this command:%s", &steps)
}

// adviseStop adds the command that stops a server, if err means that one of the source's members responds.
func adviseStop(err error) error {
	if responds, ok := errors.AsType[*cluster.RespondsError](err); ok {
		return errResponds(hosts.Of(responds.Address))
	}
	return err
}
