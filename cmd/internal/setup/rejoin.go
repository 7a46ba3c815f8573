package setup

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/google/uuid"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/cmd/role"
)

// Rejoin lets the server join a restored cluster with an empty directory. It returns the directory to which it has
// moved the server's old files, or "" if there were none.
func (s *Server) Rejoin(ctx context.Context) (aside string, err error) {
	if err := s.open(); err != nil {
		return "", err
	}
	defer func() { err = errors.Join(err, s.files.Close()) }()

	members, err := s.findRestoredCluster(ctx)
	if err != nil {
		return "", err
	}
	if aside, err = s.emptyDirectory(ctx, members); err != nil {
		return "", s.resume(ctx, err)
	}
	return aside, s.start(ctx)
}

// findRestoredCluster returns the members of the cluster that the server may join.
func (s *Server) findRestoredCluster(ctx context.Context) ([]client.Server, error) {
	const restoreFirst = "first run localsnap node restore on the server that is left"
	if len(s.others) == 0 {
		return nil, errors.New("this node knows no other metadata server, so it has no cluster to join")
	}

	others := s.clientOf(s.others...)
	if !s.knowsLeader(ctx, others) {
		return nil, fmt.Errorf("none of the other metadata servers reaches a leader, so nothing was changed: %s", restoreFirst)
	}
	asking, done := context.WithTimeout(ctx, s.Timeout)
	defer done()
	reply, err := others.ListServers(asking, client.ListServersRequest{})
	if err != nil {
		return nil, fmt.Errorf("ask the leader for its servers: %w", err)
	}

	owner, _ := role.ServerOwner(ctx, s.dir()) // a damaged directory names no cluster
	switch {
	case owner.Cluster != uuid.Nil && owner.Cluster.String() != reply.Cluster:
		return nil, fmt.Errorf("this server belongs to cluster %s, but the leader to cluster %s, so nothing was changed: run localsnap doctor", owner.Cluster, reply.Cluster)
	case slices.ContainsFunc(reply.Servers, s.isSelf):
		return nil, fmt.Errorf("server %s is already a member of the cluster, so nothing was changed: if it does not work, run localsnap doctor", s.id())
	case !reply.Restored:
		return nil, errors.New("the cluster has a leader and was not restored, so nothing was changed: run localsnap doctor")
	}
	return reply.Servers, nil
}

// emptyDirectory leaves the node stopped, with an empty directory for its server, and with the addresses of the members.
func (s *Server) emptyDirectory(ctx context.Context, members []client.Server) (aside string, err error) {
	earlier, err := s.finishInterrupted(ctx)
	if err != nil {
		return "", err
	}
	if err := s.stop(ctx); err != nil {
		return "", err
	}

	// The node may know only the members of an earlier restore.
	var addresses []string
	for _, m := range members {
		addresses = append(addresses, m.Address)
	}
	if err := role.TeachServers(s.Node.Dir, addresses); err != nil {
		return "", err
	}

	if _, err := s.files.Stage(); err != nil {
		return "", err
	}
	if aside, err = s.replaceFiles(); aside == "" {
		aside = earlier
	}
	return aside, err
}
