package api

import (
	"net/http"

	"github.com/google/uuid"

	"github.com/localsnap/localsnap/api/internal/apierror"
	"github.com/localsnap/localsnap/fsm"
	"github.com/localsnap/localsnap/internal/inventory"
)

// refuseForeign returns a handler that refuses the requests of another cluster's nodes. The refusal has code -4, so
// such a node tries its next server.
func (s *service) refuseForeign(h http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if err := s.checkCluster(r.Header.Get(inventory.HeaderCluster)); err != nil {
			s.answer(w, http.StatusServiceUnavailable, requestID(r), "", nil, err)
			return
		}
		h.ServeHTTP(w, r)
	})
}

// checkCluster returns an error if a request names a cluster, and this server is known to belong to another.
func (s *service) checkCluster(named string) error {
	if named == "" {
		return nil
	}

	var own uuid.UUID
	_ = s.metadata.ReadLocal(func(state *fsm.State) error { // the request itself fails on an unreadable state
		own = state.Settings().Cluster
		return nil
	})
	if own == uuid.Nil || own.String() == named {
		return nil
	}
	return apierror.NoEffect("this server belongs to cluster %s, but the node to %.40q: run localsnap doctor", own, named)
}
