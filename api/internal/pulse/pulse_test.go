package pulse

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/localsnap/localsnap/internal/timebudget"
)

// A fakeNetwork has a leader, and the peers "a" and "b".
type fakeNetwork struct {
	mu     sync.Mutex
	answer *Answer         // nil if the leader is silent
	steady map[string]bool // of the peers that answer
}

func (n *fakeNetwork) set(answer *Answer, steady map[string]bool) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.answer, n.steady = answer, steady
}

func (n *fakeNetwork) AskLeader(context.Context) (Answer, error) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.answer == nil {
		return Answer{}, errors.New("no route")
	}
	return *n.answer, nil
}

func (n *fakeNetwork) Peers() []string { return []string{"a", "b"} }

func (n *fakeNetwork) AskPeer(ctx context.Context, address string) (bool, error) {
	n.mu.Lock()
	steady, answers := n.steady[address]
	n.mu.Unlock()
	if !answers {
		<-ctx.Done()
		return false, ctx.Err()
	}
	return steady, nil
}

// start runs a monitor until it has a steady pulse with the number 10.
func start(t *testing.T, reset func()) (*Monitor, *fakeNetwork) {
	network := &fakeNetwork{answer: &Answer{Next: 10}}
	m := New(network, timebudget.Request, reset)
	var running sync.WaitGroup
	running.Go(func() { m.Run(t.Context()) })
	t.Cleanup(running.Wait)

	pass(timebudget.PulsePeriod)
	return m, network
}

// pass lets virtual time pass.
func pass(d time.Duration) {
	time.Sleep(d)
	synctest.Wait()
}

const held = -1

// handBackTime returns how long the server keeps a request, or held if it keeps it until its deadline.
func handBackTime(m *Monitor, id string) time.Duration {
	began, handedBack := time.Now(), make(chan struct{})
	defer m.Watch(id, func() { close(handedBack) })()
	select {
	case <-handedBack:
		return time.Since(began)
	case <-time.After(timebudget.Request):
		return held
	}
}

func TestServerWithAPulseKeepsItsRequests(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m, network := start(t, nil)
		network.set(&Answer{Next: 10}, map[string]bool{"a": true})
		if took := handBackTime(m, "id"); took != held || !m.Ready() || !m.Steady() || m.Lost() {
			t.Errorf("the request was handed back after %v; ready: %t, steady: %t", took, m.Ready(), m.Steady())
		}
	})
}

func TestCutOffServerHandsEverythingBack(t *testing.T) {
	const id = "id"
	synctest.Test(t, func(t *testing.T) {
		m, network := start(t, nil)
		network.set(nil, map[string]bool{"a": true})
		if took := handBackTime(m, id); took != timebudget.PulseTimeout {
			t.Errorf("the first copy of %s was handed back after %v", id, took)
		}

		pass(timebudget.Request)
		if took := handBackTime(m, id); took != 0 || m.Ready() {
			t.Errorf("a later copy of %s was handed back after %v; ready: %t", id, took, m.Ready())
		}

		network.set(&Answer{Next: 10}, nil)
		pass(timebudget.PulsePeriod)
		if took := handBackTime(m, id); took != held || !m.Ready() {
			t.Errorf("after the cut, %s was handed back after %v; ready: %t", id, took, m.Ready())
		}
	})
}

func TestElectionUsesNoAttempt(t *testing.T) {
	const id = "id"
	synctest.Test(t, func(t *testing.T) {
		m, network := start(t, nil)
		network.set(nil, map[string]bool{"a": false})
		if took := handBackTime(m, id); took != held {
			t.Errorf("%s was handed back after %v", id, took)
		}
	})
}

func TestIsolatedServerHandsEachRequestBackOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m, network := start(t, nil)
		network.set(nil, nil)
		if took := handBackTime(m, "first"); took == held || took > 2*timebudget.PulseTimeout {
			t.Errorf("the first copy was handed back after %v", took)
		}
		if took := handBackTime(m, "first"); took != held {
			t.Errorf("the second copy was handed back after %v", took)
		}
		if took := handBackTime(m, "second"); took != 0 || m.Ready() {
			t.Errorf("another request was handed back after %v; ready: %t", took, m.Ready())
		}

		for i := range 2 * maxTried {
			handBackTime(m, fmt.Sprint(i))
		}
		if len(m.tried) > maxTried || len(m.watched) != 0 {
			t.Errorf("the monitor has %d IDs and %d requests", len(m.tried), len(m.watched))
		}
	})
}

// A peer that still counts its dead leader's last answer must not look like one with a leader.
func TestPulseIsSteadyOnlyWhileTheLeaderAnswers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m, network := start(t, nil)
		network.set(nil, nil)
		pass(timebudget.PulsePeriod)
		if m.Steady() || m.Lost() || !m.Ready() {
			t.Errorf("after a failed question, steady: %t, lost: %t, ready: %t", m.Steady(), m.Lost(), m.Ready())
		}

		network.set(&Answer{Next: 10}, nil)
		pass(leaderPoll)
		if m.Steady() {
			t.Error("one answer makes the pulse steady")
		}
	})
}

func TestBirths(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var resets atomic.Int32
		var m *Monitor
		m, network := start(t, func() {
			if m.birth > 30 {
				t.Errorf("the birth is %d before the reset", m.birth)
			}
			resets.Add(1)
		})

		for _, step := range []struct {
			answer Answer
			birth  uint64
			resets int32
		}{
			{Answer{Next: 20}, 10, 0},
			{Answer{Next: 30, Dropped: 19}, 20, 0},
			{Answer{}, 20, 0},
			{Answer{Next: 900, Dropped: 30}, 900, 1},
			{Answer{Next: 910, Dropped: 40}, 900, 1},
			{Answer{Next: 5}, 910, 1}, // a restored cluster begins again
			{Answer{Next: 6}, 5, 1},
		} {
			network.set(&step.answer, nil)
			pass(timebudget.PulsePeriod)
			if m.Birth() != step.birth || resets.Load() != step.resets {
				t.Errorf("after %+v, the birth is %d, with %d resets", step.answer, m.Birth(), resets.Load())
			}
		}
	})
}
