package replica

import (
	"github.com/localsnap/localsnap/chunkserver/ancestry"
	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/internal/rangefence"
	"github.com/localsnap/localsnap/chunkserver/internal/tokenmap"
)

// Core is the protocol state of one copyset on one chunkserver. It is not safe for concurrent use.
type Core struct {
	self     chunk.ChunkserverID
	run      chunk.Incarnation
	promised chunk.Epoch // Invariant: at least config.Epoch

	config      chunk.Copyset     // Epoch is 0 until the first configuration
	memberState chunk.MemberState // of this incarnation; 0 if config omits it or a larger epoch is promised
	primary     *primary          // nil unless this is the primary of config
	round       uint64            // of the last probe received under config

	marks   bool // see MarkTerms
	suspect bool // see Doubt
	trusted bool // the store may have a record of Effects.Trust

	// Corruption and losses that the store has found (corrupt.go, gap.go).
	corrupt  chunk.LSN // see chunk.CopysetState
	gap      bool      // see chunk.HasGap
	withheld bool      // the sender of the last probe needs a corrupt entry

	// State of a syncing member.
	joined  uint64                         // round in which it last joined the stream, or 0
	arrived map[chunk.VolumeID]chunk.Token // tokens received in this round, before the Reset

	tail      tail        // entries above commit
	lastEpoch chunk.Epoch // of the entry at the end of the history
	durable   chunk.LSN
	commit    chunk.LSN
	tokens    map[chunk.VolumeID]chunk.Token // the largest in the history

	tombstones  []chunk.Tombstone // among tokens
	rangeFences rangefence.Index  // among tokens
	updater     tokenmap.Updater

	durableEpoch chunk.Epoch // of the entry at durable, or an earlier one
	attachment   uint64      // see Attachment

	settling []waiting // Settle requests waiting for durability, in LSN order

	effects Effects        // of the current Step
	dropped []chunk.Memory // dropped from the tail, but pinned while effects may refer to it
}

// New returns the core of a copyset on chunkserver self, with process incarnation run and stored
// state s. The core takes ownership of s. It does nothing until it is configured.
func New(self chunk.ChunkserverID, run chunk.Incarnation, s chunk.CopysetState) *Core {
	c := &Core{
		self:      self,
		run:       run,
		promised:  s.Promised,
		trusted:   s.Promised != 0,
		config:    chunk.Copyset{ID: s.Copyset},
		tail:      newTail(s.Last, s.Tail),
		lastEpoch: s.LastEpoch,
		durable:   s.Last,
		commit:    s.Commit,
		tokens:    s.Tokens,
		corrupt:   s.Corrupt,
		gap:       chunk.HasGap(s.Tokens),

		durableEpoch: s.LastEpoch,
		attachment:   s.Attachment(),
	}
	if c.tokens == nil {
		c.tokens = make(map[chunk.VolumeID]chunk.Token)
	}
	c.indexTokens()
	return c
}

// Doubt tells a new core that its store has an unfinished resync. A configuration may still list
// the member as in sync: either the process exited just before receiving it, or the disk lost the
// end of the resync. Only the other members can distinguish these, so the store is not trusted
// until they continue the history with it.
func (c *Core) Doubt() { c.suspect, c.trusted = c.tail.last() > 0, false }

// MarkTerms tells a new core to order a mark before its first entry of each epoch. Without marks, no stale member can
// prove that its history is a prefix of this one. See "Forks" in the package comment.
func (c *Core) MarkTerms() { c.marks = true }

// confirm clears the doubt about an in-sync member once the others have accepted its history.
func (c *Core) confirm() {
	if c.suspect && c.memberState == chunk.InSync {
		c.suspect, c.effects.Trust = false, true
	}
}

// Step processes an event and returns the effects to execute. The result is valid until the next
// Step or EndStep.
func (c *Core) Step(e Event) Effects {
	c.EndStep()
	switch e := e.(type) {
	case Configure:
		c.configure(e.Config)
		c.appoint()
	case Seal:
		c.seal(e)
	case Submit:
		c.submit(e)
	case Omit:
		c.omit(e)
	case Read:
		c.read(e)
	case LocalRead:
		c.readLocally(e)
	case Committed:
		c.learnCommit(e)
	case Settle:
		c.settle(e)
	case Hold:
		c.hold(e)
	case Release:
		c.release(e)
	case Complete:
		c.complete(e)
	case Need:
		c.need(e)
	case Shed:
		c.shed(e)
	case Receive:
		c.receive(e.From, &e.Message)
	case Durable:
		c.madeDurable(e.LSN)
	case PeerUp:
		c.peerUp(e.Chunkserver)
	case Tick:
		c.tick()
	default:
		panic("replica: unknown event")
	}
	c.trusted = c.trusted || c.effects.Trust
	return c.effects
}

// EndStep releases the data to which the effects of the last Step refer. The shell calls it once it has
// executed them. An idle copyset would otherwise retain its last writes until its next event.
func (c *Core) EndStep() {
	c.effects.clear()
	for _, m := range c.dropped {
		m.Unpin()
	}
	clear(c.dropped)
	c.dropped = c.dropped[:0]
}

// Serving returns the epoch in which this chunkserver serves as the primary, or 0 if it does not.
func (c *Core) Serving() chunk.Epoch {
	if c.primary == nil || !c.primary.active {
		return 0
	}
	return c.config.Epoch
}

// End returns the end of the history, and whether it is durable.
func (c *Core) End() (last chunk.LSN, durable bool) {
	return c.tail.last(), c.durable == c.tail.last()
}

// Lag returns how many entries the slowest streaming member is behind the primary. It is 0 on other
// members.
func (c *Core) Lag() (lag chunk.LSN) {
	if c.primary == nil {
		return 0
	}
	for i := range c.primary.peers {
		if p := &c.primary.peers[i]; p.streaming {
			lag = max(lag, c.tail.last()-min(c.tail.last(), max(p.acked, p.joined)))
		}
	}
	return lag
}

// Awaits reports whether this is the primary and its commits require the given member.
func (c *Core) Awaits(id chunk.ChunkserverID) bool {
	if c.primary == nil {
		return false
	}
	p := c.primary.peer(id)
	return p != nil && p.counts()
}

// Short reports whether only one member is in sync although the copyset should have more replicas.
// Writes are then either blocked or stored on one disk.
func (c *Core) Short() bool { return inSync(&c.config) < c.config.Redundancy() }

// Promised returns the epoch below which this member rejects everything.
func (c *Core) Promised() chunk.Epoch { return c.promised }

// Config returns the current configuration, which the caller must not modify. Its Epoch is 0 before
// the first one arrives.
func (c *Core) Config() chunk.Copyset { return c.config }

// Standing returns this incarnation's state in the current configuration. It is 0 if the
// configuration does not name it, or a larger epoch is promised.
func (c *Core) Standing() chunk.MemberState { return c.memberState }

// Pulling reports whether this member is on the primary's stream and must pull the data it missed.
// The stream lasts as long as epoch and round are unchanged.
func (c *Core) Pulling() (primary chunk.ChunkserverID, epoch chunk.Epoch, round uint64, ok bool) {
	return c.config.Primary, c.config.Epoch, c.round, c.memberState == chunk.Syncing && c.joined == c.round && c.joined != 0
}

func (c *Core) configure(config chunk.Copyset) {
	if config.Epoch < c.promised || config.Epoch <= c.config.Epoch {
		return
	}
	c.promise(config.Epoch)
	c.config, c.memberState, c.round = config, 0, 0
	c.joined, c.arrived = 0, nil
	if m := config.Member(c.self); m != nil && m.Incarnation == c.run {
		c.memberState = m.State
	}
	if config.Loss.Attachment > c.tokens[chunk.GapVolume].Attachment && c.memberState == chunk.InSync && inSync(&config) == 1 {
		c.gap = false // an operator has accepted it
	}
	c.effects.Trust = c.memberState == chunk.InSync && !c.suspect && !c.gap
	if config.Member(c.self) == nil {
		c.leave()
	}
	if config.Primary == c.self && c.memberState == chunk.InSync {
		c.becomePrimary()
	}
}

// leave discards the replica, if any, after this chunkserver was removed from the copyset. Even an
// empty one must go, or a metadata restore could resume from it, and serve zeros.
func (c *Core) leave() {
	if c.tail.last() == 0 && !c.trusted && !c.gap {
		return
	}
	c.trusted, c.gap = false, false
	c.jump(0, 0)
	c.tokens = make(map[chunk.VolumeID]chunk.Token)
	c.indexTokens()
	c.effects.Drop = true
}

// jump continues the history after the entry last of the given epoch. Once the jump is durable, so
// is everything journaled before it.
func (c *Core) jump(last chunk.LSN, epoch chunk.Epoch) {
	c.tail = newTail(last, nil) // the garbage collector frees the old tail's pinned memory
	c.lastEpoch, c.durable, c.commit, c.suspect = epoch, last, last, false
	c.durableEpoch, c.corrupt = epoch, 0
	for i := range c.settling {
		c.settling[i].lsn = last
	}
	c.answerSettled()
}

func (c *Core) seal(e Seal) {
	if e.Epoch < c.promised || e.Epoch == c.config.Epoch {
		c.refuse(e.Ticket, chunk.ErrStaleEpoch)
		return
	}
	c.promise(e.Epoch)
	c.reply(Reply{
		Ticket: e.Ticket, LastEpoch: c.lastEpoch, Last: c.tail.last(), Term: ancestry.LastTerm(c.tokens),
		Loss: c.loss(), Gap: c.Gap(), Resumption: c.Resumption(),
	})
}

// promise rejects all pending and future requests of smaller epochs.
func (c *Core) promise(epoch chunk.Epoch) {
	if epoch <= c.promised {
		return
	}
	c.promised, c.memberState = epoch, 0
	c.effects.Promise = epoch
	for _, s := range c.settling {
		c.refuse(s.ticket, chunk.ErrStaleEpoch)
	}
	c.settling = nil
	if c.primary != nil {
		c.resign()
	}
}

func (c *Core) madeDurable(lsn chunk.LSN) {
	if lsn <= c.durable {
		return
	}
	c.advanceDurable(lsn)
	c.answerSettled()
	if c.primary != nil {
		c.primary.idle = 0
		c.advance()
		c.answerHolds()
		return
	}
	if c.round != 0 && c.reliable() {
		c.send(c.config.Primary, Message{Kind: Ack, LSN: c.durable})
	}
}

func (c *Core) settle(e Settle) {
	switch {
	case e.Epoch != c.config.Epoch, e.Epoch != c.promised:
		c.refuse(e.Ticket, chunk.ErrStaleEpoch)
	case c.config.Primary == c.self && c.Serving() == 0:
		c.refuse(e.Ticket, chunk.ErrNotReady)
	default:
		c.settling = append(c.settling, waiting{e.Ticket, c.tail.last()})
		c.answerSettled()
	}
}

// answerSettled replies to the Settle requests whose entries are now durable.
func (c *Core) answerSettled() {
	for len(c.settling) > 0 && c.settling[0].lsn <= c.durable {
		c.reply(Reply{Ticket: c.settling[0].ticket})
		c.settling = c.settling[1:]
	}
}

// reliable reports whether the local history is a prefix of the current primary's. For a member that
// is catching up, the primary checks that before it sends an entry or counts an acknowledgment.
func (c *Core) reliable() bool {
	if c.gap && c.joined == 0 {
		return false
	}
	return c.memberState == chunk.InSync || c.memberState == chunk.Syncing && c.joined != 0 || c.catchingUp()
}

func (c *Core) peerUp(id chunk.ChunkserverID) {
	switch {
	case c.primary != nil:
		if p := c.primary.peer(id); p != nil {
			c.probe(p)
			c.resume() // the old stream no longer applies backpressure
		}
	case c.round != 0 && c.follows(id):
		c.sendStatus()
	}
}

// accept appends an entry to the history.
func (c *Core) accept(s slot) {
	e := &s.entry
	c.tail.push(s)
	c.lastEpoch = e.Epoch
	c.takeToken(&e.Op)
	c.effects.Journal = append(c.effects.Journal, *e)
}

// commitTo advances the commit point and acknowledges the newly committed operations.
func (c *Core) commitTo(lsn chunk.LSN) {
	lsn = min(lsn, c.tail.last())
	if lsn <= c.commit {
		return
	}
	for c.tail.first <= lsn {
		if s := c.tail.at(c.tail.first); s.awaited {
			c.reply(Reply{Ticket: s.ticket})
		}
		if pinned := c.tail.drop(); pinned != nil {
			c.dropped = append(c.dropped, pinned)
		}
	}
	c.commit = lsn
	c.effects.Commit = lsn
}

// send queues a message in the current epoch.
func (c *Core) send(to chunk.ChunkserverID, m Message) {
	m.Copyset, m.Epoch = c.config.ID, c.config.Epoch
	c.effects.Send = append(c.effects.Send, Envelope{To: to, Message: m})
}

func (c *Core) reply(r Reply) { c.effects.Reply = append(c.effects.Reply, r) }

func (c *Core) refuse(t Ticket, err error) { c.reply(Reply{Ticket: t, Err: err}) }
