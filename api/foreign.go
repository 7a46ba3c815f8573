package api

import (
	"net/http"
	"strings"

	"github.com/google/uuid"

	"github.com/localsnap/localsnap/api/internal/apierror"
	"github.com/localsnap/localsnap/chunkserver/inventory"
	"github.com/localsnap/localsnap/fsm"
)

// refuseForeign returns a handler that refuses the requests which name another cluster, as those of a node or of a
// load balancer can. The refusal makes the sender try its next server.
func (s *service) refuseForeign(h http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		named := r.Header.Get(inventory.HeaderCluster)
		if named == "" {
			h.ServeHTTP(w, r)
			return
		}

		own := s.clusterID()
		balancerRepeats := r.Header.Get(headerBalancerRepeats) != ""
		switch {
		case strings.EqualFold(own, named):
			h.ServeHTTP(w, r)
		case balancerRepeats: // also if this server has no cluster yet, because it may be founding one
			s.handBack()
		case own == "":
			h.ServeHTTP(w, r)
		default:
			refusal := apierror.NoEffect("this server belongs to cluster %s, but the request is for cluster %.40q: run localsnap doctor", own, named)
			s.nameCluster(w.Header())
			s.answer(w, http.StatusServiceUnavailable, requestID(r), "", nil, refusal)
		}
	})
}

// nameCluster adds the ID of this server's cluster to a reply, if the server knows it.
func (s *service) nameCluster(header http.Header) {
	if id := s.clusterID(); id != "" {
		header.Set(inventory.HeaderCluster, id)
	}
}

// clusterID returns the ID of this server's cluster, or "" if it knows none yet.
func (s *service) clusterID() (id string) {
	if known := s.cluster.Load(); known != nil {
		return *known
	}

	_ = s.metadata.ReadLocal(func(state *fsm.State) error { // a request fails by itself on an unreadable state
		if own := state.Settings().Cluster; own != uuid.Nil {
			id = own.String()
			s.cluster.Store(&id)
		}
		return nil
	})
	return id
}
