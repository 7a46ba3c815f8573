// Package pulse lets a metadata server find out whether it can serve requests. A few times a second, the server asks
// the leader on the route that forwarded requests take. The leader's answers are the server's pulse. The comment of
// package api explains its uses: readiness, births, and handing requests back (handback.go).
//
// A paused machine finds requests in its sockets when it wakes, and may read them only after its next pulse. Those
// requests must not get the new number, if the leader has dropped the receipts of their repeats. So an answer also has
// the highest dropped number. If that has reached the server's own number, the server first ends its connections.
package pulse

import (
	"context"
	"errors"
	"sync"
	"time"

	"github.com/localsnap/localsnap/internal/sleep"
	"github.com/localsnap/localsnap/internal/timebudget"
)

const (
	// askTimeout bounds one question to the leader. A late answer is still a pulse, so a slow leader leaves all
	// servers ready.
	askTimeout = 8 * timebudget.PulsePeriod
	// surveyTimeout bounds the questions to the peers.
	surveyTimeout = 4 * timebudget.PulsePeriod
	// leaderPoll is how often a server that knows no leader looks for one.
	leaderPoll = 20 * time.Millisecond
)

// ErrNoLeader is the error of [Network.AskLeader] if the server knows no leader.
var ErrNoLeader = errors.New("no leader is known")

// An Answer has the leader's values of fsm.State.ReceiptNumbers. They are 0 if the leader has none.
type Answer struct{ Next, Dropped uint64 }

// Network is a server's access to the other servers.
type Network interface {
	// AskLeader asks the leader, which may be this server. It returns early if the leader changes.
	AskLeader(context.Context) (Answer, error)
	// Peers returns the addresses of the other servers.
	Peers() []string
	// AskPeer returns the result of a peer's [Monitor.Steady]. It fails if that peer cannot tell.
	AskPeer(ctx context.Context, address string) (steady bool, err error)
}

// A Monitor keeps the pulse of one server.
type Monitor struct {
	network   Network
	readyTime time.Duration
	reset     func()

	mu      sync.Mutex
	last    time.Time // of the latest answer; zero before the first
	failure error     // of the latest question
	streak  int       // the answers since a question has failed
	learned uint64    // the latest Answer.Next
	birth   uint64    // the one before learned
	peers   peerState
	watched map[*request]bool
	tried   map[uint64]bool // hashes of the IDs that were handed back while no peer answered
}

// New returns a monitor. The server stays ready for readyTime after its last pulse. The function reset must ensure that
// the server executes no request that has reached its machine so far.
func New(network Network, readyTime time.Duration, reset func()) *Monitor {
	return &Monitor{network: network, readyTime: readyTime, reset: reset, watched: make(map[*request]bool), tried: make(map[uint64]bool)}
}

// Run keeps the pulse until ctx ends.
func (m *Monitor) Run(ctx context.Context) {
	var surveys sync.WaitGroup
	defer surveys.Wait()
	surveys.Go(func() { m.surveyPeers(ctx) })

	retries := sleep.Backoff{Min: leaderPoll, Max: timebudget.PulsePeriod}
	for {
		pause := timebudget.PulsePeriod
		switch err := m.beat(ctx); {
		case errors.Is(err, ErrNoLeader):
			pause = leaderPoll
			retries.Reset()
		case err != nil:
			pause = retries.Next()
		default:
			retries.Reset()
		}

		if sleep.For(ctx, pause) != nil {
			return
		}
	}
}

// beat asks the leader once, and records the result.
func (m *Monitor) beat(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, askTimeout)
	defer cancel()
	answer, err := m.network.AskLeader(ctx)

	m.mu.Lock()
	defer m.mu.Unlock()
	m.failure = err
	if err != nil {
		m.streak = 0
		return err
	}

	m.last, m.peers = time.Now(), peersUnknown
	m.streak++
	clear(m.tried)
	m.learnLocked(answer)
	return nil
}

// learnLocked adopts the leader's number. The birth follows one pulse later. So a woken server has that long to read
// its sockets, in case that the leader drops the receipts just after it has answered.
func (m *Monitor) learnLocked(answer Answer) {
	switch {
	case answer.Next == 0:
		return
	case m.learned == 0:
		m.birth = answer.Next
	case answer.Dropped >= m.learned:
		m.reset() // mu is held, so that no request on a new connection gets the old birth
		m.birth = answer.Next
	default:
		m.birth = m.learned
	}
	m.learned = answer.Next
}

// Birth returns the birth of a request that the server has just read, or 0 if it has learned no number yet. The caller
// must afterward check that no reset has ended the request's connection.
func (m *Monitor) Birth() uint64 {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.birth
}

// Ready reports whether the server has had a pulse within its readyTime.
func (m *Monitor) Ready() bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.silenceLocked() < m.readyTime
}

// Lost reports whether the server has had no pulse for timebudget.PulseTimeout.
func (m *Monitor) Lost() bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.silenceLocked() >= timebudget.PulseTimeout
}

// Failure returns the error of the latest question to the leader, or nil if the leader has answered it.
func (m *Monitor) Failure() error {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.failure
}

// Steady reports whether the server has a pulse, for its peers. It needs two answers in a row, and a recent one. All
// servers lose and regain their pulse at slightly different times, and an election must not look like a partition.
func (m *Monitor) Steady() bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.streak >= 2 && m.silenceLocked() < 2*timebudget.PulsePeriod
}

// silenceLocked returns the time since the last pulse. Before the first one, that is the longest time.Duration.
func (m *Monitor) silenceLocked() time.Duration { return time.Since(m.last) }
