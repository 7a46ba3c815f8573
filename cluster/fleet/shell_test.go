package fleet_test

import (
	"cmp"
	"slices"
	"time"

	"github.com/localsnap/localsnap/chunkserver/ancestry"
	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/replica"
	"github.com/localsnap/localsnap/chunkserver/resync"
	"github.com/localsnap/localsnap/chunkserver/wire"
)

// A shell carries out the effects of a copyset's core.
type shell struct {
	cs      *chunkserver
	id      chunk.CopysetID
	core    *replica.Core
	disk    *disk
	pending []pending     // not durable yet
	spare   []pending     // is empty
	began   time.Duration // when the first of pending was submitted
	waiting []request
	replied []request // whose answers are due, in order
	last    replica.Ticket
	told    wire.Report
	sent    wire.Position // the last one in this session
	serves  chunk.Epoch   // in which it answers as the primary; else 0

	// A promise or a reset waits for the disk's round, and holds the copyset's lock meanwhile.
	held    *replica.Effects // the effects that wait, or nil
	blocked []replica.Event  // the events that wait for the lock

	pull     *pull // what is in flight to bring the copy up to date, or nil
	shedding *pull // and to make room for that

	onSync, onReply func() // the methods sync and answer, which would be allocated for each use
}

// A request is one that a core has received.
type request struct {
	reply  replica.Reply
	answer func(replica.Reply)
}

// pending is something that was handed to the store.
type pending struct {
	entry chunk.Entry // to be executed, unless apply does what there is to do
	apply func()
	done  func() // unless nil
}

func (s *shell) flush(n int) {
	some := s.pending[:n]
	s.pending, s.spare = append(s.spare[:0], s.pending[n:]...), nil
	for i := range some {
		p := &some[i]
		if p.apply != nil {
			p.apply()
		} else {
			s.disk.execute(&p.entry)
		}
	}
	for i := range some {
		p := &some[i]
		if p.done != nil {
			p.done()
		}
	}
	s.spare = some
}

// flushAll completes a round of writes.
func (s *shell) flushAll() {
	s.cs.load.Rounds++
	s.cs.load.Busy += s.cs.w.now - s.began
	s.flush(len(s.pending))
}

// keep hands something to the store, which takes its time.
func (s *shell) keep(p pending) {
	s.pending = append(s.pending, p)
	if len(s.pending) > 1 {
		return
	}
	w := s.cs.w
	s.began = w.now
	s.cs.later(w.between(200*time.Microsecond, 3*time.Millisecond)+s.cs.slow%hanging, s.onSync)
}

// sync ends the disk's round, unless the disk hangs, and resumes whatever waited for it.
func (s *shell) sync() {
	if s.cs.slow == hanging {
		s.cs.later(time.Second, s.onSync)
		return
	}
	s.flushAll()
	if held := s.held; held != nil {
		s.held = nil
		s.execute(*held)
	}
	for s.held == nil && len(s.blocked) > 0 {
		e := s.blocked[0]
		s.blocked = s.blocked[1:]
		s.step(e)
	}
	if s.held == nil { // otherwise the next round reports it
		s.step(replica.Durable{LSN: s.disk.last})
	}
}

// ticket returns the ticket for a request whose reply is passed to answer.
func (s *shell) ticket(answer func(replica.Reply)) replica.Ticket {
	s.last++
	s.waiting = append(s.waiting, request{replica.Reply{Ticket: s.last}, answer})
	return s.last
}

// answer delivers the oldest reply.
func (s *shell) answer() {
	r := s.replied[0]
	s.replied = s.replied[:copy(s.replied, s.replied[1:])]
	r.answer(r.reply)
}

func (s *shell) step(e replica.Event) {
	if s.held != nil {
		s.blocked = append(s.blocked, e)
		return
	}
	effects := s.core.Step(e)
	if len(effects.Reply) > 0 {
		if asked, ok := e.(replica.Submit); ok && asked.Op.Kind == chunk.OpPurge {
			s.checkPurge(effects.Reply[0].Err)
		}
	}
	s.execute(effects)
}

// hold keeps effects for the end of the disk's round.
func (s *shell) hold(effects replica.Effects) { s.held = &effects }

// execute executes effects, as far as it can without waiting for the disk.
func (s *shell) execute(effects replica.Effects) {
	d, w := s.disk, s.cs.w
	if (effects.Promise != 0 || effects.Trust) && len(s.pending) > 0 {
		s.hold(effects)
		return
	}
	if effects.Promise != 0 {
		if effects.Promise.RestoredSince(d.promised) {
			d.trusted = ancestry.Trust{}
		}
		d.promised = effects.Promise
	}
	if effects.Trust {
		if d.whole == 0 {
			d.horizon = d.last
		}
		d.whole, d.trusted.Presumed = s.core.Config().Epoch, 0
	}
	if effects.Drop {
		s.keep(pending{apply: func() { *d = disk{promised: d.promised} }})
	}
	if effects.Reset != nil && len(s.pending) > 0 {
		effects.Promise, effects.Trust, effects.Drop = 0, false, false
		s.hold(effects)
		return
	}
	if effects.Reset != nil {
		d.adopt(effects.Reset)
	}
	for i := range effects.Journal {
		e := &effects.Journal[i]
		s.keep(pending{entry: *e})
		if e.Op.Kind == chunk.OpPurge && s.pull != nil && s.pull.attempt != nil {
			s.pull.attempt.Purged(e.Op.Ref)
		}
	}
	if len(effects.Copies) > 0 {
		s.install(effects.Copies)
	}
	for i := range effects.Send {
		if l := s.cs.link(effects.Send[i].To); l.live() {
			l.send(&effects.Send[i].Message)
		}
	}
	if effects.Commit != 0 {
		d.committed(effects.Commit)
	}
	if serves := s.core.Serving(); serves != s.serves {
		s.serves = serves
		w.stir() // clients who ask again are answered
	}
	for _, r := range effects.Reply {
		i := slices.IndexFunc(s.waiting, func(asked request) bool { return asked.reply.Ticket == r.Ticket })
		s.replied = append(s.replied, request{r, s.waiting[i].answer})
		s.waiting = s.waiting[:i+copy(s.waiting[i:], s.waiting[i+1:])]
	}
	s.follow()
	for range effects.Reply {
		s.cs.later(0, s.onReply)
	}
}

// checkPurge makes sure that a primary whose members keep up does not refuse a purge. Purges may wait once the primary
// keeps as many uncommitted entries for a current member as it can.
func (s *shell) checkPurge(err error) {
	r := s.core.Report()
	mayRefuse := s.core.Serving() == 0 || len(r.Lagging)+len(r.Suspects) > 0 || r.Backlogged
	if err != nil && !mayRefuse {
		s.cs.w.fail(purged, "copyset %d answers a purge with %v: %s", s.id, err, shown(s.core.Config()))
	}
}

// install makes parts what the primary has sent in one message. It skips those for which there is no room.
func (s *shell) install(copies []chunk.Copy) {
	var failure error
	room := s.cs.free()
	for _, c := range copies {
		part, content := c.Part, block{}
		if c.Data > 0 { // else it is to be empty
			content = s.cs.w.copied[c.Data-1]
		}
		takesRoom := s.disk.takesRoom(part.Ref.Index, int(part.Part), content)
		if takesRoom && room == 0 {
			failure = chunk.ErrNoSpace
			continue
		}
		if takesRoom {
			room--
			s.cs.room.Came(s.id, chunk.PartSize)
		}
		if content.damaged { // no reachable member has it
			s.cs.alarm()
		}
		s.keep(pending{apply: func() { s.disk.put(layerOf(part), int(part.Part), content, s.disk.last+1) }})
	}

	pull, first := s.pull, copies[0].Part
	s.keep(pending{apply: func() {}, done: func() { pull.stored(first, failure) }})
}

// report has the leader told when there is something new about members.
func (s *shell) report() {
	if r := wire.ReportOf(s.core); !r.Equal(s.told) {
		s.told, s.cs.news = r, true
	}
}

// admits reports whether every member that a write requires has free space.
func (s *shell) admits() bool {
	if s.cs.full() {
		return false
	}
	for _, l := range s.cs.links {
		if l.full && s.core.Awaits(l.id) {
			return false
		}
	}
	return true
}

// makeRoom has a copy that is out shed stale blocks, if there is no room for it.
func (s *shell) makeRoom() {
	config := s.core.Config()
	var state chunk.MemberState
	if m := config.Member(s.cs.self); m != nil {
		state = m.State
	}
	if s.cs.measured().Pressed(s.id, state) && s.shedding == nil {
		s.shedding = &pull{shell: s, primary: config.Primary, epoch: config.Epoch}
		s.shedding.try(true, func(error) { s.shedding = nil })
	}
}

// consult asks the same copyset at another chunkserver, and gives up after a while.
func (s *shell) consult(at chunk.ChunkserverID, serve func(o *shell, reply func(error)), done func(error)) {
	cs, w := s.cs, s.cs.w
	answered := false
	answer := func(err error) {
		if !answered {
			answered = true
			done(err)
		}
	}
	cs.later(10*time.Second, func() { answer(wire.ErrUnavailable) })
	l := cs.link(at)
	if !l.live() {
		cs.later(0, func() { answer(wire.ErrUnavailable) })
		return
	}
	to, run := l.to, l.run
	w.after(w.delay(), func() {
		if !to.up || to.run != run {
			cs.later(0, func() { answer(wire.ErrUnavailable) })
			return
		}
		if !w.carries(cs.index, to.index) {
			return
		}
		to.later(0, func() {
			serve(to.core(s.id), func(err error) {
				if w.carries(to.index, cs.index) {
					cs.later(w.delay(), func() { answer(err) })
				}
			})
		})
	})
}

// A pull brings a copy up to date on one stream (see package chunkserver).
type pull struct {
	shell   *shell
	self    chunk.ChunkserverID // as which it asks
	primary chunk.ChunkserverID
	epoch   chunk.Epoch
	round   uint64
	attempt *resync.Attempt            // nil if none is in flight
	wanted  map[chunk.Part]func(error) // by the first part of a message; told when that is stored, or why it isn't
}

// follow begins a pull if the core is on a new stream.
func (s *shell) follow() {
	primary, epoch, round, ok := s.core.Pulling()
	if s.pull != nil && (!ok || s.pull.epoch != epoch || s.pull.round != round) {
		s.pull.attempt, s.pull = nil, nil
	}
	if ok && s.pull == nil {
		s.pull = &pull{shell: s, self: s.cs.self, primary: primary, epoch: epoch, round: round, wanted: make(map[chunk.Part]func(error))}
		s.pull.run(20 * time.Millisecond)
	}
}

// run tries until everything is here.
func (p *pull) run(pause time.Duration) {
	if s := p.shell; s.pull == p {
		p.try(false, func(err error) {
			if err != nil {
				s.cs.later(pause, func() { p.run(min(2*pause, time.Second)) })
			}
		})
	}
}

// try makes an attempt, and tells what became of it unless the stream has ended.
func (p *pull) try(out bool, done func(error)) {
	trust := p.shell.disk.trust()
	attempt, tasks := resync.Start(resync.Options{Trusted: trust.Baseline(), Distrusted: trust.Distrusted(), Out: out})
	p.attempt = attempt
	underWay := 0
	var carryOut func([]resync.Task)
	carryOut = func(tasks []resync.Task) {
		underWay += len(tasks)
		for _, task := range tasks {
			p.do(task, func(answer resync.Answer) {
				if p.attempt != attempt {
					return
				}
				underWay--
				next, err := attempt.Step(answer)
				carryOut(next)
				if p.attempt == attempt && (err != nil || underWay == 0) {
					p.attempt = nil
					done(err)
				}
			})
		}
	}
	carryOut(tasks)
}

// do carries out a task of an attempt.
func (p *pull) do(task resync.Task, answer func(resync.Answer)) {
	s, room := p.shell, p.shell.cs.room
	result := func(err error) { answer(resync.Answer{Task: task, Err: err}) }
	switch t := task.(type) {
	case resync.Changes:
		p.query(task, t.Here, answer)
	case resync.Survey:
		p.query(task, t.Here, answer)
	case resync.Inspect:
		p.query(task, t.Here, answer)
	case resync.Claim:
		turned, err := s.cs.measured().Claim(s.id, t, s.core.Short())
		s.cs.news = s.cs.news || turned || slices.Contains(room.NeedMargin(), s.id)
		if turned {
			s.cs.w.logf("chunkserver %d has room for copyset %d: %v", s.cs.id, s.id, err == nil)
		}
		result(err)
	case resync.Shed:
		ticket := s.ticket(func(r replica.Reply) { result(r.Err) })
		s.step(replica.Shed{Ticket: ticket, Epoch: p.epoch, Parts: t.Parts})
	case resync.Pull:
		p.pace(t, func() { p.get(t, result) })
	case resync.Finish:
		room.Release(s.id)
		p.finish(result)
	}
}

// query has the local replica or the primary's answer a task, once its disk reflects its history.
func (p *pull) query(task resync.Task, here bool, answer func(resync.Answer)) {
	var found resync.Answer
	look := func(o *shell, reply func(error)) {
		ticket := o.ticket(func(r replica.Reply) {
			found = o.disk.answer(task)
			reply(cmp.Or(r.Err, found.Err))
		})
		o.step(replica.Settle{Ticket: ticket, Epoch: p.epoch})
	}
	done := func(err error) {
		found.Task, found.Err = task, err
		answer(found)
	}

	if here {
		look(p.shell, done)
	} else {
		p.shell.consult(p.primary, look, done)
	}
}

// finish tells the primary that the resync is complete, once the leader knows of the blocks that it could not get.
func (p *pull) finish(done func(error)) {
	s := p.shell
	if s.pull == p && s.cs.hidesDamage(s.id) {
		s.cs.w.stir()
		s.cs.later(round, func() { p.finish(done) })
		return
	}
	if s.core.Gap() != 0 {
		ticket := s.ticket(func(r replica.Reply) {
			if r.Err != nil {
				done(r.Err)
			} else {
				p.finish(done)
			}
		})
		s.step(replica.Complete{Ticket: ticket, Epoch: p.epoch, Round: p.round})
		return
	}
	s.consult(p.primary, func(o *shell, reply func(error)) {
		ticket := o.ticket(func(r replica.Reply) { reply(r.Err) })
		o.step(replica.Need{Ticket: ticket, Epoch: p.epoch, Chunkserver: p.self, Round: p.round})
	}, done)
}

// pace calls get when the rebuild limit allows the parts of a task.
func (p *pull) pace(t resync.Pull, get func()) {
	cs, w := p.shell.cs, p.shell.cs.w
	if w.partTime == 0 {
		get()
		return
	}
	cs.pacedUntil = max(cs.pacedUntil, w.now) + time.Duration(len(t.Parts))*w.partTime
	cs.later(cs.pacedUntil-w.now, func() {
		if p.attempt != nil {
			w.stir()
			get()
		}
	})
}

// get has parts made equal to the primary's, which may send them in several messages.
func (p *pull) get(t resync.Pull, done func(error)) {
	sent, outstanding, attempt := 0, 2, p.attempt // the reply and the message arrive in any order
	var failure error
	arrived := func(err error) {
		failure = cmp.Or(failure, err)
		outstanding--
		switch {
		case outstanding != 0:
		case failure != nil || sent == len(t.Parts) || p.attempt != attempt:
			done(failure)
		default:
			t.Parts = t.Parts[sent:]
			p.get(t, done)
		}
	}

	p.wanted[t.Parts[0]] = arrived
	p.shell.consult(p.primary, func(o *shell, reply func(error)) {
		sent = len(t.Parts) - o.cs.w.rng.IntN(2)*o.cs.w.rng.IntN(len(t.Parts))
		o.supply(p, t.Parts[:sent], t.Share, reply)
	}, func(err error) {
		if err != nil {
			outstanding = 1 // no message may follow
		}
		arrived(err)
	})
}

// stored takes in that the message that begins with a part is durable, or why it isn't.
func (p *pull) stored(first chunk.Part, err error) {
	if p == nil || p.wanted[first] == nil {
		return
	}
	done := p.wanted[first]
	delete(p.wanted, first)
	p.shell.cs.later(0, func() { done(err) })
}

// supply sends parts of one chunk in one message, including those that the member already has.
func (s *shell) supply(p *pull, parts []chunk.Part, share bool, done func(error)) {
	ticket := s.ticket(func(r replica.Reply) {
		if r.Err != nil {
			done(r.Err)
			return
		}
		w := s.cs.w
		s.cs.later(w.between(time.Millisecond, w.bulk), func() {
			release := replica.Release{Ticket: r.Ticket}
			for _, part := range parts {
				w.copied = append(w.copied, s.readCopy(part))
				release.Copies = append(release.Copies, chunk.Copy{Part: part, Data: uint64(len(w.copied))})
			}
			s.step(release)
			done(nil)
		})
	})

	from, until := parts[0].Off(), parts[len(parts)-1].Off()+chunk.PartSize
	s.step(replica.Hold{Ticket: ticket, Epoch: p.epoch, Chunkserver: p.self, Round: p.round, Ref: parts[0].Ref, Off: from, Len: until - from, Relatives: share})
}

// readCopy returns the block of a part, after an attempt to repair it if it is damaged.
func (s *shell) readCopy(part chunk.Part) block {
	id, i := layerOf(part), int(part.Part)
	if !s.disk.at(id, i).damaged {
		return s.disk.at(id, i)
	}

	at, _ := s.disk.find(id)
	if !s.cs.repair(s.id, &s.disk.layers[at], i) {
		s.cs.w.tally.Remained++
	}
	return s.disk.at(id, i)
}

func layerOf(p chunk.Part) chunk.LayerID { return chunk.LayerID{Ref: p.Ref, Seq: p.Seq} }

// measured is the room that there is now, in which each block takes a part.
func (cs *chunkserver) measured() *resync.Room {
	free := uint64(cs.free())
	cs.room.SetMargin(uint64(cs.w.margin) * chunk.PartSize)
	cs.room.Measured((uint64(cs.space)-free)*chunk.PartSize, chunk.Room{Bytes: free * chunk.PartSize, Files: chunk.Boundless})
	return cs.room
}
