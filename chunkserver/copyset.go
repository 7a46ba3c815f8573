package chunkserver

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sync/semaphore"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/replica"
	"github.com/localsnap/localsnap/chunkserver/turn"
	"github.com/localsnap/localsnap/chunkserver/wire"
)

// copyset is the shell of one replica.Core. It feeds the core events, and executes the effects of
// each before the next.
//
// mu is held while waiting for space in the store's queue, or for a promise to become durable. This
// cannot deadlock: the store's callbacks only update durable and schedule settled, so the store
// makes progress without mu.
//
// Outgoing messages are flushed when the calling goroutine calls turn.End. Methods whose names end
// in Later leave that call to their callers.
type copyset struct {
	server *Server
	id     chunk.CopysetID

	serving     atomic.Uint64 // epoch in which this is the primary, or 0
	following   atomic.Uint64 // epoch in which this is an in-sync secondary, or 0
	durable     atomic.Uint64 // last LSN that the store reported durable, or had when opened
	durableTask turn.Task     // passes durable to the core
	wake        chan struct{} // signaled when settled found mu held

	members  atomic.Pointer[[]chunk.Member] // nil slice unless this chunkserver is a member
	standing standing                       // for the leader

	report atomic.Pointer[wire.Report] // the primary's, as of the last tick; nil if it is empty
	ticker *time.Ticker

	restoring     *semaphore.Weighted // held while index records are restored
	restoredBytes atomic.Uint64

	compareRequested atomic.Bool // see requestComparison

	mu      sync.Mutex
	epoch   chunk.Epoch // of members
	core    *replica.Core
	waiting map[replica.Ticket]func(replica.Reply)
	last    replica.Ticket
	halted  error // why the copyset stopped; wraps chunk.ErrStopped
	ticking bool  // ticker is running

	committed chunk.LSN // the commit point that the core last reported

	pull    *pull // resync in progress, or nil
	watches map[*watch]struct{}
	futile  map[chunk.ChunkserverID]futileRestore // the last one for each member that pulls

	// links holds the connections to peers. A copyset switches to a new connection in the same step
	// that sends PeerUp to its core, so nothing is sent on it earlier.
	links map[chunk.ChunkserverID]*wire.Conn
}

func newCopyset(s *Server, state chunk.CopysetState) *copyset {
	c := &copyset{
		server:    s,
		id:        state.Copyset,
		wake:      make(chan struct{}, 1),
		ticker:    stoppedTicker(),
		core:      replica.New(s.id, s.incarnation, state),
		restoring: semaphore.NewWeighted(1),
		watches:   make(map[*watch]struct{}),
		futile:    make(map[chunk.ChunkserverID]futileRestore),
		waiting:   make(map[replica.Ticket]func(replica.Reply)),
		links:     make(map[chunk.ChunkserverID]*wire.Conn),
	}
	c.core.MarkTerms()
	c.durable.Store(uint64(state.Last))
	c.standing.update(c.core)
	c.durableTask.Do = c.tryMadeDurable
	return c
}

// run delivers ticks and durability notifications to the core until the server stops.
func (c *copyset) run() {
	defer c.ticker.Stop()
	for {
		select {
		case <-c.wake:
			c.mu.Lock()
			c.madeDurable()
			c.mu.Unlock()
			turn.End()
		case <-c.ticker.C:
			c.tick()
		case <-c.server.ctx.Done():
			return
		}
	}
}

// tryMadeDurable is madeDurable for callers that must not block, such as the store's goroutine. If
// mu is held, possibly by a goroutine waiting for the store, it defers to run.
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

// madeDurable passes the store's durable LSN to the core. mu must be held, also while the LSN is
// loaded, because a reset may move the history back. The event journals nothing, so it never waits
// for the store.
func (c *copyset) madeDurable() {
	if c.halted == nil {
		c.execute(c.core.Step(replica.Durable{LSN: chunk.LSN(c.durable.Load())}))
	}
}

// refusal converts err into the error for a client. A stale-epoch error carries the current
// configuration, so the client can find the primary without the metadata leader. mu must be held.
func (c *copyset) refusal(err error) error {
	if errors.Is(err, chunk.ErrStaleEpoch) {
		return wire.StaleEpoch(c.core.Config())
	}
	return err
}

// step processes an event that has no reply.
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
	c.execute(c.core.Step(e))
	return c.halted
}

// request processes the event that request builds from a new ticket. answer is called exactly once, now
// or later, with mu held, and must not block.
func (c *copyset) request(request func(replica.Ticket) replica.Event, answer func(replica.Reply)) replica.Ticket {
	defer turn.End()
	return c.requestLater(request, answer)
}

func (c *copyset) requestLater(request func(replica.Ticket) replica.Event, answer func(replica.Reply)) replica.Ticket {
	c.mu.Lock()
	defer c.mu.Unlock()
	ticket, ok := c.expect(answer)
	if ok {
		c.execute(c.core.Step(request(ticket)))
	}
	return ticket
}

// submitLater is requestLater specialized for a Submit.
func (c *copyset) submitLater(e replica.Submit, answer func(replica.Reply)) {
	c.mu.Lock()
	defer c.mu.Unlock()
	ok := false
	if e.Ticket, ok = c.expect(answer); ok {
		c.execute(c.core.Step(e))
	}
}

// expect registers answer and returns its ticket. If the copyset has stopped, it calls answer with
// the error and returns false. mu must be held.
func (c *copyset) expect(answer func(replica.Reply)) (t replica.Ticket, ok bool) {
	c.last++
	if c.halted != nil {
		answer(replica.Reply{Err: c.halted})
		return c.last, false
	}
	c.waiting[c.last] = answer
	return c.last, true
}

// check returns an error if a request made under epoch cannot be served.
func (c *copyset) check(epoch chunk.Epoch) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.halted != nil {
		return c.halted
	}
	return c.refusal(c.core.Check(epoch))
}

// barrier returns an error if a write to a range of a chunk is pending, or epoch is not served.
func (c *copyset) barrier(epoch chunk.Epoch, ref chunk.Ref, off, n uint32) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.halted != nil {
		return c.halted
	}
	return c.refusal(c.core.Barrier(epoch, ref, off, n))
}

// decide is ask for a request that the core replies to within the step.
func (c *copyset) decide(request func(replica.Ticket) replica.Event) (err error) {
	c.request(request, func(r replica.Reply) { err = r.Err })
	return err
}

// await processes a request, and waits for its reply.
func (c *copyset) await(ctx context.Context, request func(replica.Ticket) replica.Event) error {
	replied := make(chan error, 1)
	c.request(request, func(r replica.Reply) { replied <- r.Err })
	select {
	case err := <-replied:
		return err
	case <-ctx.Done():
		return ctx.Err()
	}
}

// linked switches to a new connection to a peer. It ignores a former peer, whose connection could
// otherwise displace a newer one to the same chunkserver.
func (c *copyset) linked(p *peer, conn *wire.Conn) {
	defer turn.End()
	c.mu.Lock()
	defer c.mu.Unlock()
	former := p.ctx.Err() != nil
	if c.halted != nil || former {
		return
	}
	c.links[p.id] = conn
	c.execute(c.core.Step(replica.PeerUp{Chunkserver: p.id}))
}

// unlinked forgets the connection to a chunkserver, unless it is open.
func (c *copyset) unlinked(id chunk.ChunkserverID) {
	c.mu.Lock()
	defer c.mu.Unlock()
	conn := c.links[id]
	open := conn != nil && conn.Err() == nil
	if !open {
		delete(c.links, id)
	}
}

// execute executes the core's effects. Messages are flushed by the next turn.End. mu must be held.
func (c *copyset) execute(e replica.Effects) {
	c.serving.Store(uint64(c.core.Serving()))
	c.following.Store(uint64(c.core.Following()))
	c.standing.update(c.core)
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
			c.halt(fmt.Errorf("reset history to LSN %d: %w", e.Reset.LSN, err))
			return
		}
	}
	if len(e.Journal) > 0 {
		c.pull.journaled(e.Journal) // before the store can show their effects
		if err := c.journal(e.Journal); err != nil {
			c.halt(fmt.Errorf("journal: %w", err))
			return
		}
		for w := range c.watches {
			w.journaled(e.Journal)
		}
	}
	if len(e.Copies) > 0 {
		if err := c.install(e.Copies); err != nil {
			c.halt(fmt.Errorf("copy: %w", err))
			return
		}
	}
	if len(e.Send) > 0 {
		c.server.router.Send(&e, c.core.Config(), c.links)
	}
	if e.Commit != 0 {
		c.committed = e.Commit // which the replies to writes carry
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
		c.server.log.Error("replica is inconsistent with its own acknowledgments", "copyset", c.id, "chunkserver", id)
	}
	c.core.EndStep()
	c.follow()
	c.resumeTicks()
}

// configured caches the current members. mu must be held.
func (c *copyset) configured() {
	config := c.core.Config()
	c.epoch = config.Epoch
	if config.Member(c.server.id) == nil {
		config.Members = nil
	}
	c.members.Store(&config.Members)
}

// promise durably records the promised epoch, unless it is 0, and, if inSync is set, that the
// member is in sync in the current epoch. All earlier journal entries are durable when it returns.
func (c *copyset) promise(epoch chunk.Epoch, inSync bool) error {
	store, ctx := c.server.store, c.server.ctx
	return c.awaitStore(func(done func(error)) error {
		switch {
		case !inSync:
			return store.Promise(ctx, c.id, epoch, done)
		case epoch == 0:
			return store.Trust(ctx, c.id, c.epoch, done)
		}
		if err := store.Trust(ctx, c.id, c.epoch, func(error) {}); err != nil {
			return err
		}
		return store.Promise(ctx, c.id, epoch, done) // completes after the Trust
	})
}

// reset durably moves the end of the history. All earlier entries have been reported by the time it
// returns.
func (c *copyset) reset(r *replica.History) error {
	err := c.awaitStore(func(done func(error)) error {
		return c.server.store.Reset(c.server.ctx, c.id, r.LastEpoch, r.LSN, r.Tokens, done)
	})
	c.durable.Store(uint64(r.LSN))
	return err
}

// drop queues the deletion of the local replica after all accepted work. Deletion can take seconds,
// so drop does not wait. No durability notification is outstanding: the promise that ended this
// membership was journaled after every entry.
func (c *copyset) drop() error {
	c.durable.Store(0)
	return c.server.store.Drop(c.server.ctx, c.id, func(error) {}) // a store failure stops the server
}

// awaitStore starts an asynchronous store operation and waits for its result.
func (c *copyset) awaitStore(do func(done func(error)) error) error {
	c.server.disk.StartWrite(0)
	defer c.server.disk.EndWrite()
	done := make(chan error, 1)
	if err := do(func(err error) { done <- err }); err != nil {
		return err
	}
	return <-done // the store always calls done
}

// journal appends entries, and returns once the store has queued them.
func (c *copyset) journal(entries []chunk.Entry) error {
	j, _ := journalings.Get().(*journaling)
	if j == nil {
		j = new(journaling)
		j.done = j.ended
	}
	j.of, j.last = c, entries[len(entries)-1].LSN
	bytes := 0
	for i := range entries {
		op := &entries[i].Op
		bytes += len(op.Data)
		if isClientWrite(op) {
			c.server.stored.Write(len(op.Data))
		}
	}
	c.server.disk.StartWrite(bytes)
	return c.server.store.AppendLater(c.server.ctx, entries, j.done)
}

// journaling tracks an append until the store reports it. Values are pooled.
type journaling struct {
	of   *copyset
	last chunk.LSN
	done func(error) // the method value ended, allocated once
}

var journalings sync.Pool

func (j *journaling) ended(err error) {
	c, last := j.of, j.last
	j.of = nil
	journalings.Put(j)
	c.server.disk.EndWrite()
	if err != nil {
		return // a store failure stops the server
	}
	c.durable.Store(uint64(last))
	turn.Later(&c.durableTask)
}

// halt stops the copyset and the server after a store error, because the core is now ahead of the
// store. mu must be held.
func (c *copyset) halt(err error) {
	c.halted = fmt.Errorf("%w: copyset %d: %w", chunk.ErrStopped, c.id, err)
	c.serving.Store(0)
	c.following.Store(0)
	for _, answer := range c.waiting {
		answer(replica.Reply{Err: c.halted})
	}
	clear(c.waiting)
	c.server.stop(c.halted)
}
