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
	"github.com/localsnap/localsnap/cluster/fleet"
	"github.com/localsnap/localsnap/fsm"
)

// restore has the metadata servers be lost, and the cluster go on from a backup, or from
// what one of them knew: from the state as it was at some time.
func (w *world) restore() {
	since := slices.IndexFunc(w.log, func(c fsm.Command) bool { _, ok := c.(fsm.CreatePool); return ok }) + 1
	kept := w.log[:since+w.rng.IntN(len(w.log)-since+1)]
	w.logf("the metadata is restored as it was %d commands ago", len(w.log)-len(kept))
	w.depose(w.between(time.Second, 30*time.Second))
	var late *chunkserver
	if !w.ravage() {
		late = w.late()
	}
	w.restoreTo(kept, late, 1)
}

// restoreTo continues the cluster from the commands kept, without the chunkserver late. The operator
// miscounts the chunkservers in so many of four cases.
func (w *world) restoreTo(kept []fsm.Command, late *chunkserver, miscounts int) {
	deleted := slices.ContainsFunc(w.log[len(kept):], func(c fsm.Command) bool { _, ok := c.(fsm.DeletePool); return ok }) // its replicas are gone
	w.bereft = w.bereft || w.doubtful != nil || late != nil || deleted
	w.state.Undo()
	w.log = nil
	for _, c := range kept {
		w.apply(c) // as then, refusals too
	}
	clock := uint64(w.time().UnixMicro())
	if w.rng.IntN(3) == 0 {
		clock = 1 // it is wrong
	}
	w.counted, w.uncounted = []uuid.UUID{}, nil
	if late != nil && !slices.ContainsFunc(w.state.State().Chunkservers(), func(o fsm.Chunkserver) bool { return o.Store == late.store }) {
		w.uncounted = late
	}
	for _, cs := range w.chunkservers {
		if cs.cluster == w.cluster && !cs.left && cs != late && !slices.ContainsFunc(w.state.State().Chunkservers(), func(o fsm.Chunkserver) bool { return o.Store == cs.store }) {
			w.counted = append(w.counted, cs.store)
		}
	}
	chunkservers := len(w.state.State().Chunkservers()) + len(w.counted)
	if w.rng.IntN(4) < miscounts {
		w.logf("an operator counts a chunkserver too many")
		chunkservers, w.counted = chunkservers+1, nil
	}
	w.recover()
	time := w.state.State().Renewal(clock, w.rng.Uint64())
	w.must(fsm.Upgrade{Format: fsm.Format})
	w.revive(fsm.Revive{Time: time, Chunkservers: chunkservers, Restore: true})
	w.acceptAsIs()
	for _, known := range w.state.State().Chunkservers() { // who will never come back is given up
		if !slices.ContainsFunc(w.chunkservers, func(cs *chunkserver) bool { return cs.store == known.Store && !cs.left && cs != late }) {
			w.logf("chunkserver %d is given up", known.ID)
			if _, err := w.apply(fsm.RemoveChunkserver{Chunkserver: known.ID, Lost: true}); err != nil {
				w.fail(accepted, "chunkserver %d is given up: %v", known.ID, err)
			}
		}
	}
	w.tally.Restored++
	w.strange = true
	w.disturb()
	if w.pooled {
		w.forgetCopysets()
	}
	w.restored(len(kept))
}

// acceptAsIs accepts a restore at once. The simulator has no liveness records, so all volumes count as intact.
func (w *world) acceptAsIs() {
	var records []chunk.Liveness
	state := w.state.State()
	for _, r := range state.UnverifiedRanges() {
		for _, id := range state.Unverified(r) {
			records = append(records, chunk.Liveness{Volume: id})
		}
	}
	w.must(fsm.VerifyVolumes{Records: records})
	w.must(fsm.AcceptRestoredAccess{})
}

// recover has an operator do what doctor says until copysets have found their copies.
func (w *world) recover() {
	w.recovering++
	o := operator{w: w, done: make(map[string][]time.Duration)}
	var again func()
	again = func() {
		if !w.seeking() {
			w.confirmRestore()
			w.recovering--
			return
		}
		o.visit()
		w.after(rounds, again)
	}
	w.after(rounds, again)
}

// late has a chunkserver stay away that others can do without, until the cluster has gone on.
// It returns nil if there is none.
func (w *world) late() *chunkserver {
	cs := w.some()
	if w.doubtful != nil || w.rng.IntN(2) == 0 {
		return nil
	}
	for _, config := range w.inUse() {
		m := config.Member(cs.id)
		if m != nil && m.State == chunk.InSync && !slices.ContainsFunc(config.Members, func(o chunk.Member) bool {
			other := w.byID(o.Chunkserver)
			return o.State == chunk.InSync && other != cs && other != nil && other.disks[config.ID].whole != 0
		}) || len(config.Members) == 0 {
			return nil
		}
	}
	w.logf("chunkserver %d will be late", cs.id)
	cs.die()
	cs.dark = true
	w.after(w.between(30*time.Second, 5*time.Minute), cs.start)
	return cs
}

// adopt is coordinator's.
func (l *leader) adopt() {
	w, state := l.w, l.w.state.State()
	orphans, _ := l.fleet.Sealable(state)
	outdone, beyond, err := l.fleet.Seek(state)
	if err != nil {
		if l.hasAllCounted() {
			w.fail(counted, "copysets wait: %v", err)
		}
		l.puzzled(err)
		return
	}
	if outdone {
		w.logf("numbers go on beyond %d", beyond)
		w.tally.Outdone++
		w.revive(fsm.Revive{Time: fsm.Beyond(uint64(beyond), w.rng.Uint64()), Chunkservers: state.Awaited()})
		l.ring()
		return
	}
	if next := l.fleet.Unstarted(state); len(next) > 0 {
		for _, config := range next {
			if slices.ContainsFunc(w.chunkservers, func(cs *chunkserver) bool { return cs.cluster == w.cluster && cs.disks[config.ID].commit > 0 }) && !w.bereft {
				w.fail(durable, "copyset %d has data, and starts empty", config.ID)
			}
		}
		l.decidedOn = l.learned
		l.commit(next)
		l.learn()
		l.ring()
		return
	}
	l.busy = true
	allThere, known := l.hasAllCounted(), state.Chunkservers()
	found := make(map[chunk.CopysetID]map[chunk.Member]wire.Sealed)
	for _, config := range orphans {
		found[config.ID] = make(map[chunk.Member]wire.Sealed)
	}
	waiting, over := 0, false
	end := func(err error) {
		if over {
			return
		}
		over, l.busy = true, false
		if err == nil {
			l.learn()
			sealed := slices.Equal(known, w.state.State().Chunkservers()) // or one has registered or was removed since
			var next []chunk.Copyset
			if next, err = l.fleet.Resume(w.state.State(), orphans, found); len(next) > 0 {
				l.decidedOn = l.learned
				if !sealed {
					l.decidedOn = -1 // the state may refuse it, and the next pass seals again
				}
				l.commit(next)
				l.learn()
				l.tell()
			}
			mustResume := !w.bereft && sealed && (!w.pooled || allThere)
			if err != nil && mustResume && !w.onlyShortOnesWait(found) {
				w.fail(counted, "members in sync are there, and copysets wait: %v", err)
			}
		}
		if err != nil {
			l.puzzled(err)
		}
		l.decide()
		if len(l.fleet.Reregister()) > 0 {
			w.stir() // no lull is to put off the next pass
		}
	}
	sessions := l.fleet.Sessions()
	for _, id := range slices.Sorted(maps.Keys(sessions)) {
		s := sessions[id]
		cs, member := l.calls[s], chunk.Member{Chunkserver: id, Incarnation: s.Chunkserver.Incarnation}
		waiting++
		if cs == nil {
			continue // a duplicate, which never replies
		}
		l.ask(s, func(reply func(func())) {
			cs.seal(orphans, func(ends []wire.Sealed, err error) {
				reply(func() {
					if err != nil {
						end(fmt.Errorf("seal at chunkserver %d: %w", member.Chunkserver, err))
						return
					}
					for _, s := range ends {
						found[s.Copyset][member] = s
					}
					waiting--
					if waiting == 0 {
						end(nil)
					}
				})
			})
		})
	}
	l.later(5*time.Second, func() { end(errors.New("a chunkserver does not answer")) })
}

// onlyShortOnesWait reports whether each sealed copyset that still waits has fewer replicas than the restored pool. Its
// count may have changed since the backup, but the leader cannot tell that from replicas on unknown chunkservers.
func (w *world) onlyShortOnesWait(found map[chunk.CopysetID]map[chunk.Member]wire.Sealed) bool {
	for id, replicas := range found {
		held := 0
		for _, end := range replicas {
			held += count(end.Whole || end.LSN > 0)
		}
		if config := w.configs()[id]; len(config.Members) == 0 && held >= w.replicasOf(config) {
			return false
		}
	}
	return true
}

// hasAllCounted reports whether an operator has counted right, and all are connected.
func (l *leader) hasAllCounted() bool {
	missing := len(l.w.counted)
	for _, cs := range l.w.state.State().Chunkservers() {
		if s := l.fleet.Sessions()[cs.ID]; s == nil || s.Chunkserver.Incarnation != cs.Incarnation {
			return false
		}
		missing -= count(slices.Contains(l.w.counted, cs.Store))
	}
	return l.w.counted != nil && missing == 0
}

// puzzled tells why copysets have no members yet, when that changes.
func (l *leader) puzzled(err error) {
	if why := err.Error(); why != l.puzzle {
		l.puzzle = why
		l.w.logf("copysets have no members yet: %v", err)
	}
}

// ask has a chunkserver do something, which it replies to once.
func (l *leader) ask(s *fleet.Session, do func(reply func(func()))) {
	w, cs := l.w, l.calls[s]
	handle := func() {
		do(func(answer func()) {
			if w.carries(cs.index, theLeader) {
				l.later(w.delay(), answer)
			}
		})
	}
	w.after(w.delay(), func() {
		switch waiting, early := l.early[s]; {
		case cs.run != s.Said.Incarnation || !w.carries(theLeader, cs.index):
		case early:
			l.early[s] = append(waiting, handle)
		default:
			cs.later(0, handle)
		}
	})
}

// seal has copysets refuse what was before, and tells how far their histories reach.
func (cs *chunkserver) seal(orphans []chunk.Copyset, done func([]wire.Sealed, error)) {
	var ends []wire.Sealed
	var errs []error
	for _, config := range orphans {
		s := cs.core(config.ID)
		ticket := s.ticket(func(r replica.Reply) {
			errs = append(errs, r.Err)
			ends = append(ends, wire.Sealed{
				Copyset: config.ID, Epoch: r.LastEpoch, LSN: r.Last, Whole: s.disk.whole != 0, InSync: s.disk.whole, Loss: r.Loss, Gap: r.Gap,
				Resumption: cs.reported(r.Resumption),
			})
			if len(ends) == len(orphans) {
				done(ends, errors.Join(errs...))
			}
		})
		s.step(replica.Seal{Ticket: ticket, Epoch: config.Epoch + 1})
	}
}
