package fleet_test

import (
	"encoding/binary"
	"errors"
	"slices"
	"time"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/replica"
	"github.com/localsnap/localsnap/cluster/fleet"
	"github.com/localsnap/localsnap/fsm"
)

// A client writes and reads one block of a volume, one thing after the other, and
// remembers what it was answered: it is the observer who tells what must not be lost.
type client struct {
	caller
	volume *volume
	of     *snapshot // is only read; nil: the volume itself is also written
	block  int

	written uint64        // the last number that was written here
	certain uint64        // what every read from now on must show at least
	forked  uint64        // up to where others have written elsewhere, since this is a clone, or was rolled back
	ended   uint64        // up to where lost writers have written
	void    uint64        // up to where nothing else can come up any more
	settled bool          // what is there is known
	strays  bool          // a write was refused, and may yet be carried out
	held    time.Duration // when it last began to wait for longer than sluggish

	writing     chunk.Op // its latest write
	write, read func()   // see prepare
}

// prepare binds the methods that each request needs, which would otherwise be allocated each time.
func (c *client) prepare() {
	sendWrite, wrote, sendRead, pause := c.sendWrite, c.wrote, c.sendRead, func(error) { c.pause() }
	c.write = func() { c.try(20*time.Millisecond, sendWrite, wrote) }
	c.read = func() { c.try(20*time.Millisecond, sendRead, pause) }
}

// blockOf is what a block has behind an operation.
func blockOf(op *chunk.Op) block {
	return block{id: binary.LittleEndian.Uint64(op.Data), data: op.Kind == chunk.OpWrite}
}

func (c *client) op(kind chunk.OpKind) chunk.Op {
	return chunk.Op{
		Kind: kind, Ref: c.volume.ref, Token: chunk.Token{Attachment: c.volume.attachment, Seq: c.volume.seq},
		Off: uint32(c.block) * chunk.PartSize, Len: chunk.BlockSize, Data: binary.LittleEndian.AppendUint64(nil, c.written),
	}
}

// work has the client want something, again and again.
func (c *client) work() {
	w := c.w
	c.asked = w.now
	c.request++
	if !c.settled || w.rng.IntN(3) == 0 {
		c.read()
		return
	}
	w.count++
	c.written = w.count
	kind := chunk.OpWrite
	if w.frugal || w.rng.IntN(4) == 0 {
		kind = chunk.OpZero
	}
	c.writing = c.op(kind)
	c.write()
}

// pause ends what the client wanted.
func (c *client) pause() {
	c.held = c.holdup()
	c.rest()
	if c.of != nil {
		return
	}
	if c.volume.holds(c) {
		return
	}
	c.goOn()
}

// goOn has the client want something else after a while: a short one if something has happened
// lately, or happens meanwhile.
func (c *client) goOn() {
	w := c.w
	switch {
	case w.still:
		c.rise(rounds)
	case w.now-w.stirred < drowsiness:
		c.rise(w.between(10*time.Millisecond, 6*time.Second))
	default:
		w.resting = append(w.resting, rest{c, c.request})
		c.rise(w.between(time.Second, w.lazy))
	}
}

// rise has the client want something else, unless it has until then.
func (c *client) rise(pause time.Duration) {
	request := c.request
	c.w.after(pause, func() {
		if c.request == request {
			c.work()
		}
	})
}

// A rest is that of a client behind a request.
type rest struct {
	*client
	request int
}

// rouse has all clients go on that rest, as something has happened.
func (w *world) rouse() {
	resting := w.resting
	w.resting = nil
	for _, r := range resting {
		if r.client.request == r.request {
			r.rise(w.between(10*time.Millisecond, 6*time.Second))
		}
	}
}

// holdup is when the client last began to wait for longer than sluggish.
func (c *client) holdup() time.Duration {
	if c.asked >= 0 && c.w.now-c.asked > sluggish {
		return c.asked
	}
	return c.held
}

func (c *client) sendWrite(s *shell, a *attempt) {
	if c.writing.Kind == chunk.OpWrite && !s.admits() {
		a.answer(chunk.ErrNoSpace)
		return
	}
	a.submit(s, &c.writing)
}

func (c *client) wrote(err error) {
	switch {
	case err == nil:
		c.w.tally.Written++
		c.certain, c.strays = c.written, false
	case errors.Is(err, chunk.ErrNoSpace):
		c.w.tally.Full++
		c.w.stir() // the leader is to hear of that disk
		c.refused()
		c.settled, c.strays = false, c.strays || c.unheard
	default:
		c.w.fail(serving, "a write to copyset %d is answered with %v", c.copyset, err)
	}
	c.pause()
}

// refused checks that no write is rejected for long while members on two machines have plenty of room
// outside their margins.
func (c *client) refused() {
	w := c.w
	config := w.configs()[c.copyset]
	w.lasts(resumed, func() bool {
		s := c.primary()
		roomy := slices.DeleteFunc(fleet.InSync(config), func(m chunk.Member) bool {
			cs := w.byID(m.Chunkserver)
			return cs == nil || !w.sound(cs) || cs.free() <= blocks+w.margin
		})
		return len(roomy) >= fsm.MinInSync && w.machinesOf(roomy) >= min(2, w.machinesOf(fleet.InSync(config))) && w.configs()[c.copyset].Epoch == config.Epoch && s != nil && !s.admits()
	}, func() {
		w.fail(admitted, "for %v writes to copyset %d failed for lack of space, though two members have some: %s", resumed, config.ID, shown(config))
	})
}

// sees is the view that the client reads.
func (c *client) sees() *chunk.View {
	if c.of != nil {
		return c.of.view
	}
	return c.volume.view
}

// shownBy is what a disk would show the client.
func (c *client) shownBy(d *disk) block { return d.read(c.sees(), c.volume.ref.Index, c.block) }

func (c *client) sendRead(s *shell, a *attempt) {
	epoch, certain := s.core.Serving(), c.certain
	if epoch == 0 {
		a.answer(chunk.ErrNotReady)
		return
	}
	l := s.disk.source(c.sees(), c.volume.ref.Index, c.block)
	if l != nil && l.blocks[c.block].damaged && !s.cs.repair(s.id, l, c.block) {
		c.w.mourn(s.id, l, c.block)
		a.answer(chunk.ErrDamaged)
		return
	}
	found := c.shownBy(s.disk)
	ticket := s.ticket(func(r replica.Reply) {
		if r.Err == nil && (c.request == a.request || found.id < certain) { // a lost writer's read tells its successor nothing
			c.check(s, found, certain)
		}
		a.answer(r.Err)
	})
	s.step(replica.Read{Ticket: ticket, Epoch: epoch, Ref: c.volume.ref, Off: uint32(c.block) * chunk.PartSize, Len: chunk.BlockSize})
}

// check: a read shows what was answered before, or something later.
func (c *client) check(s *shell, found block, certain uint64) {
	broken := durable
	switch {
	case found.id < certain:
	case found.id == c.certain, found.id > c.void:
		c.certain, c.settled, c.void = max(c.certain, found.id), true, max(c.void, c.ended)
		return
	case found.id <= c.forked:
		broken = frozen
	default:
		broken = fenced
	}
	c.w.fail(broken, "copyset %d is read at chunkserver %d in epoch %d, and block %d of volume %d shows write %d: it was %d",
		c.copyset, s.cs.id, s.core.Config().Epoch, c.block, c.volume.ref.Volume, found.id, certain)
}
