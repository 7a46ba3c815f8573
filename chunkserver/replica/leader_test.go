package replica

import (
	"cmp"
	"errors"
	"slices"

	"github.com/localsnap/localsnap/chunkserver/chunk"
)

// lead does one thing that a metadata leader does.
func (s *sim) lead() {
	switch s.rng.IntN(6) {
	case 0, 1:
		if cs := s.chunkservers[s.rng.IntN(len(s.chunkservers))]; s.alive(cs) {
			s.step(cs, Configure{s.config})
		}
	case 2:
		s.listen()
	case 3, 4:
		s.reconfigure(false)
	case 5:
		if len(s.adoptions) > 0 {
			i := s.rng.IntN(len(s.adoptions))
			if s.proceed(s.adoptions[i]) {
				s.adoptions = slices.Delete(s.adoptions, i, i+1)
			}
		}
	}
}

// configureFormerMembers sends the configuration to each running chunkserver that it omits. The real leader
// does that once the new primary has confirmed the configuration. Until then, a removed primary keeps its
// pending requests, because it can neither commit them nor know that it must reject them.
func (s *sim) configureFormerMembers() {
	for _, cs := range s.chunkservers {
		isMember := s.config.Member(cs.id) != nil
		if s.alive(cs) && !isMember {
			s.step(cs, Configure{s.config})
		}
	}
}

// A report is what a leader has heard of a primary, which may be long ago.
type report struct {
	epoch chunk.Epoch
	Report
}

// listen has a leader hear of the primary.
func (s *sim) listen() {
	if s.config.Primary == 0 || !s.alive(s.chunkserver(s.config.Primary)) {
		return
	}
	core, r := s.chunkserver(s.config.Primary).core, &s.reports[s.rng.IntN(len(s.reports))]
	r.epoch, r.Report = core.Config().Epoch, core.Report()
}

// unasked is a leader that wants something else for no reason.
func (s *sim) unasked() {
	if s.rng.IntN(8) == 0 {
		s.adopt()
	} else {
		s.reconfigure(true)
	}
}

// reconfigure commits the next configuration in one step: any number of members
// change, and with them the primary, or it does for the sake of a turn. A leader
// acts on what it has heard whenever it likes, as long as that is about the
// configuration that it replaces.
func (s *sim) reconfigure(turn bool) {
	r := &s.reports[s.rng.IntN(len(s.reports))]
	next := s.config
	next.Epoch++
	next.Members = slices.Clone(next.Members)
	for i, m := range next.Members {
		if s.rng.IntN(2) == 0 && (m.Current || !s.swapDisk(m)) {
			next.Members[i] = s.nextState(&next, m, r)
		}
	}
	s.recount(&next)
	s.move(&next)
	s.continueFromCurrent(&next, r)
	s.markCurrent(&next, r)
	if p := next.Member(next.Primary); p == nil || p.State != chunk.InSync || turn {
		next.Primary = s.successor(&next)
	}
	if next.Primary == s.config.Primary && next.Replicas == s.config.Replicas && slices.Equal(next.Members, s.config.Members) {
		return
	}
	for _, before := range s.config.Members {
		m := next.Member(before.Chunkserver)
		if before.Chunkserver == s.forgetful && (m == nil || m.State == chunk.Syncing) {
			s.forgetful = 0
		}
		if before.State == chunk.Syncing && m != nil && m.State == chunk.InSync {
			s.tally.joins++
			if before.Current {
				s.tally.caughtUp++
			}
		}
	}
	s.logf("configuration %+v", next)
	s.reconfigured(next)
}

// recount may change the replica count. It rises only to the number of in-sync members.
func (s *sim) recount(next *chunk.Copyset) {
	if n := 1 + s.rng.IntN(3); !s.quiet && s.forgetful == 0 && s.rng.IntN(128) == 0 && n <= max(next.ReplicaCount(), inSync(next)) {
		s.tally.recounted++
		next.SetReplicaCount(n)
	}
}

// move may have a chunkserver join, or one leave that there are enough without.
func (s *sim) move(next *chunk.Copyset) {
	if s.quiet || s.rng.IntN(16) > 0 {
		return
	}
	if spare := s.spare(next); spare != nil {
		next.Members = append(next.Members, chunk.Member{Chunkserver: spare.id, Incarnation: spare.run, State: chunk.Syncing})
	} else if i := s.rng.IntN(len(next.Members)); len(next.Members) > next.ReplicaCount() && (s.forgetful == 0 || len(next.Members) > 3) && !next.Members[i].Current &&
		(next.Members[i].State != chunk.InSync || inSync(next) > 2 || inSync(next) > next.WriteMinimum() && s.forgetful == 0) {
		s.tally.left++
		next.Members = slices.Delete(next.Members, i, i+1)
	}
}

// successor is any member in sync.
func (s *sim) successor(config *chunk.Copyset) chunk.ChunkserverID {
	for {
		if m := config.Members[s.rng.IntN(len(config.Members))]; m.State == chunk.InSync {
			return m.Chunkserver
		}
	}
}

// nextState is what a leader that has heard r makes of a member in the next
// configuration.
func (s *sim) nextState(next *chunk.Copyset, m chunk.Member, r *report) chunk.Member {
	cs := s.chunkserver(m.Chunkserver)
	fresh := r.epoch == s.config.Epoch
	synced, lagging := fresh && slices.Contains(r.Synced, cs.id), fresh && slices.Contains(r.Lagging, cs.id)
	restarted := cs.core != nil && cs.run != m.Incarnation
	switch m.State {
	case chunk.Out:
		if spare := s.spare(next); spare != nil && !m.Current && s.rng.IntN(8) == 0 {
			s.tally.replaced++
			return chunk.Member{Chunkserver: spare.id, Incarnation: spare.run, State: chunk.Syncing}
		}
		if s.alive(cs) {
			m.State, m.Incarnation = chunk.Syncing, cs.run
		}
	case chunk.Syncing:
		switch {
		case restarted:
			m.Incarnation = cs.run
		case synced:
			m.State = chunk.InSync
		case lagging, !s.quiet && s.rng.IntN(256) == 0:
			m.State = chunk.Out
		}
	case chunk.InSync:
		switch {
		case fresh && slices.Contains(r.Suspects, cs.id) && inSync(next) > 1, s.mayDrop(next, cs) && (lagging || !s.quiet && s.rng.IntN(s.patience) == 0):
			m.State = chunk.Out
		case restarted:
			m.Incarnation = cs.run
		}
	}
	return m
}

// mayDrop reports whether a member in sync can be spared. The last but one of three replicas is only
// when it is down, or the leader is impatient. Neither of the last two may have lost writes.
func (s *sim) mayDrop(next *chunk.Copyset, cs *chunkserver) bool {
	left := inSync(next)
	return left > 2 || left == 2 && s.forgetful == 0 && !s.quiet && (!s.alive(cs) || next.WriteMinimum() == 1 || s.patience == impatient)
}

// An adoption is a leader's attempt to find out who has what, as after a disaster,
// when it knows only who the members are. Another leader may be at it too.
type adoption struct {
	base    chunk.Copyset // the configuration that it is to replace
	answers map[chunk.ChunkserverID]answer
}

type answer struct {
	run       chunk.Incarnation
	whole     bool
	lastEpoch chunk.Epoch
	last      chunk.LSN
}

// compare tells which history reaches further.
func (a answer) compare(b answer) int {
	return cmp.Or(cmp.Compare(a.lastEpoch, b.lastEpoch), cmp.Compare(a.last, b.last))
}

func (s *sim) adopt() {
	if len(s.adoptions) < 2 && s.config.Epoch > 0 {
		s.adoptions = append(s.adoptions, &adoption{base: s.config, answers: make(map[chunk.ChunkserverID]answer)})
	}
}

// proceed goes one step on with an adoption, and reports when it is over. All
// members must answer.
func (s *sim) proceed(a *adoption) bool {
	if a.base.Epoch != s.config.Epoch {
		// Another leader was faster, which this one hears late.
		if cs := s.chunkservers[s.rng.IntN(len(s.chunkservers))]; s.alive(cs) && s.rng.IntN(2) == 0 {
			s.seal(a, cs)
		}
		return true
	}
	for _, m := range a.base.Members {
		cs := s.chunkserver(m.Chunkserver)
		if found, ok := a.answers[m.Chunkserver]; !ok || found.run != cs.run {
			if s.alive(cs) {
				s.seal(a, cs)
			}
			return false
		}
	}
	s.conclude(a)
	return true
}

// seal asks a chunkserver, whose answer comes at once.
func (s *sim) seal(a *adoption, cs *chunkserver) {
	epoch, promised := a.base.Epoch+1, cs.disk.promised
	s.restored = max(s.restored, epoch)
	s.step(cs, Seal{Ticket: sealTicket, Epoch: epoch})
	r := s.sealed
	if r.Err != nil {
		if !errors.Is(r.Err, chunk.ErrStaleEpoch) {
			s.fail("seal: %v", r.Err)
		}
		return
	}
	if epoch < promised {
		s.fail("chunkserver %d is sealed for %d, having promised %d", cs.id, epoch, promised)
	}
	if cs.last() != 0 && (r.Last != cs.last() || r.LastEpoch != cs.entry(r.Last).Epoch) {
		s.fail("chunkserver %d says that it ends at %d.%d", cs.id, r.LastEpoch, r.Last)
	}
	s.logf("chunkserver %d sealed for %d: %d.%d, whole: %v", cs.id, epoch, r.LastEpoch, r.Last, cs.disk.whole)
	a.answers[cs.id] = answer{cs.run, cs.disk.whole && r.Gap == 0, r.LastEpoch, r.Last}
}

// conclude has those members be in sync whose copies are whole and reach furthest.
// The others are resynced. If there is nothing to go on from, it turns out
// that there was no disaster: the members stay what they were.
func (s *sim) conclude(a *adoption) {
	next := a.base
	next.Epoch++
	if latest, ok := a.latest(); ok && len(s.fences)+len(next.Fences) == 0 { // a real restore fences all writers again
		next.Members = slices.Clone(next.Members)
		for i := range next.Members {
			m, found := &next.Members[i], a.answers[next.Members[i].Chunkserver]
			m.Incarnation, m.State, m.Current = found.run, chunk.Syncing, false
			if found.whole && found.compare(latest) == 0 {
				m.State = chunk.InSync
			} else if m.Chunkserver == s.forgetful {
				s.forgetful = 0
			}
		}
		next.Primary = s.successor(&next)
		s.tally.adopted++
		s.acceptRestore(next)
	}
	s.logf("configuration %+v", next)
	s.reconfigured(next)
}

// latest returns the whole copy that reaches furthest, unless another one, which is
// not whole, is of a later epoch.
func (a *adoption) latest() (latest answer, ok bool) {
	for _, found := range a.answers {
		if found.whole && (!latest.whole || found.compare(latest) > 0) {
			latest = found
		}
	}
	for _, found := range a.answers {
		if !found.whole && found.lastEpoch > latest.lastEpoch {
			return latest, false
		}
	}
	return latest, latest.whole
}

// spare returns a chunkserver that runs and is no member, nor will be; or nil.
func (s *sim) spare(next *chunk.Copyset) *chunkserver {
	for _, cs := range s.chunkservers {
		if s.config.Member(cs.id) == nil && next.Member(cs.id) == nil && s.alive(cs) {
			return cs
		}
	}
	return nil
}

// swapDisk may put another disk into a member that is out and does not run: a
// new one, or one that it once had.
func (s *sim) swapDisk(m chunk.Member) bool {
	cs := s.chunkserver(m.Chunkserver)
	if m.State != chunk.Out || cs.core != nil || s.quiet || s.rng.IntN(16) > 0 {
		return false
	}
	if s.counted(cs) {
		return false
	}
	now := cs.disk.clone()
	if cs.shelf == nil || s.rng.IntN(2) == 0 {
		s.logf("chunkserver %d gets a new disk", cs.id)
		cs.disk = newDisk()
	} else {
		s.logf("chunkserver %d gets an old disk, which ends at %d", cs.id, len(cs.shelf.entries))
		cs.disk = *cs.shelf
	}
	cs.shelf = now
	return true
}

// shed may make an out member shed a part, whatever the primary has.
func (s *sim) shed(cs *chunkserver) {
	if m := s.config.Member(cs.id); !s.alive(cs) || m == nil || m.State != chunk.Out || s.rng.IntN(4) > 0 {
		return
	}
	s.tickets++
	e := Shed{Ticket: s.tickets, Epoch: cs.core.config.Epoch, Parts: []chunk.Part{{Part: uint8(s.rng.IntN(simParts))}}}
	s.logf("chunkserver %d sheds part %d", cs.id, e.Parts[0].Part)
	s.ask(cs, e.Ticket, e)
}
