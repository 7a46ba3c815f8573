package chunkserver

import (
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/replica"
	"github.com/localsnap/localsnap/chunkserver/turn"
	"github.com/localsnap/localsnap/chunkserver/wire"
)

// tickPeriod is the time between two replica.Ticks.
const tickPeriod = 250 * time.Millisecond

// copyset is the shell of one replica.Core: it feeds it events and carries
// out the effects of each before the next.
//
// mu is held while the store is waited for: for room in its queue, and for a
// promise to be durable. The store makes progress without mu, as its
// callbacks only leave word in durable and settled; so the wait ends.
//
// What a step has to send goes out at the end of the turn (package turn) of whoever has made
// it. The methods whose names end in Later leave it to their callers to end that.
type copyset struct {
	server *Server
	id     chunk.CopysetID

	serving atomic.Uint64 // the epoch in which this is the primary, or 0
	durable atomic.Uint64 // the last LSN that the store has reported, now or when it was opened
	settled turn.Task     // tells the core of that
	wake    chan struct{} // holds a token when settled found mu held

	members atomic.Pointer[[]chunk.Member] // if this chunkserver is one

	mu      sync.Mutex
	epoch   chunk.Epoch // as of which members are
	core    *replica.Core
	waiting map[replica.Ticket]func(replica.Reply)
	last    replica.Ticket
	halted  error       // why nothing is done any more, as chunk.ErrStopped
	told    wire.Report // what the leader was rung about

	pull    *pull      // what is under way to bring the copyset up to date, or nil
	merging *mergePlan // the chunk whose layers are being merged, or nil

	// links are the connections to the peers. A copyset changes over to a
	// new one as it tells its core of it, so that nothing is sent there
	// before.
	links map[chunk.ChunkserverID]*wire.Conn
}

func newCopyset(s *Server, state chunk.CopysetState) *copyset {
	c := &copyset{
		server:  s,
		id:      state.Copyset,
		wake:    make(chan struct{}, 1),
		core:    replica.New(s.id, s.incarnation, state),
		waiting: make(map[replica.Ticket]func(replica.Reply)),
		links:   make(map[chunk.ChunkserverID]*wire.Conn),
	}
	c.durable.Store(uint64(state.Last))
	c.settled.Do = c.tryMadeDurable
	return c
}

// run tells the core of time, and of what the store has made durable, until
// the server stops.
func (c *copyset) run() {
	tick := time.NewTicker(tickPeriod)
	defer tick.Stop()
	for {
		select {
		case <-c.wake:
			c.mu.Lock()
			c.madeDurable()
			c.mu.Unlock()
			turn.End()
		case <-tick.C:
			c.step(replica.Tick{})
			c.report()
		case <-c.server.ctx.Done():
			return
		}
	}
}

// tryMadeDurable is madeDurable for those who must not wait, the store's goroutine above all.
// If mu is held, maybe by somebody who waits for the store, it leaves that to run.
func (c *copyset) tryMadeDurable() {
	if c.mu.TryLock() {
		defer c.mu.Unlock()
		c.madeDurable()
		return
	}
	select {
	case c.wake <- struct{}{}:
	default:
	}
}

// madeDurable tells the core what the store has reported. Both are looked at under mu, which
// must be held: a reset may have put the history back in between. The core has nothing to
// journal then, so the store isn't waited for.
func (c *copyset) madeDurable() {
	if c.halted == nil {
		c.carryOut(c.core.Step(replica.Durable{LSN: chunk.LSN(c.durable.Load())}))
	}
}

// report has the leader told when there is something new about members.
func (c *copyset) report() {
	c.mu.Lock()
	defer c.mu.Unlock()
	if report := wire.ReportOf(c.core); !report.Equal(c.told) {
		c.told = report
		c.server.ring()
	}
}

// refusal is what a client is told instead of err. One that has missed a change of
// the configuration learns of it here, so it does not need the metadata leader to
// find the primary. mu must be held.
func (c *copyset) refusal(err error) error {
	if errors.Is(err, chunk.ErrStaleEpoch) {
		return wire.StaleEpoch(c.core.Config())
	}
	return err
}

// step takes in an event that needs no answer.
func (c *copyset) step(e replica.Event) error {
	defer turn.End()
	return c.stepLater(e)
}

func (c *copyset) stepLater(e replica.Event) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.halted != nil {
		return c.halted
	}
	c.carryOut(c.core.Step(e))
	return c.halted
}

// ask takes in the event that request makes of a ticket. answer is called
// once, under mu, now or later: it must not block.
func (c *copyset) ask(request func(replica.Ticket) replica.Event, answer func(replica.Reply)) replica.Ticket {
	defer turn.End()
	return c.askLater(request, answer)
}

func (c *copyset) askLater(request func(replica.Ticket) replica.Event, answer func(replica.Reply)) replica.Ticket {
	c.mu.Lock()
	defer c.mu.Unlock()
	ticket, ok := c.expect(answer)
	if ok {
		c.carryOut(c.core.Step(request(ticket)))
	}
	return ticket
}

// submitLater is askLater for an operation.
func (c *copyset) submitLater(e replica.Submit, answer func(replica.Reply)) {
	c.mu.Lock()
	defer c.mu.Unlock()
	ok := false
	if e.Ticket, ok = c.expect(answer); ok {
		c.carryOut(c.core.Step(e))
	}
}

// expect returns the ticket of a request that is to be answered. It reports false if that has been
// done, as the copyset has ended. mu must be held.
func (c *copyset) expect(answer func(replica.Reply)) (t replica.Ticket, ok bool) {
	c.last++
	if c.halted != nil {
		answer(replica.Reply{Err: c.halted})
		return c.last, false
	}
	c.waiting[c.last] = answer
	return c.last, true
}

// check returns why a request made under epoch can't be served, or nil.
func (c *copyset) check(epoch chunk.Epoch) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.halted != nil {
		return c.halted
	}
	return c.refusal(c.core.Check(epoch))
}

// decide is ask for what is answered within its step.
func (c *copyset) decide(request func(replica.Ticket) replica.Event) (err error) {
	c.ask(request, func(r replica.Reply) { err = r.Err })
	return err
}

// linked changes over to a new connection to a peer.
func (c *copyset) linked(id chunk.ChunkserverID, conn *wire.Conn) {
	defer turn.End()
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.halted != nil {
		return
	}
	c.links[id] = conn
	c.carryOut(c.core.Step(replica.PeerUp{Chunkserver: id}))
}

// carryOut does what the core has answered to an event. mu must be held. What there is to send goes out at the end of the
// turn.
func (c *copyset) carryOut(e replica.Effects) {
	c.serving.Store(uint64(c.core.Serving()))
	if c.core.Config().Epoch != c.epoch {
		c.configured()
	}
	if e.Promise != 0 || e.Trust {
		if err := c.promise(e.Promise, e.Trust); err != nil {
			c.halt(fmt.Errorf("promise epoch %d: %w", e.Promise, err))
			return
		}
	}
	if e.Drop {
		if err := c.drop(); err != nil {
			c.halt(fmt.Errorf("drop: %w", err))
			return
		}
	}
	if e.Reset != nil {
		if err := c.reset(e.Reset); err != nil {
			c.halt(fmt.Errorf("go on behind %d: %w", e.Reset.LSN, err))
			return
		}
	}
	if len(e.Journal) > 0 {
		if err := c.journal(e.Journal); err != nil {
			c.halt(fmt.Errorf("journal: %w", err))
			return
		}
		c.pull.journaled(e.Journal)
		c.merging.journaled(e.Journal)
	}
	for i := range e.Copies {
		copied := e.Copies[i] // the effects' room is used again
		if err := c.keep(&copied); err != nil {
			c.halt(fmt.Errorf("copy: %w", err))
			return
		}
	}
	for i := range e.Send {
		c.send(&e.Send[i])
	}
	for _, r := range e.Reply {
		answer := c.waiting[r.Ticket]
		delete(c.waiting, r.Ticket)
		answer(r)
	}
	if e.Commit != 0 {
		c.server.store.Committed(c.id, e.Commit)
	}
	for _, id := range e.Suspects {
		c.server.log.Error("member of copyset contradicts what it acknowledged", "copyset", c.id, "chunkserver", id)
	}
	c.follow()
}

// configured notes who the members are now. mu must be held.
func (c *copyset) configured() {
	config := c.core.Config()
	c.epoch = config.Epoch
	if config.Member(c.server.id) == nil {
		config.Members = nil
	}
	c.members.Store(&config.Members)
}

// promise returns when it is durable which epoch is promised, unless that is 0, and whether
// the member is in sync in the present one; and with that everything that was journaled before.
func (c *copyset) promise(epoch chunk.Epoch, inSync bool) error {
	store, ctx := c.server.store, c.server.ctx
	return awaitStore(func(done func(error)) error {
		switch {
		case !inSync:
			return store.Promise(ctx, c.id, epoch, done)
		case epoch == 0:
			return store.Trust(ctx, c.id, c.epoch, done)
		}
		if err := store.Trust(ctx, c.id, c.epoch, func(error) {}); err != nil {
			return err
		}
		return store.Promise(ctx, c.id, epoch, done) // done behind the other one
	})
}

// reset returns when the history goes on behind another end, durably. All that was
// journaled before has been reported then.
func (c *copyset) reset(r *replica.History) error {
	err := awaitStore(func(done func(error)) error {
		return c.server.store.Reset(c.server.ctx, c.id, r.LastEpoch, r.LSN, r.Tokens, done)
	})
	c.durable.Store(uint64(r.LSN))
	return err
}

// drop has the store forget what is here of the copyset, behind all that it has accepted.
// That can take seconds, and nobody waits for it. Everything that was journaled has been
// reported: the promise of the epoch came behind it, and ended the part of this member.
func (c *copyset) drop() error {
	c.durable.Store(0)
	return c.server.store.Drop(c.server.ctx, c.id, func(error) {}) // a store that fails ends the server
}

// awaitStore returns when the store has done something.
func awaitStore(do func(done func(error)) error) error {
	done := make(chan error, 1)
	if err := do(func(err error) { done <- err }); err != nil {
		return err
	}
	return <-done // the store answers in any case
}

// journal returns when the store has accepted the entries.
func (c *copyset) journal(entries []chunk.Entry) error {
	j, _ := journalings.Get().(*journaling)
	if j == nil {
		j = new(journaling)
		j.done = j.ended
	}
	j.of, j.last = c, entries[len(entries)-1].LSN
	return c.server.store.AppendLater(c.server.ctx, entries, j.done)
}

// journaling is something that the store has accepted and not reported. It is used again.
type journaling struct {
	of   *copyset
	last chunk.LSN
	done func(error) // ended, made once
}

var journalings sync.Pool

func (j *journaling) ended(err error) {
	c, last := j.of, j.last
	j.of = nil
	journalings.Put(j)
	if err != nil {
		return // the store has failed, which ends the server
	}
	c.durable.Store(uint64(last))
	turn.Later(&c.settled)
}

func (c *copyset) send(e *replica.Envelope) {
	if conn := c.links[e.To]; conn != nil {
		conn.TellLater(&e.Message)
	}
}

// halt ends the copyset, whose core is ahead of the store from now on, and
// with it the server. mu must be held.
func (c *copyset) halt(err error) {
	c.halted = fmt.Errorf("%w: copyset %d: %w", chunk.ErrStopped, c.id, err)
	c.serving.Store(0)
	for _, answer := range c.waiting {
		answer(replica.Reply{Err: c.halted})
	}
	clear(c.waiting)
	c.server.stop(c.halted)
}
