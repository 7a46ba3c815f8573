package replica

import (
	"encoding/binary"
	"slices"

	"github.com/localsnap/localsnap/chunkserver/chunk"
)

// A client is an attachment of a volume.
type client struct {
	volume   chunk.VolumeID
	token    chunk.Token
	attached bool // its fence is in place
	replaced bool // so is that of a later one
	fenced   bool // it has been told
	config   chunk.Copyset
	requests []*request

	near    chunk.ChunkserverID // on the client's machine; 0 if none
	view    chunk.LSN           // its view relies on the flattens and purges up to here
	permit  permit              // of the primary's last reply to a read
	exposed bool                // that primary was deposed, and had not committed all that the view relies on
	heard   Committed           // with the latest acknowledgment of a write
}

// A permit allows local reads in one epoch with one view.
type permit struct {
	epoch chunk.Epoch
	view  chunk.LSN
}

// A request is what a client wants until it has it.
type request struct {
	client *client
	id     uint64
	op     chunk.Op // for a read, only where
	isRead bool
	remote bool      // a local read has failed
	floor  chunk.LSN // what was certain about the block when a read began
	ticket Ticket    // of the last attempt; 0 if there is to be another
}

// data tells the request's operation, whatever its kind, from all others.
func (r *request) data() []byte { return binary.LittleEndian.AppendUint64(nil, r.id) }

// A wait is an attempt in flight.
type wait struct {
	request *request
	cs      *chunkserver
	run     chunk.Incarnation
	epoch   chunk.Epoch
	value   *chunk.Entry // of a read: who wrote what it found
	view    chunk.LSN    // of a read
	local   bool
}

// reset has a client give up its connections, get the map, and try again.
func (w *world) reset(c *client) {
	for _, r := range c.requests {
		w.again(r)
	}
	c.config = w.config
}

// again has a request tried once more.
func (w *world) again(r *request) {
	delete(w.waiting, r.ticket)
	r.ticket = 0
	r.client.config = w.config
}

// ask hands a request to a chunkserver.
func (w *world) ask(cs *chunkserver, t Ticket, e Event) {
	w.open[t] = cs.core
	w.step(cs, e)
}

// disconnect tells the clients that a chunkserver's process is gone.
func (w *world) disconnect(cs *chunkserver) {
	for _, c := range w.clients {
		for _, r := range c.requests {
			if wait := w.waiting[r.ticket]; wait != nil && wait.cs == cs {
				w.again(r)
			}
		}
	}
}

// attach replaces the writer of a volume, which is not told.
func (s *sim) attach(volume chunk.VolumeID) {
	attachment := uint64(1)
	for _, c := range s.clients {
		if c.volume == volume {
			attachment = max(attachment, c.token.Attachment+1)
		}
	}
	if attachment > maxWriters {
		return
	}
	s.logf("attachment %d of volume %d", attachment, volume)
	c := &client{volume: volume, token: chunk.Token{Attachment: attachment, Seq: 1}}
	c.near = chunk.ChunkserverID(s.rng.IntN(len(s.chunkservers) + 1))
	r := &request{client: c, id: s.newID()}
	r.op = chunk.Op{Kind: chunk.OpFence, Ref: chunk.Ref{Volume: volume}, Token: c.token, Data: r.data()}
	c.requests = append(c.requests, r)
	s.clients = append(s.clients, c)
}

// issue has a client begin with an operation or a read of a range that no
// write of its own is in flight for.
func (s *sim) issue(c *client) {
	if s.quiet || c.fenced || !c.attached || len(c.requests) >= 4 {
		return
	}
	if len(c.requests) == 0 && s.rng.IntN(8) == 0 {
		c.token.Seq++ // a snapshot
	}
	if s.rng.IntN(8) == 0 { // a new view, which overtakes any new map
		c.view = chunk.LSN(len(s.committed))
	}
	first, n := s.rng.IntN(simBlocks), 1+s.rng.IntN(2)
	r := &request{client: c, id: s.newID(), isRead: s.rng.IntN(3) == 0}
	if c.near != 0 && c.token.Attachment%2 == uint64(c.volume)%2 { // it rarely writes, so it stays unaware of new epochs
		r.isRead = s.rng.IntN(8) > 0
	}
	r.op = chunk.Op{
		Kind:  chunk.OpWrite,
		Ref:   chunk.Ref{Volume: c.volume, Index: uint32(s.rng.IntN(2))},
		Token: c.token,
		Off:   uint32(first * chunk.BlockSize),
		Len:   uint32(n * chunk.BlockSize),
	}
	kinds := 16
	if s.purging {
		kinds = 4
	}
	switch s.rng.IntN(kinds) {
	case 0:
		r.op.Kind = chunk.OpZero
	case 1:
		r.op = chunk.Op{Kind: chunk.OpPurge, Ref: r.op.Ref}
	case 2:
		r.op = chunk.Op{Kind: chunk.OpFlatten, Ref: r.op.Ref, Off: r.op.Off, Len: r.op.Len}
	}
	r.op.Data = r.data()
	if r.isRead {
		r.op.Off, r.op.Len = uint32(first*chunk.BlockSize), chunk.BlockSize
		r.floor = s.floor(&r.op)
	}
	if !slices.ContainsFunc(c.requests, r.collides) {
		c.requests = append(c.requests, r)
	}
}

// collides reports whether two writes are for the same blocks.
func (r *request) collides(other *request) bool {
	a, b := &r.op, &other.op
	return !r.isRead && !other.isRead && a.Ref == b.Ref && a.Off < b.Off+b.Len && b.Off < a.Off+a.Len
}

// pump hands the oldest request that a client has not sent to the chunkserver that
// it takes for the primary.
func (s *sim) pump(c *client) {
	for _, r := range c.requests {
		if r.ticket != 0 {
			continue
		}
		if r.isRead && s.beginLocalRead(c, r) {
			return
		}
		if c.config.Primary == 0 || !s.alive(s.chunkserver(c.config.Primary)) {
			s.reset(c)
			return
		}
		if r.op.Kind == chunk.OpFence && !s.recordFence(c.config, &r.op) {
			s.reset(c)
			return
		}
		cs := s.chunkserver(c.config.Primary)
		s.tickets++
		r.ticket = s.tickets
		s.waiting[r.ticket] = &wait{request: r, epoch: c.config.Epoch, cs: cs, run: cs.run, view: c.view}
		if r.isRead {
			s.beginRead(cs, r)
			return
		}
		s.logf("client %d.%d submits %d: %v", c.volume, c.token.Attachment, r.id, shownOp(r.op))
		s.ask(cs, r.ticket, Submit{Ticket: r.ticket, Epoch: c.config.Epoch, Op: r.op})
		return
	}
}

// beginRead reads from the chunkserver's disk; finishRead asks whether that may be
// answered.
func (s *sim) beginRead(cs *chunkserver, r *request) {
	w := s.waiting[r.ticket]
	if cs.core.Serving() != w.epoch {
		s.again(r)
		return
	}
	w.value = cs.read(&r.op)
	s.reads = append(s.reads, r.ticket)
}

// beginLocalRead is beginRead at the client's own chunkserver. It returns false if the rules of the
// package comment do not allow that.
func (s *sim) beginLocalRead(c *client, r *request) bool {
	if r.remote || c.near == 0 || c.permit != (permit{c.config.Epoch, c.view}) {
		return false
	}
	cs := s.chunkserver(c.near)
	if !s.alive(cs) || c.config.Epoch == 0 || cs.core.Following() != c.config.Epoch {
		return false
	}
	if !c.exposed && chunk.LSN(len(cs.disk.entries)) < c.view {
		s.fail("read %d relies on entry %d, which chunkserver %d has not applied", r.id, c.view, cs.id)
	}
	s.tickets++
	r.ticket = s.tickets
	s.waiting[r.ticket] = &wait{request: r, epoch: c.config.Epoch, cs: cs, run: cs.run, value: cs.read(&r.op), local: true}
	s.reads = append(s.reads, r.ticket)
	s.logf("client %d.%d reads %d at its chunkserver %d", c.volume, c.token.Attachment, r.id, cs.id)
	return true
}

// readAnswered records a successful read.
func (w *world) readAnswered(cs *chunkserver, wait *wait) {
	c := wait.request.client
	if !wait.local {
		c.permit, c.exposed = permit{wait.epoch, wait.view}, cs.core.commit < wait.view
		return
	}
	w.tally.local++
	if m := w.config.Member(cs.id); m == nil || m.State != chunk.InSync {
		w.tally.dropped++
	}
}

func (s *sim) finishRead() {
	if len(s.reads) == 0 {
		return
	}
	i := s.rng.IntN(len(s.reads))
	t := s.reads[i]
	w := s.waiting[t]
	if w != nil && s.paused[w.cs.id] {
		return
	}
	s.reads = slices.Delete(s.reads, i, i+1)
	if w == nil || w.cs.core == nil || w.cs.run != w.run {
		return
	}
	op := &w.request.op
	read := Read{Ticket: t, Epoch: w.epoch, Token: op.Token, Ref: op.Ref, Off: op.Off, Len: op.Len}
	if w.local {
		s.step(w.cs, w.request.client.heard)
		s.ask(w.cs, t, LocalRead(read))
	} else {
		s.ask(w.cs, t, read)
	}
}

// read returns the entry that a block's content, as the store shows it, is
// from.
func (cs *chunkserver) read(op *chunk.Op) *chunk.Entry {
	return cs.disk.content.at(blocksOf(op)[0]).shown
}
