package replica

import (
	"bytes"
	"fmt"
	"slices"

	"github.com/localsnap/localsnap/chunkserver/buffer"
	"github.com/localsnap/localsnap/chunkserver/chunk"
)

// A cluster is a copyset's chunkservers with disks and connections that only
// do something when they are told to. Scripts and the simulator drive it.
type cluster struct {
	chunkservers []*chunkserver
	links        map[[2]chunk.ChunkserverID]*link

	// noSpace, unless nil, reports whether a store rejects the next copy.
	noSpace func() bool

	// marks means that primaries mark their terms, unless they are old.
	marks bool

	// restored is the first epoch after the latest metadata restore, or 0.
	restored chunk.Epoch

	// copied is what copies say, by number: their Data.
	copied []copied

	// stepped is called for every step of a core, after its effects.
	stepped func(*chunkserver, Event, Effects)
}

// A chunkserver is a disk, and a process unless core is nil.
type chunkserver struct {
	id   chunk.ChunkserverID
	run  chunk.Incarnation
	core *Core
	old  bool // writes no marks, as in the stored histories of versions up to 0.7.0

	disk    disk
	pending []pending
	shelf   *disk // what an earlier disk had, or nil

	bootsAt int       // the simulator does not start it until so many entries are committed, or the faults end
	corrupt chunk.LSN // of the entry that each process finds corrupt, if it is in the tail; or 0
}

// A link carries messages in one direction.
type link struct {
	queue []Message // on the present connection, in order
	late  []Message // of earlier connections, or copies: in any order, or never
}

func newCluster(n int) *cluster {
	c := &cluster{links: make(map[[2]chunk.ChunkserverID]*link), stepped: func(*chunkserver, Event, Effects) {}}
	for i := range n {
		c.chunkservers = append(c.chunkservers, &chunkserver{id: chunk.ChunkserverID(i + 1), disk: newDisk()})
	}
	for _, from := range c.chunkservers {
		for _, to := range c.chunkservers {
			if from != to {
				c.links[[2]chunk.ChunkserverID{from.id, to.id}] = &link{}
			}
		}
	}
	return c
}

func (c *cluster) chunkserver(id chunk.ChunkserverID) *chunkserver { return c.chunkservers[id-1] }

func (c *cluster) link(from, to chunk.ChunkserverID) *link {
	return c.links[[2]chunk.ChunkserverID{from, to}]
}

// last is the end of the history, durable or not.
func (cs *chunkserver) last() chunk.LSN { return chunk.LSN(len(cs.disk.entries) + len(cs.journaled())) }

// journaled are the entries that are pending.
func (cs *chunkserver) journaled() (entries []*chunk.Entry) {
	for _, p := range cs.pending {
		if p.entry != nil {
			entries = append(entries, p.entry)
		}
	}
	return entries
}

// entry returns an entry of the history, durable or not.
func (cs *chunkserver) entry(lsn chunk.LSN) *chunk.Entry {
	if i := int(lsn) - 1; i < len(cs.disk.entries) {
		return &cs.disk.entries[i]
	} else if journaled := cs.journaled(); i-len(cs.disk.entries) < len(journaled) {
		return journaled[i-len(cs.disk.entries)]
	}
	return nil
}

// start runs a process, which connects to those that run.
func (c *cluster) start(cs *chunkserver) {
	cs.run++
	state := cs.disk.state()
	if state.Commit < cs.corrupt && cs.corrupt <= state.Last {
		state.Corrupt = cs.corrupt
		state.Tail[cs.corrupt-state.Commit-1].Op = chunk.Op{}
	}
	cs.core = New(cs.id, cs.run, state)
	if c.marks && !cs.old {
		cs.core.MarkTerms()
	}
	for _, peer := range c.chunkservers {
		if peer != cs && peer.core != nil {
			c.connect(cs.id, peer.id)
			c.connect(peer.id, cs.id)
		}
	}
}

// crash ends a process: of what was not durable, survives the first.
func (c *cluster) crash(cs *chunkserver, survives int) {
	cs.flush(survives)
	cs.core, cs.pending = nil, nil
	for _, peer := range c.chunkservers {
		if peer != cs {
			l := c.link(peer.id, cs.id)
			l.queue, l.late = nil, nil // there is no receiver
		}
	}
}

// connect replaces the connection in one direction. What was on the old one
// may arrive late.
func (c *cluster) connect(from, to chunk.ChunkserverID) {
	l := c.link(from, to)
	l.late = append(l.late, l.queue...)
	l.queue = nil
	c.step(c.chunkserver(from), PeerUp{to})
}

// deliver has the oldest message of a connection received.
func (c *cluster) deliver(from, to chunk.ChunkserverID) {
	l := c.link(from, to)
	m := l.queue[0]
	l.queue = l.queue[1:]
	c.receive(from, to, m)
}

// receive has a chunkserver take in a message, knowing from whom it is.
func (c *cluster) receive(from, to chunk.ChunkserverID, m Message) {
	if m.Kind == Appoint { // an older sender knows neither fences nor current members
		config := *m.Config
		config.Members, config.Fences = slices.Clone(config.Members), nil
		for i := range config.Members {
			config.Members[i].Current = false
		}
		m.Config = &config
	}
	c.step(c.chunkserver(to), Receive{from, m})
}

// sync makes the first k pending entries durable.
func (c *cluster) sync(cs *chunkserver, k int) {
	cs.flush(k)
	if slices.ContainsFunc(cs.pending, func(p pending) bool { return p.drop }) {
		return // what the disk has is no history any more
	}
	c.step(cs, Durable{chunk.LSN(len(cs.disk.entries))})
}

func (cs *chunkserver) flush(k int) {
	for _, p := range cs.pending[:k] {
		cs.disk.apply(p)
	}
	cs.pending = slices.Clone(cs.pending[k:])
}

func init() { buffer.Spoil(true) }

// lend has the data of an operation lie in memory that is garbage once it is unpinned, as that
// of a connection. The caller has to unpin op.
func lend(op *chunk.Op) {
	lent := buffer.Share(len(op.Data))
	copy(lent.Bytes, op.Data)
	op.Data, op.Memory = lent.Bytes, lent
}

// own ends that for a caller that retains op.
func own(op *chunk.Op) {
	if op.Memory != nil {
		op.Data, op.Memory = bytes.Clone(op.Data), nil
	}
}

// step is the shell.
func (c *cluster) step(cs *chunkserver, e Event) {
	switch given := e.(type) {
	case Submit:
		lend(&given.Op)
		defer given.Op.Unpin()
		e = given
	case Receive:
		lend(&given.Message.Entry.Op)
		defer given.Message.Entry.Op.Unpin()
		e = given
	}
	effects := cs.core.Step(e)
	for i := range effects.Journal {
		own(&effects.Journal[i].Op)
	}
	for i := range effects.Send {
		own(&effects.Send[i].Message.Entry.Op)
	}
	if effects.Promise != 0 {
		cs.flush(len(cs.pending)) // as the journal keeps its order
		if cs.disk.promised < c.restored && c.restored <= effects.Promise {
			cs.disk.restored()
		}
		cs.disk.promised = effects.Promise
	}
	if effects.Drop {
		cs.pending = append(cs.pending, pending{drop: true})
	}
	if effects.Reset != nil {
		cs.flush(len(cs.pending))
		cs.disk.reset(effects.Reset)
		cs.corrupt = 0
	}
	for _, e := range effects.Journal {
		if e.LSN != cs.last()+1 {
			panic(fmt.Sprintf("chunkserver %d journals entry %d after %d", cs.id, e.LSN, cs.last()))
		}
		cs.pending = append(cs.pending, pending{entry: &e})
	}
	for _, sent := range effects.Copies {
		copied := &copied{part: int(sent.Part.Part), sent: [partBlocks]bool{true, true}} // nothing is left
		if _, shed := e.(Shed); !shed {
			copied = &c.copied[sent.Data]
			if c.noSpace != nil && c.noSpace() {
				continue
			}
		}
		cs.pending = append(cs.pending, pending{copied: copied})
	}
	if effects.Trust {
		cs.pending = append(cs.pending, pending{trust: cs.core.config.Epoch})
	}
	for _, s := range effects.Send {
		if c.chunkserver(s.To).core != nil {
			l := c.link(cs.id, s.To)
			l.queue = append(l.queue, s.Message)
		}
	}
	if effects.Commit != 0 {
		cs.disk.commit = max(cs.disk.commit, min(effects.Commit, chunk.LSN(len(cs.disk.entries))))
	}
	c.stepped(cs, e, effects)
}
