package api

import (
	"context"
	"maps"
	"net"
	"net/http"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/localsnap/localsnap/chunkserver/inventory"
)

// A load balancer whose list is out of date checks only some of the servers. So each server remembers the machines that
// keep checking its health. If a request for /healthz comes through one of them with inventory.HeaderUnchecked,
// the server reports the peers that this machine omits.

const (
	// A machine counts as a checker if it has sent minChecks health checks, with no pause of checkPause since the first.
	minChecks  = 3
	checkPause = 10 * time.Second
	// maxCheckers bounds the machines that a server remembers.
	maxCheckers = 256
	// surveyTimeout bounds the wait for the peers' lists.
	surveyTimeout = time.Second
)

// checkersRoute returns a server's checkers.
var checkersRoute = peerRoute[struct{}, checkerList]{"/servers/checkers", func(d *dataService, _ context.Context, _ struct{}) (checkerList, error) {
	return d.api.checkers.list(), nil
}}

// A checkerList has the IP addresses of the machines that keep checking one server.
type checkerList struct {
	Addresses []string
	Complete  bool // the server has run long enough to have seen them all
}

// A checkerLog records the health checks of one server.
type checkerLog struct {
	began time.Time

	mu     sync.Mutex
	series map[string]checkSeries // by IP address
}

type checkSeries struct {
	count int
	last  time.Time
}

func newCheckerLog() *checkerLog {
	return &checkerLog{began: time.Now(), series: make(map[string]checkSeries)}
}

func senderIP(r *http.Request) string {
	ip, _, _ := net.SplitHostPort(r.RemoteAddr) // it is empty for a Unix socket
	return ip
}

// note records a health check, unless it is a client's request that a balancer has passed on.
func (l *checkerLog) note(r *http.Request) {
	if r.Header.Get(headerBalancerRepeats) != "" {
		return
	}

	l.mu.Lock()
	defer l.mu.Unlock()
	l.forgetLocked()
	series, known := l.series[senderIP(r)]
	if known || len(l.series) < maxCheckers {
		l.series[senderIP(r)] = checkSeries{series.count + 1, time.Now()}
	}
}

func (l *checkerLog) forgetLocked() {
	maps.DeleteFunc(l.series, func(_ string, s checkSeries) bool { return time.Since(s.last) >= checkPause })
}

func (l *checkerLog) list() checkerList {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.forgetLocked()

	list := checkerList{Complete: time.Since(l.began) >= checkPause}
	for address, series := range l.series {
		if series.count >= minChecks {
			list.Addresses = append(list.Addresses, address)
		}
	}
	return list
}

// omits reports whether a peer's list proves that a balancer does not check it. own is the list of a server that the
// balancer checks. A checker that only the peer knows may be the same balancer, on another network.
func (peer checkerList) omits(balancer string, own checkerList) bool {
	mayBeBalancer := func(address string) bool { return address == balancer || !slices.Contains(own.Addresses, address) }
	return peer.Complete && !slices.ContainsFunc(peer.Addresses, mayBeBalancer)
}

// tellUnchecked adds the peers that the balancer of r omits to the reply, if r asks for them.
func (s *service) tellUnchecked(header http.Header, r *http.Request) {
	asks := r.Header.Get(inventory.HeaderUnchecked) == "?" && r.Header.Get(headerBalancerRepeats) != ""
	if !asks {
		return
	}
	balancer, own := senderIP(r), s.checkers.list()
	if !slices.Contains(own.Addresses, balancer) || !s.administersLocally(r) {
		return
	}

	ctx, cancel := context.WithTimeout(r.Context(), surveyTimeout)
	defer cancel()
	peers := pulseNetwork{api: s}.Peers()
	var surveys sync.WaitGroup
	for i, address := range peers {
		surveys.Go(func() {
			list, err := checkersRoute.call(ctx, s.data, address, struct{}{})
			if err != nil || !list.omits(balancer, own) { // other checks report a peer that is down
				peers[i] = ""
			}
		})
	}
	surveys.Wait()
	header.Set(inventory.HeaderUnchecked, strings.Join(slices.DeleteFunc(peers, func(address string) bool { return address == "" }), " "))
}
