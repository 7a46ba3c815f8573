package pulse

import (
	"context"
	"hash/maphash"
	"sync"
	"time"

	"github.com/localsnap/localsnap/internal/sleep"
	"github.com/localsnap/localsnap/internal/timebudget"
)

// A server hands a request back by closing its connection. The load balancer then repeats the request on another
// server, but it has only a few attempts. So a server without a pulse hands a request back only if another server
// may do better:
//
//   - If a peer has a pulse, this server is cut off. It hands back every request.
//   - If the peers that answer have no pulse either, there is an election or no quorum. The server holds its requests,
//     until there is a leader or it must explain why there is none.
//   - If no peer answers, the server cannot tell these cases apart. It hands each request back once, and holds the
//     next copy of it.

// maxTried bounds Monitor.tried. If the server forgets an ID, it merely hands that request back once more.
const maxTried = 1 << 14

var idSeed = maphash.MakeSeed()

// peerState is the result of a survey of the peers.
type peerState int

const (
	peersUnknown   peerState = iota // no survey has ended since the last pulse
	peersSilent                     // no peer answers
	peersPulseless                  // some answer, and none has a pulse
	peerSteady                      // a peer has a pulse
)

// A request is a request in flight that its balancer would repeat.
type request struct {
	id       string
	handBack func()
}

// Watch calls handBack, at once or later, if the server should hand back the request with a balancer's ID. handBack
// must not block. The caller must call stop when the request has ended.
func (m *Monitor) Watch(id string, handBack func()) (stop func()) {
	r := &request{id: id, handBack: handBack}

	m.mu.Lock()
	defer m.mu.Unlock()
	m.watched[r] = true
	m.reviewLocked(r)

	return func() {
		m.mu.Lock()
		defer m.mu.Unlock()
		delete(m.watched, r)
	}
}

// reviewLocked hands a request back if the rules say so.
func (m *Monitor) reviewLocked(r *request) {
	silence := m.silenceLocked()
	if silence < timebudget.PulseTimeout {
		return
	}

	var handsBack bool
	switch {
	case m.peers == peerSteady:
		handsBack = true
	case m.peers != peersSilent:
	default:
		handsBack = m.firstTryLocked(r.id)
	}

	if handsBack {
		delete(m.watched, r)
		r.handBack()
	}
}

// firstTryLocked records an ID, and reports whether it is new.
func (m *Monitor) firstTryLocked(id string) bool {
	hash := maphash.String(idSeed, id)
	if m.tried[hash] {
		return false
	}

	if len(m.tried) >= maxTried {
		clear(m.tried)
	}
	m.tried[hash] = true
	return true
}

// surveyPeers asks the peers while the pulse is late, and reviews the requests after each survey, until ctx ends.
// It begins before the pulse counts as lost, so that the first result is there in time.
func (m *Monitor) surveyPeers(ctx context.Context) {
	for sleep.For(ctx, sleep.UntilNext(timebudget.PulsePeriod)) == nil {
		m.mu.Lock()
		last, late := m.last, m.silenceLocked() >= timebudget.PulseTimeout-timebudget.PulsePeriod
		m.mu.Unlock()
		if late {
			m.recordSurvey(last, m.survey(ctx))
		}
	}
}

// recordSurvey acts on the result of a survey, unless the server has had a pulse after the one at the time last.
func (m *Monitor) recordSurvey(last time.Time, result peerState) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if !m.last.Equal(last) {
		return
	}

	m.peers = result
	for r := range m.watched {
		m.reviewLocked(r)
	}
}

// survey asks all peers at once. It returns as soon as one has a pulse.
func (m *Monitor) survey(ctx context.Context) peerState {
	addresses := m.network.Peers()
	if len(addresses) == 0 {
		return peersPulseless // the balancer has no other server either
	}

	var questions sync.WaitGroup
	defer questions.Wait()
	ctx, cancel := context.WithTimeout(ctx, surveyTimeout)
	defer cancel()

	answers := make(chan peerState, len(addresses))
	for _, address := range addresses {
		questions.Go(func() { answers <- m.askPeer(ctx, address) })
	}

	best := peersSilent
	for range addresses {
		best = max(best, <-answers)
		if best == peerSteady {
			break
		}
	}
	return best
}

func (m *Monitor) askPeer(ctx context.Context, address string) peerState {
	switch steady, err := m.network.AskPeer(ctx, address); {
	case err != nil:
		return peersSilent
	case steady:
		return peerSteady
	}
	return peersPulseless
}
