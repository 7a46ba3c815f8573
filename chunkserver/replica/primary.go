package replica

import (
	"github.com/localsnap/localsnap/chunkserver/ancestry"
	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/internal/rangefence"
	"github.com/localsnap/localsnap/chunkserver/liveness"
)

// maxIdle is the number of ticks for which a member may stall operations without progress before it
// is reported as lagging. The shell detects an unresponsive member sooner.
const maxIdle = 12

// primary is the state of a primary for one epoch.
type primary struct {
	peers        []peer     // the other members that are in sync or syncing
	inSync       int        // number of in-sync members, including this one
	loss         chunk.Loss // see loss.go
	start        chunk.LSN  // known end of the history of earlier epochs
	active       bool       // entries up to start are durable on all in-sync members
	marked       bool       // the mark of this term is ordered
	changed      bool       // this term has ordered a change of content
	agreed       chunk.LSN  // entries up to it are durable on all required members
	provisional  bool       // members are current, so entries up to agreed are not committed
	missingEntry bool       // a committed entry is missing locally
	corrupt      bool       // the local replica has a gap, or a peer needs a corrupt entry of it
	idle         int        // ticks for which entries have waited for the local disk
	reads        []waiting  // unordered
	holds        []hold     // in arrival order
	deferred     []Submit   // operations delayed by mustWait, in arrival order
}

// A peer is the primary's view of another member.
type peer struct {
	id         chunk.ChunkserverID
	round      uint64    // of the last probe
	floor      chunk.LSN // LSN that it was known to have when the last probe was sent
	acked      chunk.LSN // LSN that is durable on the peer
	sentCommit chunk.LSN // last commit point sent to it

	trusted   bool // its reported history is consistent with ours
	suspect   bool // its history contradicts the configuration
	corrupt   bool // it is a suspect because it has disqualified itself
	streaming bool // it has replied to the last probe and receives every new entry
	idle      int  // ticks without progress while entries wait for it

	// State of a syncing peer.
	syncing bool
	joined  chunk.LSN // LSN at which it joined the stream; once needed, its milestone
	needed  bool      // it has pulled everything, and commits require it
	aborted bool      // its stream stalled and was ended; a new connection restarts it

	// State of a syncing peer that is current.
	current  bool
	shared   chunk.LSN // the end of the primary's history, as long as all that it has added came from this peer
	diverged bool      // the peer and the primary each have entries that the other lacks

	purges []purged // sent to it but not yet acknowledged
}

// counts reports whether an operation must be durable at the peer to be
// committed.
func (p *peer) counts() bool { return !p.syncing || p.needed }

// awaited reports whether the primary is waiting for the peer, given a history that ends at last.
func (p *peer) awaited(last chunk.LSN) bool {
	return p.acked < last || !p.trusted || p.syncing && !p.streaming
}

// stuck reports whether a member that commits require is lagging. Requests that would wait for it
// are then rejected, because clients' retries would pile up in memory until the member recovers or
// is taken out.
func (l *primary) stuck() bool {
	for i := range l.peers {
		if p := &l.peers[i]; p.counts() && p.idle >= maxIdle {
			return true
		}
	}
	return false
}

// waiting is a request that completes when the entries up to lsn are committed, or durable.
type waiting struct {
	ticket Ticket
	lsn    chunk.LSN
}

func (l *primary) peer(id chunk.ChunkserverID) *peer {
	for i := range l.peers {
		if l.peers[i].id == id {
			return &l.peers[i]
		}
	}
	return nil
}

// becomePrimary begins an epoch as its primary.
func (c *Core) becomePrimary() {
	l := &primary{inSync: inSync(&c.config), provisional: c.config.HasCurrent(), loss: c.loss()}
	c.primary = l
	if c.gap {
		c.disqualifySelf()
		return
	}
	c.recordLoss()
	c.reissueFences()
	l.start = c.tail.last()
	for _, m := range c.config.Members {
		if m.Chunkserver != c.self && m.State != chunk.Out {
			l.peers = append(l.peers, peer{id: m.Chunkserver, syncing: m.State == chunk.Syncing, current: m.Current, shared: l.start})
		}
	}
	for i := range l.peers {
		c.probe(&l.peers[i])
	}
	c.advance()
}

func inSync(config *chunk.Copyset) (n int) {
	for _, m := range config.Members {
		if m.State == chunk.InSync {
			n++
		}
	}
	return n
}

// required returns the number of members that must be in sync to order an operation.
func (c *Core) required(kind chunk.OpKind) int {
	switch {
	case kind == chunk.OpFence, kind == chunk.OpPurge:
		// Otherwise the data that fills the other members' disks, and keeps them out, could not be
		// deleted.
		return 1
	case len(c.config.Members) == 1:
		return 1 // a metadata restore found no other replica
	case kind == chunk.OpFlatten:
		// A stale replica that missed a flatten has none of the clone's old data. It would be
		// useless as a last resort.
		return c.config.Redundancy()
	}
	return c.config.WriteMinimum()
}

// resign rejects all requests pending on this primary.
func (c *Core) resign() {
	for lsn := c.tail.first; lsn < c.tail.next; lsn++ {
		if s := c.tail.at(lsn); s.awaited {
			c.refuse(s.ticket, chunk.ErrStaleEpoch)
			s.awaited = false
		}
	}
	for _, r := range c.primary.reads {
		c.refuse(r.ticket, chunk.ErrStaleEpoch)
	}
	for _, h := range c.primary.holds {
		if !h.granted {
			c.refuse(h.Ticket, chunk.ErrStaleEpoch)
		}
	}
	for _, s := range c.primary.deferred {
		c.refuse(s.Ticket, chunk.ErrStaleEpoch)
		s.Op.Unpin()
	}
	c.primary = nil
}

// Check returns an error if a request made under epoch cannot be served.
func (c *Core) Check(epoch chunk.Epoch) error {
	switch {
	case epoch < c.promised, epoch == c.config.Epoch && c.primary == nil:
		return chunk.ErrStaleEpoch
	case epoch != c.Serving():
		return chunk.ErrNotReady
	}
	return nil
}

// Barrier returns nil if every write to a range of a chunk that this or an earlier primary has received is either
// committed or can never be. Otherwise it returns [chunk.ErrNotReady], or the error of [Core.Check].
func (c *Core) Barrier(epoch chunk.Epoch, ref chunk.Ref, off, n uint32) error {
	if err := c.Check(epoch); err != nil {
		return err
	}
	if c.primary.provisional { // a current member may have writes that this primary has never received
		return chunk.ErrNotReady
	}
	if c.tail.changes(ref, off, n) != 0 {
		return chunk.ErrNotReady
	}
	for i := range c.primary.deferred {
		if op := &c.primary.deferred[i].Op; op.Ref == ref && overlap(op.Off, op.Len, off, n) {
			return chunk.ErrNotReady
		}
	}
	return nil
}

// checkSubmit returns the error with which the primary rejects an operation, or nil.
func (c *Core) checkSubmit(e *Submit) error {
	if err := c.Check(e.Epoch); err != nil {
		return err
	}
	if c.primary.inSync < c.required(e.Op.Kind) || c.primary.stuck() {
		return chunk.ErrNotReady
	}
	if !c.primary.canSend(&e.Op) || c.backlogged(backlogKind(&e.Op)) {
		return chunk.ErrNotReady
	}
	if !e.Own && c.fenced(&e.Op) {
		return chunk.ErrFenced
	}
	if e.Op.Kind == chunk.OpWrite || e.Op.Kind == chunk.OpZero {
		if err := checkLoss(c.primary.loss, e.Op.Ref.Volume, e.Op.Token, !e.Own); err != nil {
			return err
		}
		if !e.Own && c.moved(e.Op.Ref.Volume) {
			return errMoved{}
		}
	}
	return nil
}

// omit checks a trim like any other, but orders a no-op in its place.
func (c *Core) omit(e Omit) {
	trim := Submit{Epoch: e.Epoch, Op: chunk.Op{Kind: chunk.OpZero, Ref: chunk.Ref{Volume: e.Volume}, Token: e.Token}}
	if err := c.checkSubmit(&trim); err != nil {
		c.refuse(e.Ticket, err)
		return
	}
	c.submit(Submit{Ticket: e.Ticket, Epoch: e.Epoch, Op: milestone})
}

func (c *Core) submit(e Submit) {
	if err := c.checkSubmit(&e); err != nil {
		c.refuse(e.Ticket, err)
		return
	}
	if c.mustWait(&e.Op) {
		if e.Own {
			c.refuse(e.Ticket, chunk.ErrNotReady)
			return
		}
		e.Op.Pin()
		c.primary.deferred = append(c.primary.deferred, e)
		return
	}
	c.markTerm()
	c.markChange(e.Op.Kind)
	c.order(slot{entry: c.nextEntry(e.Op), awaited: true, ticket: e.Ticket})
}

// nextEntry returns the entry that continues the history with op.
func (c *Core) nextEntry(op chunk.Op) chunk.Entry {
	return chunk.Entry{Copyset: c.config.ID, Epoch: c.config.Epoch, LSN: c.tail.next, Commit: c.commit, Op: op}
}

// markTerm orders the primary's mark, if it is about to order its first entry of the epoch.
func (c *Core) markTerm() {
	if !c.marks || c.primary.marked {
		return
	}
	c.primary.marked = true
	before := c.history()
	resumption := before.Resume(c.config.Epoch)

	c.order(slot{entry: c.nextEntry(ancestry.Mark(before.End, c.config.Epoch, c.self, c.run))})
	for _, op := range resumption {
		c.order(slot{entry: c.nextEntry(op)})
	}
}

// markChange orders the record that precedes the first change of content after a restore of the metadata.
func (c *Core) markChange(kind chunk.OpKind) {
	if c.primary.changed || kind == chunk.OpFence {
		return
	}
	c.primary.changed = true
	if op, needed := c.history().Change(c.config.Epoch); needed && c.marks {
		c.order(slot{entry: c.nextEntry(op)})
	}
}

// order appends an entry to the history and sends it to the streaming peers.
func (c *Core) order(s slot) {
	c.accept(s)
	for i := range c.primary.peers {
		if p := &c.primary.peers[i]; p.streaming {
			c.sendEntry(p, s.entry)
			p.recordPurge(&s.entry)
		}
	}
}

// orderOwn orders an operation for which no client waits.
func (c *Core) orderOwn(op chunk.Op) {
	c.markTerm()
	c.order(slot{entry: c.nextEntry(op)})
}

// inherit appends an entry of an earlier epoch that an in-sync member has and the primary is
// missing.
func (c *Core) inherit(e *chunk.Entry) {
	if c.primary.active || e.LSN != c.tail.next {
		return
	}
	c.restream(&e.Op)
	c.order(slot{entry: *e})
	c.primary.start = e.LSN
}

// fenced reports whether a newer writer's token has been ordered for op's volume.
func (c *Core) fenced(op *chunk.Op) bool {
	if _, erases := liveness.Erased(op); erases { // its token names another record, so it has no order
		return false
	}

	switch op.Kind {
	case chunk.OpWrite, chunk.OpZero, chunk.OpFence:
		return c.outdated(op.Ref.Volume, op.Token) || rangefence.Weakens(op, c.tokens)
	}
	return false
}

func (c *Core) read(e Read) {
	if err := c.Check(e.Epoch); err != nil {
		c.refuse(e.Ticket, err)
		return
	}
	if e.Token != (chunk.Token{}) && c.outdated(e.Ref.Volume, e.Token) {
		c.refuse(e.Ticket, chunk.ErrFenced)
		return
	}
	if err := checkLoss(c.primary.loss, e.Ref.Volume, e.Token, e.Token != chunk.Token{}); err != nil {
		c.refuse(e.Ticket, err)
		return
	}
	if c.moved(e.Ref.Volume) {
		c.refuse(e.Ticket, errMoved{})
		return
	}
	if c.primary.provisional && c.undecided(&e) {
		c.refuse(e.Ticket, chunk.ErrNotReady)
		return
	}
	if lsn := c.tail.changes(e.Ref, e.Off, e.Len); lsn != 0 {
		if c.primary.stuck() {
			c.refuse(e.Ticket, chunk.ErrNotReady)
			return
		}
		c.primary.reads = append(c.primary.reads, waiting{e.Ticket, lsn})
		return
	}
	c.reply(Reply{Ticket: e.Ticket})
}

// probe starts a new round and asks a peer for its history. Earlier messages may have been lost.
func (c *Core) probe(p *peer) {
	p.round++
	c.leaveStream(p)
	p.floor, p.sentCommit, p.streaming, p.aborted = max(p.acked, c.commit), 0, false, false
	c.send(p.id, Message{Kind: Probe, Round: p.round, Last: c.tail.last(), LastEpoch: c.lastEpoch, Config: c.configFor(p.id)})
}

// handleStatus handles a peer's Status.
func (c *Core) handleStatus(p *peer, m *Message) {
	if m.Round != p.round || p.aborted {
		return // a reply to an older probe, or the stream was ended
	}
	if !p.streaming {
		if m.Last == noEnd && (p.counts() || p.current) {
			c.disqualifyPeer(p)
			return
		}
		if p.current && !p.needed {
			c.catchUp(p, m)
			return
		}
		if p.syncing && !p.needed {
			c.reset(p)
			return
		}
		switch beyond := !c.primary.active && m.Last > c.tail.last() && m.LastEpoch >= c.lastEpoch; {
		case beyond && m.Committed > c.tail.last():
			c.primary.missingEntry = true
			c.effects.Suspects = append(c.effects.Suspects, c.self)
			return
		case beyond:
			c.probe(p) // the entries it offered were lost
			return
		case m.Last >= p.floor && c.cannotSupply(m.Last):
			c.disqualifySelf()
			return
		case m.Last < p.floor || !c.extends(m.Last, m.LastEpoch):
			p.trusted, p.suspect = false, true
			c.effects.Suspects = append(c.effects.Suspects, p.id)
			return
		}
		p.trusted, p.streaming, p.idle = true, true, 0
		// A delayed Status may predate the commit point. The peer has acknowledged the committed
		// entries since.
		for lsn := max(m.Last+1, c.tail.first); lsn < c.tail.next; lsn++ {
			c.sendEntry(p, c.tail.at(lsn).entry)
		}
	}
	c.acked(p, m.LSN)
}

// extends reports whether a history whose last entry has this LSN and epoch is a prefix of ours.
// Committed entries agree on all members.
func (c *Core) extends(last chunk.LSN, epoch chunk.Epoch) bool {
	switch {
	case last > c.tail.last():
		return false
	case last == c.tail.last():
		return epoch == c.lastEpoch
	case last > c.commit:
		return epoch == c.tail.at(last).entry.Epoch
	}
	return true
}

func (c *Core) sendEntry(p *peer, e chunk.Entry) {
	e.Commit, p.sentCommit = c.commit, c.commit
	c.send(p.id, Message{Kind: Append, Entry: e})
}

func (c *Core) acked(p *peer, lsn chunk.LSN) {
	if p.syncing && !p.streaming {
		return // acknowledgment from an ended stream
	}
	if lsn > p.acked {
		p.acked, p.idle = lsn, 0
	}
	if p.executed(lsn) {
		c.answerHolds()
	}
	c.advance()
	c.resume()
}

// advance acknowledges the entries that are durable on all required members. It commits them, unless
// a current member may lack them.
func (c *Core) advance() {
	if c.gap {
		return
	}
	l := c.primary
	lsn := c.durable
	for i := range l.peers {
		p := &l.peers[i]
		if !p.counts() {
			continue
		}
		if !p.trusted {
			return
		}
		lsn = min(lsn, p.acked)
	}
	if l.provisional {
		c.acknowledgeTo(lsn)
	} else {
		c.commitTo(lsn)
	}
	l.agreed = max(l.agreed, lsn)
	l.active = l.active || lsn >= l.start
	c.answerReads()
}

// answerReads replies to the reads whose entries are committed.
func (c *Core) answerReads() {
	reads := c.primary.reads
	kept := reads[:0]
	for _, r := range reads {
		if r.lsn <= c.commit {
			c.reply(Reply{Ticket: r.ticket})
		} else {
			kept = append(kept, r)
		}
	}
	c.primary.reads = kept
}

// Idle reports whether a [Tick] would do nothing and [Core.Report] is empty. That can change only
// with another event, so the shell need not send ticks until then.
func (c *Core) Idle() bool {
	l := c.primary
	if l == nil {
		return !c.awaitsProbe()
	}
	for i := range l.peers {
		if p := &l.peers[i]; p.syncing || p.idle > 0 || p.awaited(c.tail.last()) || p.streaming && p.sentCommit < c.commit {
			return false
		}
	}
	return !c.suspect && !l.missingEntry && !l.corrupt && l.idle == 0 && c.durable == c.tail.last() && !c.backlogged(chunk.OpPurge)
}

// tick sends the commit point to peers that have not received it with an entry, and detects members
// that stall operations, including this one.
func (c *Core) tick() {
	if c.primary == nil {
		c.appoint()
		return
	}
	if c.primary.active {
		c.confirm()
	}
	c.primary.idle++
	if c.durable == c.tail.last() {
		c.primary.idle = 0
	}
	for i := range c.primary.peers {
		p := &c.primary.peers[i]
		if p.streaming && p.sentCommit < c.commit {
			c.send(p.id, Message{Kind: Commit, LSN: c.commit})
			p.sentCommit = c.commit
		}
		if !p.awaited(c.tail.last()) {
			p.idle = 0
			continue
		}
		p.idle++
		if p.idle == maxIdle && p.syncing && p.streaming {
			c.abortStream(p)
		}
	}
	c.resume()
}
