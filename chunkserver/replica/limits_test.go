package replica

import (
	"encoding/binary"
	"maps"
	"slices"

	"github.com/localsnap/localsnap/chunkserver/chunk"
)

// In three states, no protocol can keep all committed entries (see the package comment). The simulator enters all of them.
// It checks the weaker promise of docs/reference/guarantees.md, removes the lost entries from its record, and
// then requires all invariants of the shorter history.

// approachLimit may combine the faults that lead to one of those states. Independent faults would take
// about a million schedules to do so. forgetful selects the state in which several disks lose flushed writes.
func (s *sim) approachLimit(forgetful bool) {
	healthy := s.forgetful == 0 && len(s.adoptions) == 0 && len(s.fences)+len(s.config.Fences) == 0
	if !healthy || inSync(&s.config) < 2 || s.rng.IntN(16) > 0 {
		return
	}
	a, b := s.chunkserver(s.successor(&s.config)), s.chunkserver(s.successor(&s.config))
	if a == b || !s.alive(a) || !s.alive(b) {
		return
	}
	switch {
	case forgetful:
		s.loseFlushedWrites(a, b)
	case s.rng.IntN(2) == 0:
		s.rollBackBesideCorruption(a, b)
	default:
		s.restoreDiverged(a, b)
	}
}

// loseFlushedWrites is a power failure in which two disks forget some committed entries. The copyset continues from
// those two, because all further members boot late.
func (s *sim) loseFlushedWrites(a, b *chunkserver) {
	const minCommitted = 12 // the first entries are marks and fences
	if len(s.committed) < minCommitted || a.disk.joined+b.disk.joined > 0 {
		return
	}
	kept := 1 + s.rng.IntN(len(s.committed)-1)
	for _, cs := range s.chunkservers {
		cs.bootsAt = kept + s.rng.IntN(2*(len(s.committed)-kept))
		if cs.core != nil {
			s.crash(cs, 0)
			s.disconnect(cs)
		}
	}

	for _, cs := range []*chunkserver{a, b} {
		cs.disk.forget(kept)
		cs.corrupt, cs.bootsAt = 0, 0
		s.start(cs)
	}
	s.tally.forgotten++
	next := s.onlyInSync(a, b)
	s.loseAcknowledged(next.Epoch, chunk.LSN(kept))
	s.reconfigured(next)
}

// rollBackBesideCorruption makes one disk forget a committed entry that is corrupt on the other. All further members
// are taken out.
func (s *sim) rollBackBesideCorruption(forgetful, corrupt *chunkserver) {
	unconfirmed := len(s.committed) - int(corrupt.disk.commit)
	if unconfirmed <= 0 || len(corrupt.pending) > 0 || forgetful.disk.joined > 0 {
		return
	}
	for _, cs := range []*chunkserver{forgetful, corrupt} {
		s.crash(cs, 0)
		s.disconnect(cs)
	}
	corrupt.corrupt = corrupt.disk.commit + 1 + chunk.LSN(s.rng.IntN(unconfirmed))
	forgetful.disk.forget(max(0, int(corrupt.corrupt)-1-s.rng.IntN(3)))
	s.forgetful = forgetful.id
	s.logf("entry %d of chunkserver %d is corrupt, and %d has forgotten what follows %d", corrupt.corrupt, corrupt.id, forgetful.id, len(forgetful.disk.entries))
	s.reconfigured(s.onlyInSync(forgetful, corrupt))
}

// restoreDiverged stages a metadata restore that finds a diverged history. The longer member has an entry that the
// shorter one lacks. The shorter one continues alone and orders a purge in its place. Then the copyset continues
// from the longer one, which commits its entry.
func (s *sim) restoreDiverged(longer, shorter *chunkserver) {
	if s.config.WriteMinimum() < 2 || chunk.LSN(len(longer.disk.entries)) <= shorter.last() {
		return
	}
	first := s.onlyInSync(shorter)
	first.Member(longer.id).Current = true
	s.runAlone(first)
	s.tickets++
	s.ask(shorter, s.tickets, Submit{Ticket: s.tickets, Epoch: first.Epoch, Op: chunk.Op{Kind: chunk.OpPurge, Ref: chunk.Ref{Volume: 1}}})
	s.sync(shorter, len(shorter.pending))
	s.runAlone(s.onlyInSync(longer))
	s.adopt()
	for range s.config.Members {
		s.proceed(s.adoptions[0]) // seals one member; the leader concludes later
	}
}

// onlyInSync returns the next configuration, in which all but some members are out. The first is the primary.
func (s *sim) onlyInSync(members ...*chunkserver) chunk.Copyset {
	next := s.config
	next.Epoch, next.Primary, next.Members = next.Epoch+1, members[0].id, slices.Clone(next.Members)
	for i := range next.Members {
		next.Members[i].State, next.Members[i].Current = chunk.Out, false
	}
	for _, cs := range members {
		*next.Member(cs.id) = chunk.Member{Chunkserver: cs.id, Incarnation: cs.run, State: chunk.InSync}
	}
	s.logf("configuration %+v", next)
	return next
}

// runAlone commits a configuration with one in-sync member, and runs that member until it serves.
func (s *sim) runAlone(next chunk.Copyset) {
	s.reconfigured(next)
	primary := s.chunkserver(next.Primary)
	s.step(primary, Configure{next})
	s.sync(primary, len(primary.pending))
}

// A fork is a configuration that continues from a replica which lacks committed entries.
type fork struct {
	epoch chunk.Epoch
	kept  chunk.LSN // the committed entries up to here remain
}

// common returns the number of committed entries with which the history on a disk begins.
func (w *world) common(d *disk) chunk.LSN {
	n := min(int(d.joined), len(w.committed))
	for n < min(len(d.entries), len(w.committed)) && same(&d.entries[n], &w.committed[n]) {
		n++
	}
	return chunk.LSN(n)
}

// acceptRollback handles a configuration in which only the disk that has forgotten entries is in sync. Those entries
// are lost, even if they were acknowledged. That is permitted only if no in-sync member could supply them all.
func (w *world) acceptRollback(next chunk.Copyset) {
	if w.forgetful == 0 || inSync(&next) > 1 || next.Primary != w.forgetful {
		return
	}
	kept := w.common(&w.chunkserver(w.forgetful).disk)
	if int(kept) == len(w.committed) {
		return
	}
	for _, m := range w.config.Members {
		if cs := w.chunkserver(m.Chunkserver); m.State == chunk.InSync && cs.id != w.forgetful && cs.corrupt <= kept {
			w.fail("the entries after %d are lost, although chunkserver %d was in sync and has them intact", kept, cs.id)
		}
	}
	w.tally.rolledBack++
	w.forgetful = 0
	w.loseAcknowledged(next.Epoch, kept)
}

// loseAcknowledged is like fork, but the lost entries may include acknowledged fences.
func (w *world) loseAcknowledged(epoch chunk.Epoch, kept chunk.LSN) {
	tokens := maps.Clone(w.tokens)
	w.fork(epoch, kept)
	for volume, token := range tokens {
		if token.Attachment > w.tokens[volume].Attachment {
			w.unfenced = append(w.unfenced, volume)
		}
	}
	maps.DeleteFunc(w.promised, func(volume chunk.VolumeID, token chunk.Token) bool { return token.Compare(w.tokens[volume]) > 0 })
}

// checkDistrust checks that a resync compares all digests only after a fault that calls for it.
func (s *sim) checkDistrust(cs *chunkserver) {
	unmarked := s.lateReset || slices.ContainsFunc(s.chunkservers, func(o *chunkserver) bool { return o.old })
	justified := unmarked || s.lostWrites || len(s.forks) > 0
	onlyForGap := s.losesJournals && cs.disk.trusted == cs.disk.presumed
	if cs.disk.trust().Distrusted() && !justified && !onlyForGap {
		s.fail("chunkserver %d has only missed writes, but its trust is %+v", cs.id, cs.disk.trust())
	}
}

// acceptRestore handles the configuration after a metadata restore. Its primary may have the diverged history of a
// former primary. Committed entries are then lost, but none that was acknowledged.
func (w *world) acceptRestore(next chunk.Copyset) {
	kept := w.common(&w.chunkserver(next.Primary).disk)
	if int(kept) == len(w.committed) || next.Primary == w.forgetful {
		return
	}
	if w.relied(*w.config.Member(next.Primary)) {
		w.fail("chunkserver %d must have all committed entries, but has only %d", next.Primary, kept)
	}
	if kept < w.lastAcknowledged {
		w.fail("a restore continues after entry %d, but entry %d was acknowledged", kept, w.lastAcknowledged)
	}
	w.tally.undone++
	w.fork(next.Epoch, kept)
}

// fork removes the committed entries after kept, and lowers all that the observer has derived from them.
func (w *world) fork(epoch chunk.Epoch, kept chunk.LSN) {
	w.logf("epoch %d loses the entries from %d to %d", epoch, kept+1, len(w.committed))
	w.forks = append(w.forks, fork{epoch, kept})
	w.committed = slices.Clip(w.committed[:kept])
	w.lastAcknowledged = min(w.lastAcknowledged, kept)
	w.content = contents{}
	clear(w.tokens)
	clear(w.placed)
	for i := range w.committed {
		w.record(&w.committed[i])
	}
	for core, lsn := range w.commits {
		w.commits[core] = min(lsn, kept)
	}
	for b, lsn := range w.floors {
		w.floors[b] = w.surviving(b, lsn)
	}
	maps.DeleteFunc(w.final, func(_ block, read shownRead) bool { return read.lsn > kept })
	for _, c := range w.clients {
		c.view = min(c.view, kept)
		for _, r := range c.requests {
			if r.isRead {
				r.floor = w.surviving(blocksOf(&r.op)[0], r.floor)
			}
		}
	}
}

// surviving returns lsn if that entry is still committed, and otherwise the last entry that has written a block.
func (w *world) surviving(b block, lsn chunk.LSN) chunk.LSN {
	if int(lsn) <= len(w.committed) {
		return lsn
	}
	if shown := w.content.at(b).shown; shown != nil {
		return shown.LSN
	}
	return 0
}

// unforked returns how much of the history up to lsn still counts, if a chunkserver has it under an epoch.
// A deposed primary may still commit, acknowledge and show entries that a later fork has lost.
func (w *world) unforked(epoch chunk.Epoch, lsn chunk.LSN) chunk.LSN {
	for _, f := range w.forks {
		if epoch < f.epoch {
			lsn = min(lsn, f.kept)
		}
	}
	return lsn
}

// forkedSince reports whether a configuration after an epoch has lost committed entries.
func (w *world) forkedSince(epoch chunk.Epoch) bool {
	return len(w.forks) > 0 && epoch < w.forks[len(w.forks)-1].epoch
}

// record applies a committed entry to what the observer derives from the history.
func (w *world) record(e *chunk.Entry) {
	w.content.execute(e)
	w.checkToken(e)
	if len(e.Op.Data) > 0 { // a client submitted it
		w.placed[binary.LittleEndian.Uint64(e.Op.Data)] = e.LSN
	}
}
