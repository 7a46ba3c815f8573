package fsm

import (
	"strings"
	"testing"

	"github.com/google/uuid"
)

const moveEpoch = 1000 * runLease

func (m *mover) queue() {
	m.do(BeginMove{Path: "/v", Pool: "fast", Mover: uuid.New(), ByNodes: true, Time: moveEpoch})
}

// claim reports whether a node gets the move at a time. If so, m continues as that node.
func (m *mover) claim(now uint64) bool {
	v := m.do(ClaimMove{Node: "n", Mover: uuid.New(), Time: now}).(Volume)
	if v.Move != nil {
		m.Mover = v.Move.Mover
	}
	return v.Move != nil
}

func (m *mover) view(look func(*State)) {
	if err := m.f.View(func(s *State) error { look(s); return nil }); err != nil {
		m.Fatal(err)
	}
}

func TestMoveLease(t *testing.T) {
	t.Parallel()
	m := newMover(t)
	m.queue()
	if !m.claim(moveEpoch) {
		t.Fatal("no node can claim a queued move")
	}
	first := m.MoveRun
	m.queue() // a second command only waits
	m.do(RenewMove{MoveRun: first, Time: moveEpoch + runLease/2})
	if m.claim(moveEpoch + runLease) {
		t.Error("a node has claimed a move whose lease was renewed")
	}
	if !m.claim(moveEpoch + 2*runLease) {
		t.Fatal("no node can claim a move whose lease has lapsed")
	}
	refused(t, m.f, RenewMove{MoveRun: first}, NotExist)
	m.do(StopMove{Target: first.Target, Mover: first.Mover, MoveEnd: MoveEnd{Stopped: true, Failure: "late"}})
	m.do(StopMove{Target: m.Target, Mover: m.Mover})
	if !m.claim(moveEpoch + 2*runLease) {
		t.Fatal("no node can claim a released move")
	}
	m.round()
	m.do(SwapMove{MoveRun: m.MoveRun, Time: moveEpoch})
	m.view(func(s *State) {
		if events := s.Events(); len(events) != 1 || !strings.Contains(events[0].Do, "cluster backup") {
			t.Errorf("events after the swap: %+v", events)
		}
	})
}

func TestMovesThatNodesLeaveAlone(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		change func(*mover)
		want   MoveState
	}{
		"a command has taken it over": {func(m *mover) { m.begin("fast") }, MoveStopped},
		"stopped":                     {func(m *mover) { m.do(StopMove{Target: m.Target, MoveEnd: MoveEnd{Stopped: true}}) }, MoveStopped},
		"failed":                      {func(m *mover) { m.do(StopMove{Target: m.Target, MoveEnd: MoveEnd{Stopped: true, Failure: "full"}}) }, MoveFailed},
		"in restored metadata":        {func(m *mover) { m.do(Revive{Time: 1 << 50, Chunkservers: 3}) }, MoveStopped},
		"its nodes keep dying": {func(m *mover) {
			for i := range uint64(maxAttempts) {
				m.claim(moveEpoch + (i+1)*runLease)
			}
		}, MoveFailed},
	} {
		t.Run(name, func(t *testing.T) {
			m := newMover(t)
			m.queue()
			m.claim(moveEpoch)
			run := m.MoveRun
			c.change(m)
			const later = 2 * moveEpoch
			if m.claim(later) {
				t.Error("a node has claimed the move")
			}
			m.view(func(s *State) {
				if got := s.MoveState(s.volume(m.source).Move, later); got != c.want {
					t.Errorf("the move is %s, want %s", got, c.want)
				}
				if _, err := s.MoveSource(run); err == nil {
					t.Error("the node's mover may continue")
				}
			})
		})
	}
}
