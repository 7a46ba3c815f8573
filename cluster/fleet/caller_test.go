package fleet_test

import (
	"errors"
	"slices"
	"time"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/replica"
	"github.com/localsnap/localsnap/chunkserver/wire"
	"github.com/localsnap/localsnap/fsm"
)

// A caller asks the primary of a copyset for one thing after the other.
type caller struct {
	w       *world
	copyset chunk.CopysetID
	asked   time.Duration // when it began to wait for an answer; -1: it doesn't
	request int           // counts what it wants
	unheard bool          // it was given up to wait for an answer: what was asked may yet be done

	at    *chunkserver // the chunkserver being asked, or nil
	under *attempt     // what is in flight there
	since time.Duration
}

// patrol has callers ask again who get no answer.
func (w *world) patrol() {
	for _, c := range w.callers {
		if c.under != nil && w.now-c.since > 15*time.Second {
			if c.misdirected() {
				w.stir() // its retry is a chore too
			}
			c.under.lost()
		}
	}
	w.chore(5*time.Second, w.patrol)
}

// learn makes callers abandon chunkservers that are no longer primaries, as gateways do.
func (w *world) learn(copysets []chunk.Copyset, addresses map[chunk.ChunkserverID]string) {
	w.known, w.addresses = copysets, addresses
	for _, c := range w.callers {
		if c.under != nil && !slices.ContainsFunc(copysets, func(config chunk.Copyset) bool { return addresses[config.Primary] == c.at.address }) {
			c.under.lost()
		}
	}
}

// misdirected reports whether a caller waits for a former primary. Its timeout is a chore, which a lull would delay.
func (c *caller) misdirected() bool {
	return c.under != nil && int(c.copyset) < len(c.w.known) && c.at.address != c.w.addresses[c.w.known[c.copyset].Primary]
}

// rest notes that the caller has what it wanted, or wants it no more.
func (c *caller) rest() {
	c.request++
	c.asked, c.at, c.under, c.unheard = -1, nil, nil, false
}

// primary returns the copyset at its primary, if that can be asked.
func (c *caller) primary() *shell {
	if int(c.copyset) >= len(c.w.known) {
		return nil
	}
	cs := c.w.listener(c.w.addresses[c.w.known[c.copyset].Primary])
	if cs == nil || !cs.welcomes(wire.Hello{Role: wire.RoleGateway, Cluster: c.w.cluster}) {
		return nil
	}
	return cs.cores[c.copyset]
}

// An attempt is one request for what a caller wants.
type attempt struct {
	caller  *caller
	request int
	pause   time.Duration // until the next one, if that has to be
	ask     func(*shell, *attempt)
	done    func(error)
	over    bool
}

// try has something asked of the primary, and again if there is no answer or a refusal
// that will pass.
func (c *caller) try(pause time.Duration, ask func(*shell, *attempt), done func(error)) {
	a := &attempt{caller: c, request: c.request, pause: pause, ask: ask, done: done}
	s := c.primary()
	if s == nil {
		a.again()
		return
	}
	c.under, c.at, c.since = a, s.cs, c.w.now // the connection ends with the process
	ask(s, a)
}

// submit passes an operation to the primary s. Like the coordinator, it first records a fence that
// current members would miss.
func (a *attempt) submit(s *shell, op *chunk.Op) {
	if config := s.core.Config(); op.Kind == chunk.OpFence && config.HasCurrent() {
		record := fsm.RecordFence{Copyset: config.ID, Epoch: config.Epoch, Fence: chunk.Fence{Volume: op.Ref.Volume, Token: op.Token}}
		if _, err := a.caller.w.apply(record); err != nil {
			a.again()
			return
		}
	}
	ticket := s.ticket(func(r replica.Reply) { a.answer(r.Err) })
	s.step(replica.Submit{Ticket: ticket, Epoch: s.core.Config().Epoch, Op: *op})
}

func (a *attempt) answer(err error) {
	switch {
	case a.over || a.caller.request != a.request:
	case errors.Is(err, chunk.ErrStaleEpoch), errors.Is(err, chunk.ErrNotReady):
		a.again()
	default:
		a.over = true
		a.done(err)
	}
}

// lost notes that no answer will come.
func (a *attempt) lost() {
	a.caller.unheard = true
	a.again()
}

func (a *attempt) again() {
	if a.over {
		return
	}
	c := a.caller
	a.over, c.at, c.under = true, nil, nil
	c.w.chore(c.w.between(a.pause, 2*a.pause), func() {
		if c.request == a.request {
			c.try(min(2*a.pause, time.Second), a.ask, a.done)
		}
	})
}

// submit has an operation committed that takes no room, however long that takes.
func (c *caller) submit(op chunk.Op, done func()) {
	c.try(20*time.Millisecond, func(s *shell, a *attempt) { a.submit(s, &op) }, func(err error) {
		if err != nil {
			c.w.fail(serving, "%v in copyset %d is answered with %v", op.Kind, c.copyset, err)
		}
		c.rest()
		done()
	})
}
