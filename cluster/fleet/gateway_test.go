package fleet_test

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/google/uuid"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/replica"
	"github.com/localsnap/localsnap/chunkserver/wire"
	"github.com/localsnap/localsnap/cluster/lease"
	"github.com/localsnap/localsnap/fsm"
)

// Some worlds have gateways, on which package lease decides. They die, pause and are cut
// off, while leaders change and copysets wait.
const (
	handed promise = "a client that wants a volume whose gateway is gone has it within handover, if the copysets that could take its writes answer"
	kept   promise = "a gateway that is heard keeps what it has"
	leased promise = "no client reads a snapshot that may be purged"
)

const (
	// handover is longer than a gateway that is silent keeps what it has, and than copysets take
	// to go on without a member.
	handover = 30 * time.Second
	// readable is how long a gateway reads on without a word of the leader (see package volume).
	readable = wire.ReaderLease * 4 / 5
)

// An estate is the gateways of a world, and who has volumes through them.
type estate struct {
	w       *world
	runs    []*gateway
	tenants []*tenant
	alarmed time.Duration // when something last happened to a gateway
	tending bool
	heard   time.Duration // when the leader last heard all gateways that it can: they only say something while they are tended

	leader *leader
	lessor *lease.Lessor   // of that leader
	ending map[uint64]bool // attachments that the lessor has begun to end
}

// A gateway is one run of it: what package volume does about attachments.
type gateway struct {
	lease.Gateway
	up     bool
	frozen time.Duration   // until when it is paused
	cut    bool            // off from leaders
	ailed  time.Duration   // when it last could not be heard
	leader *leader         // to whom it is connected
	said   time.Duration   // when it sent the last heartbeat that was answered
	holds  map[uint64]bool // attachments that it takes for its own
}

// A tenant wants to write to a volume, or to read a snapshot of it.
type tenant struct {
	*estate
	volume     fsm.Volume
	snapshot   string
	disk       uuid.UUID     // reservation of the disk that he wants it for, if that is reserved
	at         *gateway      // nil: he wants nothing any more
	attachment uint64        // 0: he has none
	since      time.Duration // when he began to want one
	gone       bool          // what he wanted is forgotten since a restore
}

// settle starts gateways. Each tenant has a volume of few chunks, so that most copysets have none
// of it.
func (w *world) settle() {
	e := &estate{w: w, ending: make(map[uint64]bool)}
	w.estate = e
	for i := range 2 + w.rng.IntN(2) {
		e.start(fmt.Sprint("g", i))
	}
	for i := range 2 {
		v := w.must(fsm.CreateVolume{User: fsm.Root, Path: fmt.Sprint("/t", i), Size: uint64(1+i) * chunk.Size}).(fsm.Volume)
		w.homes[v.Root] = home{copyset: v.Range.OrFirst(w.copysets).Locate(v.Root, 0)}
		t := &tenant{estate: e, volume: v}
		e.tenants = append(e.tenants, t)
		if w.rng.IntN(2) == 0 {
			t.reserve()
		}
	}
	read := e.tenants[0].volume
	snapshot := w.must(fsm.CreateSnapshot{User: fsm.Root, Path: read.Path, Name: "s", UUID: w.uuid()}).(fsm.Snapshot)
	e.tenants = append(e.tenants, &tenant{estate: e, volume: read, snapshot: snapshot.Name})
	for _, t := range e.tenants {
		t.turn()
	}
	for range 3 {
		w.after(w.between(10*time.Second, 3*time.Minute), e.trouble)
	}
	if w.rng.IntN(200) == 0 {
		e.crowd(read, snapshot.Name)
	}
	e.succeed(w.leader, 50)
	w.after(w.between(20*time.Second, 5*time.Minute), func() {
		w.whenLed(func() {
			if _, err := w.apply(fsm.DeleteSnapshot{User: fsm.Root, UUID: snapshot.UUID}); err == nil {
				w.logf("the snapshot that a tenant reads is deleted")
				e.alarm()
			}
		})
	})
}

// crowd has more readers open a snapshot than a leader sees to at a time.
func (e *estate) crowd(v fsm.Volume, snapshot string) {
	g := e.runs[0]
	for range 300 {
		reader := tenant{volume: v, snapshot: snapshot, at: g}
		g.holds[e.w.must(reader.request()).(fsm.Grant).Attachment.ID] = true
	}
}

// start begins a run of a gateway.
func (e *estate) start(name string) {
	e.runs = append(e.runs, &gateway{Gateway: lease.Gateway{Name: name, Run: e.w.uuid()}, up: true, holds: make(map[uint64]bool)})
}

// run returns a gateway process by its ID. It returns nil for the unknown writers that the metadata
// assumes after a restore.
func (e *estate) run(id uuid.UUID) *gateway {
	i := slices.IndexFunc(e.runs, func(g *gateway) bool { return g.Run == id })
	if i < 0 {
		return nil
	}
	return e.runs[i]
}

// well reports whether leaders can hear a gateway.
func (e *estate) well(g *gateway) bool { return g.up && !g.cut && g.frozen <= e.w.now }

// succeed has trouble come soon after another leader has begun.
func (e *estate) succeed(last *leader, looks int) {
	switch {
	case e.w.leader != last:
		e.trouble()
	case looks > 0:
		e.w.after(5*time.Second, func() { e.succeed(last, looks-1) })
	}
}

// trouble has something happen to a gateway, whose tenants turn to another one.
func (e *estate) trouble() {
	w := e.w
	well := slices.DeleteFunc(slices.Clone(e.runs), func(g *gateway) bool { return !e.well(g) })
	if len(well) == 0 {
		return
	}
	g, long := well[w.rng.IntN(len(well))], w.between(time.Second, time.Minute)
	if e.led() {
		e.hear(g)
	}
	until := func(what string, do func()) {
		w.after(long, func() { w.logf("gateway %s %s", g.Name, what); do(); e.alarm() })
	}
	switch w.rng.IntN(6) {
	case 0, 1:
		w.logf("gateway %s dies", g.Name)
		g.up = false
		if w.rng.IntN(2) == 0 { // else its machine does, too
			e.hangUp(g)
		}
		until("starts", func() { e.start(g.Name) })
	case 2:
		w.logf("gateway %s is paused for %v", g.Name, long)
		g.frozen = w.now + long
		until("goes on", func() {})
	case 3:
		w.logf("gateway %s is cut off from leaders", g.Name)
		g.cut = true
		until("is cut off no more", func() { g.cut = false })
	case 4:
		w.logf("gateway %s is cut off from chunkservers", g.Name) // and keeps what it has
	case 5:
		for _, t := range e.tenants {
			if t.disk != uuid.Nil {
				t.reserve()
				t.turn()
			}
		}
	}
	e.alarm()
	for _, t := range e.tenants {
		w.after(w.between(0, 10*time.Second), func() {
			if t.at == g && t.snapshot == "" {
				t.turn()
			}
		})
	}
}

// hangUp ends the connection of a gateway with the leader, if there is one.
func (e *estate) hangUp(g *gateway) {
	if g.leader != nil && g.leader == e.leader {
		e.lessor.Close(g.Run)
	}
	g.leader = nil
}

// alarm has gateways be tended, until every client has its volume.
func (e *estate) alarm() {
	e.alarmed = e.w.now
	if !e.tending {
		e.tending = true
		e.tend()
	}
}

// led reports whether there is a leader who gives volumes to gateways.
func (e *estate) led() bool {
	l := e.w.leader
	if l == nil || l.frozen > e.w.now || !e.w.state.State().Settled() {
		return false
	}
	if e.leader != l {
		e.leader, e.lessor = l, lease.New()
		clear(e.ending)
	}
	l.time() // updates the process
	e.lessor.Process = l.fleet.Process
	return true
}

// tend is package coordinator's gateways.tend, and what gateways say meanwhile.
func (e *estate) tend() {
	w := e.w
	if e.led() {
		for _, g := range e.runs {
			e.hear(g)
		}
		e.heard = w.now
		for _, run := range e.lessor.Overdue(e.leader.time()) {
			w.after(w.delay(), func() { e.hangUp(e.run(run)) })
		}
		for from, begun := uint64(0), false; !begun || from != 0; begun = true {
			var errands []*lease.Errand
			errands, from = e.lessor.Review(e.leader.time(), w.state.State(), w.copysets, from)
			e.see(errands)
		}
	}
	switch waiting := slices.ContainsFunc(e.tenants, func(t *tenant) bool { return t.at != nil && t.attachment == 0 }); {
	case w.now-e.alarmed < 2*wire.ReaderLease:
		w.after(time.Second, e.tend)
	case waiting:
		w.after(5*time.Second, e.tend)
	default:
		e.tending = false
	}
}

// hear makes a gateway send a heartbeat, or find the leader and continue with what it has.
func (e *estate) hear(g *gateway) {
	w, now := e.w, e.leader.time()
	switch {
	case !e.well(g):
		g.ailed = w.now
	case g.leader == e.leader:
		if e.lessor.Hear(now, g.Run) {
			g.said = w.now
		}
	case e.lessor.Greet(now, g.Gateway):
		g.leader, g.said = e.leader, w.now
		known := make(map[uint64]bool)
		for a := range w.state.State().AttachmentsFrom(0) {
			known[a.ID] = true
			if a.Session == g.Run && !g.holds[a.ID] {
				e.lessor.Disown(a.ID)
			}
		}
		for _, id := range slices.Sorted(maps.Keys(g.holds)) {
			if !known[id] {
				e.lose(g, id)
			}
		}
	}
}

// lose has a gateway learn that an attachment has ended.
func (e *estate) lose(g *gateway, id uint64) {
	delete(g.holds, id)
	for _, t := range e.tenants {
		if t.attachment == id {
			t.turn()
		}
	}
}

// see has the leader see to errands, and to what follows from them.
func (e *estate) see(errands []*lease.Errand) {
	w, l := e.w, e.leader
	for _, errand := range errands {
		a, over := errand.Attachment(), false
		g := e.run(a.Session)
		answer := func(err error) {
			if !over {
				over = true
				e.see(e.lessor.Done(errand, err))
			}
		}
		if errand.Step != lease.Revoke && !e.ending[a.ID] {
			e.ending[a.ID] = true
			if g != nil && g.holds[a.ID] && e.well(g) && g.leader == l && w.now-g.ailed > wire.ReaderLease && !w.state.State().Ended(a) {
				w.fail(kept, "attachment %d of gateway %s is to end", a.ID, g.Name)
			}
		}
		switch errand.Step {
		case lease.Revoke:
			l.later(w.delay(), func() {
				if e.well(g) && g.leader == l {
					e.lose(g, a.ID)
					answer(nil)
				}
			})
		case lease.Fence:
			e.fence(errand, answer)
		case lease.Detach:
			l.later(w.between(time.Millisecond, 30*time.Millisecond), func() {
				w.must(fsm.Detach{Attachment: a.ID})
				e.ended(g, a)
				answer(nil)
			})
			continue
		}
		l.later(5*time.Second, func() { answer(wire.ErrUnavailable) })
	}
}

// fence has a copyset refuse a writer.
func (e *estate) fence(errand *lease.Errand, answer func(error)) {
	c, l, op := caller{w: e.w, copyset: errand.Copyset}, e.leader, errand.Op()
	if slices.ContainsFunc(e.w.chunkservers, func(cs *chunkserver) bool { return cs.slow == hanging }) {
		e.w.stir() // a lull would put off the heartbeats that report the disk
	}
	c.try(20*time.Millisecond, func(s *shell, a *attempt) { a.submit(s, &op) }, func(err error) {
		if errors.Is(err, chunk.ErrFenced) { // by a later one
			err = nil
		}
		l.later(0, func() { answer(err) })
	})
}

// ended checks that no gateway can use an attachment any more.
func (e *estate) ended(g *gateway, a fsm.Attachment) {
	w := e.w
	w.tally.Handed++
	if a.ReadOnly {
		if g.up && g.holds[a.ID] && w.now < g.said+readable {
			w.fail(leased, "gateway %s reads with attachment %d, which has ended, until %v", g.Name, a.ID, g.said+readable)
		}
		return
	}
	if g != nil && g.holds[a.ID] && e.well(g) {
		w.after(w.delay(), func() { e.lose(g, a.ID) }) // its next request is refused
	}
	t := e.tenants[slices.IndexFunc(e.tenants, func(t *tenant) bool { return t.volume.ID == a.Volume })]
	for i := range t.chunks() {
		t.write(a.ID, i, func(err error) {
			if err == nil {
				w.fail(fenced, "chunk %d of volume %d is written to with attachment %d, which has ended", i, a.Volume, a.ID)
			}
		})
	}
}

// turn makes the tenant request its volume again, at any gateway that runs.
func (t *tenant) turn() {
	up := slices.DeleteFunc(slices.Clone(t.runs), func(g *gateway) bool { return !g.up })
	if t.gone || len(up) == 0 {
		return
	}
	t.at, t.attachment, t.since = up[t.w.rng.IntN(len(up))], 0, t.w.now
	t.alarm()
	t.open(t.since)
}

// open asks the leader for an attachment, again and again: it is coordinator's freeing.
func (t *tenant) open(since time.Duration) {
	abandoned := t.gone || t.at == nil || t.since != since
	if abandoned || t.attachment != 0 {
		return
	}
	if t.led() && t.heard >= t.alarmed && t.well(t.at) && t.at.leader == t.leader {
		t.attach()
	}
	if t.at != nil && t.attachment == 0 {
		t.w.after(t.w.between(100*time.Millisecond, 3*time.Second), func() { t.open(since) })
	}
}

func (t *tenant) attach() {
	w, g, state := t.w, t.at, t.w.state.State()
	if held := state.Holders(t.volume.ID); t.snapshot == "" && len(held) > 0 {
		holder := t.run(held[0].Session)
		if holder == g {
			delete(g.holds, held[0].ID) // that has given it up, or would not ask
		}
		errands, soon := t.lessor.Vacate(t.leader.time(), state, w.copysets, t.volume.ID, g.Gateway)
		t.see(errands)
		if soon || held[0].Reservation != t.disk {
			t.wait()
		} else if holder != nil && holder.holds[held[0].ID] { // he goes on there
			t.at, t.attachment = holder, held[0].ID
		}
		return
	}
	value, err := w.apply(t.request())
	if err != nil { // the snapshot is deleted
		t.at = nil
		return
	}
	id := value.(fsm.Grant).Attachment.ID
	t.attachment, g.holds[id] = id, true
	if t.snapshot == "" {
		t.write(id, w.rng.Uint32N(t.chunks()), func(err error) {
			if errors.Is(err, chunk.ErrFenced) && t.attachment == id && !t.ending[id] {
				w.fail(handed, "volume %d refuses attachment %d, which is the latest", t.volume.ID, id)
			}
		})
	}
}

func (t *tenant) chunks() uint32 { return t.volume.Layout.Chunks(t.volume.Size) }

// write has a request arrive at the primary of a chunk, if there is one. It changes nothing.
func (t *tenant) write(attachment uint64, index uint32, answer func(error)) {
	c := caller{w: t.w, copyset: t.volume.Range.OrFirst(t.w.copysets).Locate(t.volume.Root, index)}
	if s := c.primary(); s != nil {
		ticket := s.ticket(func(r replica.Reply) { answer(r.Err) })
		s.step(replica.Submit{Ticket: ticket, Epoch: s.core.Config().Epoch, Op: chunk.Op{
			Kind: chunk.OpZero, Ref: chunk.Ref{Volume: t.volume.ID, Index: index}, Token: chunk.Token{Attachment: attachment, Seq: 1},
			Len: chunk.BlockSize, Data: make([]byte, 8),
		}})
	}
}

// wait makes sure that the tenant has not waited for too long.
func (t *tenant) wait() {
	w := t.w
	if w.now-max(t.since, w.disturbed, t.at.ailed) < handover || w.doubtful != nil {
		return
	}
	copysets := t.volume.Range.OrFirst(w.copysets)
	configs := copysets.Of(w.configs()) // after a restore, who had the volume may have written anywhere
	if w.tally.Restored == 0 {
		configs = nil
		for i := range t.chunks() {
			configs = append(configs, w.configs()[copysets.Locate(t.volume.Root, i)])
		}
	}
	if slices.ContainsFunc(configs, func(config chunk.Copyset) bool { return !w.serves(config) }) {
		return
	}
	w.fail(handed, "a tenant has waited for volume %d since %v", t.volume.ID, t.since)
}

// serves reports whether nothing keeps a copyset from answering.
func (w *world) serves(config chunk.Copyset) bool {
	there := 0
	for _, m := range config.Members {
		if cs := w.byID(m.Chunkserver); m.State == chunk.InSync && cs != nil && w.sound(cs) {
			there++
		}
	}
	decided := w.decided[config.ID]
	return there >= config.Redundancy() && (len(decided) == 0 || w.now-decided[len(decided)-1] >= resumed)
}
