package api

import (
	"fmt"
	"net/http"
	"time"

	"github.com/julienschmidt/httprouter"
)

// healthz answers as long as the process does.
func (s *service) healthz(w http.ResponseWriter, _ *http.Request, _ httprouter.Params) {
	fmt.Fprintln(w, "ok")
}

// readyz reports whether this server can serve requests. If its Metadata has a Ready method, the
// server is not ready while that returns an error. It stays ready during an election that is
// shorter than the request timeout, because it holds requests until there is a leader.
func (s *service) readyz(w http.ResponseWriter, _ *http.Request, _ httprouter.Params) {
	if m, ok := s.metadata.(interface{ Ready() error }); ok {
		if err := m.Ready(); err != nil {
			s.tell(w, false, err.Error())
			return
		}
	}
	if _, self, known := s.metadata.Leader(); self || known {
		now := time.Now()
		s.led.Store(&now)
	}
	led := s.led.Load()
	s.tell(w, led != nil && time.Since(*led) < s.timeout, "no leader has been known for some time")
}

// leader answers whether this server leads, for load balancers that would spare
// requests the way over a follower.
func (s *service) leader(w http.ResponseWriter, _ *http.Request, _ httprouter.Params) {
	_, self, _ := s.metadata.Leader()
	s.tell(w, self, "another server leads, or none")
}

// tell answers a load balancer. A server that is leaving answers "not found". HAProxy
// (disable-on-404) then sends it no more requests, but lets it finish those that it has. Any
// other error would break these off.
func (s *service) tell(w http.ResponseWriter, yes bool, why string) {
	switch {
	case s.isStopping(), closed(s.leaving):
		http.Error(w, "stopping", http.StatusNotFound)
	case !yes:
		http.Error(w, why, http.StatusServiceUnavailable)
	default:
		fmt.Fprintln(w, "ok")
	}
}
