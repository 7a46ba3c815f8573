package role

import (
	"context"
	"crypto/x509"
	"errors"
	"net/http"
	"slices"
	"time"

	"github.com/google/uuid"

	"github.com/localsnap/localsnap/chunkserver/inventory"
	"github.com/localsnap/localsnap/cluster"
	"github.com/localsnap/localsnap/cluster/address"
	"github.com/localsnap/localsnap/internal/sleep"
)

// A server that first starts without Join creates a cluster. If the operator adds Join later, the server stays in that
// cluster, because only an empty directory can join. It keeps running, since its cluster may have volumes by then.

// watchJoin reports to the log and to doctor if Join names a server of another cluster. It returns when ctx ends, or
// once Join names another member of this server's cluster.
func (s *Server) watchJoin(ctx context.Context) {
	named := slices.DeleteFunc(address.Texts(s.Join), func(at string) bool { return at == s.node.Self().API })
	isNamed := func(member cluster.Server) bool { return slices.Contains(named, member.API) }
	defer s.node.SetForeignJoin("")

	pauses := sleep.Backoff{Min: time.Second, Max: time.Minute}
	for reported := ""; len(named) > 0 && sleep.For(ctx, pauses.Next()) == nil; {
		if slices.ContainsFunc(s.node.Servers(), isNamed) {
			return
		}

		at, other := s.findForeign(ctx, named)
		if at != "" && at != reported {
			s.log.Warn("the servers to join belong to another cluster, and this server stays in its own: "+
				"to join them, save this cluster's volumes, stop this server, and start it with an empty directory; to stay, stop naming them",
				"at", at, "their_cluster", other, "own_cluster", s.node.Cluster(), "dir", s.Dir)
		}
		s.node.SetForeignJoin(at)
		reported = at
	}
}

// findForeign returns the first of some API addresses at which a server of another cluster responds, and that cluster
// as the log names it. The address is empty if there is none.
func (s *Server) findForeign(ctx context.Context, addresses []string) (at, other string) {
	own := s.node.Cluster()
	if own == uuid.Nil {
		return "", ""
	}

	for _, at := range addresses {
		id, err := s.askCluster(ctx, at)
		if errors.As(err, new(x509.UnknownAuthorityError)) {
			return at, "unknown, because it has another CA"
		}
		if id != uuid.Nil && id != own {
			return at, id.String()
		}
	}
	return "", ""
}

// askCluster returns the cluster of the server at an API address, or uuid.Nil if that server names none. It uses the
// health check, which needs no leader.
func (s *Server) askCluster(ctx context.Context, at string) (uuid.UUID, error) {
	ctx, cancel := context.WithTimeout(ctx, joinTimeout)
	defer cancel()
	request, err := http.NewRequestWithContext(ctx, http.MethodHead, "http://"+at+"/healthz", nil)
	if err != nil {
		return uuid.Nil, err
	}
	request.Close = true

	reply, err := s.others.HTTP.Do(request)
	if err != nil {
		return uuid.Nil, err
	}
	defer reply.Body.Close()
	id, _ := uuid.Parse(reply.Header.Get(inventory.HeaderCluster)) // a server that is starting has no cluster yet
	return id, nil
}
