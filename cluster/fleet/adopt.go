package fleet

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/dustin/go-humanize/english"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/wire"
	"github.com/localsnap/localsnap/fsm"
)

// After a metadata restore (see fsm.Revive), only the chunkservers know where the replicas are.
// Once all that may hold any are connected, each copyset resumes from its most recent replica.
//
// Each pool waits for the chunkservers of its class, those that held its replicas at the time of the
// backup, and all that the backup does not know. It may have moved to another class since, so while
// any other chunkserver is down, a copyset resumes only from replicas that are evidently current.

// Seek returns an error while every pool waits, because a chunkserver that may hold its replicas is
// down, or fewer than expected have registered. outdone means that chunkservers have promised
// epochs that the restored metadata could reuse (see fsm.State.Outdone). The caller must then first
// advance its counters past beyond.
func (f *Fleet) Seek(state *fsm.State) (outdone bool, beyond chunk.Epoch, err error) {
	if orphans, err := f.Sealable(state); len(orphans) == 0 {
		return false, 0, err
	}
	if state.Settled() {
		return false, 0, nil
	}
	for _, s := range f.sessions {
		if past := s.Said.Past; past != nil {
			beyond, outdone = max(beyond, past.Promised), outdone || state.Outdone(past.Promised)
		}
	}
	return outdone, beyond, nil
}

// Sealable returns the orphans of the pools whose chunkservers are all connected. The error explains
// why the other pools wait.
func (f *Fleet) Sealable(state *fsm.State) (orphans []chunk.Copyset, err error) {
	known, all := state.Chunkservers(), f.Orphans()
	var waiting []error
	for _, p := range f.pools {
		own := inPool(all, p)
		if len(own) == 0 {
			continue
		}
		_, awaited := state.Seeking(p.Name)
		if err := f.complete(p, known, awaited); err != nil {
			waiting = append(waiting, fmt.Errorf("pool %s: %w", p.Name, err))
			continue
		}
		orphans = append(orphans, own...)
	}

	if fork := f.Fork(); fork != nil {
		return nil, errors.Join(append(waiting, fork)...)
	}
	return orphans, errors.Join(waiting...)
}

// Unstarted returns new configurations for the orphans that no chunkserver has ever received, because
// the metadata was lost just after their range was added. They have no replicas to locate.
//
// That is certain only if all chunkservers that held the pool's replicas at the time of the backup
// are connected. Sealing leaves a record, so the caller must commit the result before it seals.
func (f *Fleet) Unstarted(state *fsm.State) (next []chunk.Copyset) {
	orphans, _ := f.Sealable(state)
	recorded := make(map[chunk.CopysetID]bool)
	for _, s := range f.sessions {
		for _, c := range s.Said.Recorded() {
			recorded[c.ID] = true
		}
	}
	for _, p := range f.pools {
		own := slices.DeleteFunc(inPool(orphans, p), func(c chunk.Copyset) bool { return recorded[c.ID] || c.Loss != chunk.Loss{} })
		if len(own) == 0 || !p.Restored || slices.ContainsFunc(p.Holders, func(id chunk.ChunkserverID) bool { return f.sessions[id] == nil }) {
			continue
		}
		d := f.draft(p, func(chunk.ChunkserverID) bool { return true })
		d.span.Count, d.span.replicas = len(own), min(p.Replicas, len(d.disks))
		if d.span.replicas == 0 {
			continue
		}
		for i, config := range d.Place() {
			config.ID, config.Epoch = own[i].ID, own[i].Epoch+1
			next = append(next, config)
		}
	}
	return next
}

// inPool returns those of configs that belong to a pool.
func inPool(configs []chunk.Copyset, p fsm.Pool) []chunk.Copyset {
	return slices.DeleteFunc(slices.Clone(configs), func(c chunk.Copyset) bool { return !p.Contains(c.ID) })
}

// complete returns an error unless all chunkservers that a pool waits for are connected.
func (f *Fleet) complete(p fsm.Pool, known []fsm.Chunkserver, awaited int) error {
	with := 0
	var away []string
	for _, cs := range known {
		if !cs.Awaited {
			continue
		}
		with++
		if cs.Class != p.Class && !slices.Contains(p.Holders, cs.ID) {
			continue
		}
		if s := f.sessions[cs.ID]; s == nil || s.Chunkserver.Incarnation != cs.Incarnation {
			away = append(away, fmt.Sprintf("%d (%s)", cs.ID, cs.Address))
		}
	}
	switch {
	case len(away) > 0:
		return fmt.Errorf("chunkservers that may hold the latest replicas are down: %s", strings.Join(away, ", "))
	case with < awaited:
		return fmt.Errorf("%d of %s with replicas %s registered", with, english.Plural(awaited, "chunkserver", ""), english.PluralWord(with, "has", "have"))
	}
	return nil
}

// Resume builds configurations for the orphans that Sealable returned, from the replies of the
// chunkservers that have sealed them. The error lists the copysets that must continue to wait.
func (f *Fleet) Resume(state *fsm.State, orphans []chunk.Copyset, found map[chunk.CopysetID]map[chunk.Member]wire.Sealed) (next []chunk.Copyset, err error) {
	known, promised := state.Chunkservers(), make(map[chunk.CopysetID]chunk.Epoch)
	for _, s := range f.sessions {
		for _, c := range s.Said.Recorded() {
			promised[c.ID] = max(promised[c.ID], c.Promised)
		}
	}
	var failures []error
	for _, p := range f.pools {
		lost := state.Lost(p.Name)
		var doubtful []chunk.CopysetID
		ready := slices.DeleteFunc(inPool(orphans, p), func(c chunk.Copyset) bool {
			if lost || allReplied(known, found[c.ID]) || f.evidentlyCurrent(p, found[c.ID], promised[c.ID]) {
				return false
			}
			doubtful = append(doubtful, c.ID)
			return true
		})
		if len(doubtful) > 0 {
			failures = append(failures, fmt.Errorf("copysets %s of pool %s may have newer replicas on chunkservers of other classes, which are down", fsm.Ranges(doubtful), p.Name))
		}
		ready, partial := f.withoutPartial(state, p, ready, found, promised)
		adopted, err := f.Adopt(ready, found, lost)
		next, failures = append(next, adopted...), append(failures, partial, err)
	}
	return next, errors.Join(failures...)
}

// allReplied reports whether every awaited chunkserver has sealed a copyset.
func allReplied(known []fsm.Chunkserver, found map[chunk.Member]wire.Sealed) bool {
	return !slices.ContainsFunc(known, func(cs fsm.Chunkserver) bool {
		_, replied := found[chunk.Member{Chunkserver: cs.ID, Incarnation: cs.Incarnation}]
		return cs.Awaited && !replied
	})
}

// evidentlyCurrent reports whether a copyset has not left the class of its pool: no other class has
// its data, and enough replicas were in sync in the last epoch that any connected chunkserver has
// seen. If it had moved away, its former members would have seen a later one.
func (f *Fleet) evidentlyCurrent(p fsm.Pool, found map[chunk.Member]wire.Sealed, promised chunk.Epoch) bool {
	current := 0
	for m, end := range found {
		if end.LSN > 0 && f.class(m.Chunkserver) != p.Class {
			return false
		}
		current += count(end.Whole && end.Gap == 0 && end.Through() >= promised)
	}
	return current >= min(p.Replicas, redundant)
}

// Adopt builds configurations for orphaned copysets from their sealed replicas. The error lists the
// copysets without a usable one. If lost is set, the operator has declared all missing chunkservers
// lost, and the best remaining replicas are accepted.
//
// The pool's replica count may have been raised after the backup, so a copyset keeps all replicas
// that have data, up to the largest possible count.
func (f *Fleet) Adopt(orphans []chunk.Copyset, found map[chunk.CopysetID]map[chunk.Member]wire.Sealed, lost bool) (next []chunk.Copyset, err error) {
	o, accepted := outlook{spans: f.spans, copies: f.cfg.Copies}, f.acceptedRestores()
	var failures []error
	for _, config := range orphans {
		s := o.span(config.ID)
		replicas, withData := f.usable(s, found[config.ID])
		replicas, err := accepted.discount(config.ID, replicas, lost)
		if err != nil {
			failures = append(failures, err)
			continue
		}
		copies := max(s.replicas, min(withData, fsm.MaxReplicas))
		someWhole := slices.ContainsFunc(slices.Collect(maps.Values(replicas)), func(end wire.Sealed) bool { return end.Whole })
		if (someWhole || lost) && gapsMayHideWrites(replicas, s.replicas) {
			next = append(next, awaitAcceptance(config, replicas, copies))
			continue
		}
		adopted, err := assemble(config, discountGaps(replicas), copies, lost)
		if err != nil {
			failures = append(failures, err)
			continue
		}
		next = append(next, adopted)
	}
	return next, errors.Join(failures...)
}

// usable returns the sealed replicas that may become members, and how many of them have data. Every
// chunkserver replies to a seal, so empty replicas of other classes are left out, unless the copyset
// itself is empty and has no other complete replica.
func (f *Fleet) usable(s span, found map[chunk.Member]wire.Sealed) (replicas map[chunk.Member]wire.Sealed, withData int) {
	wholeInClass := false
	for m, end := range found {
		wholeInClass = wholeInClass || end.Whole && f.class(m.Chunkserver) == s.class
		withData += count(end.LSN > 0)
	}
	replicas = maps.Clone(found)
	maps.DeleteFunc(replicas, func(m chunk.Member, end wire.Sealed) bool {
		return end.LSN == 0 && f.class(m.Chunkserver) != s.class && (wholeInClass || !end.Whole)
	})
	return replicas, withData
}

// Confirm returns the commands that confirm the settings of restored pools where that removes no
// replica. The other pools are left to an operator.
func (f *Fleet) Confirm() (confirmed []fsm.SetPool) {
	for _, p := range f.pools {
		if p.Restored && len(inPool(f.Orphans(), p)) == 0 && !p.Unwanted(f.copysets, f.known) {
			confirmed = append(confirmed, fsm.SetPool{Name: p.Name, Confirm: true})
		}
	}
	return confirmed
}

// assemble builds a configuration from the replicas found. A whole replica has every write
// acknowledged in the epochs through which it was in sync, and histories with equal ends are equal.
// So the whole replicas with the longest history become in sync, and the others are resynced. The
// history decides, not the last in-sync epoch: a replica whose disk lost writes can have the latest
// such epoch and the shortest history.
//
// If an incomplete replica has an entry from an epoch later than any in which a whole replica was
// in sync, then some other member was in sync then and may hold acknowledged writes. (All in-sync
// members record an epoch before it has entries.) The copyset waits for that member unless lost is
// set.
//
// With fewer than three replicas, the loss of all complete ones is likely enough that even lost does
// not accept it: the copyset would read as zeros. It waits until an operator recreates it.
func assemble(config chunk.Copyset, found map[chunk.Member]wire.Sealed, copies int, lost bool) (chunk.Copyset, error) {
	members := bestFirst(found)
	if len(members) == 0 || !found[members[0]].Whole && (!lost || copies < fsm.MaxReplicas) {
		return config, fmt.Errorf("no connected chunkserver has a complete replica of copyset %d", config.ID)
	}
	latest, inSync, through := found[members[0]], 0, chunk.Epoch(0)
	for _, end := range found {
		if end.Whole {
			through = max(through, end.Through())
		}
	}
	for i := range members {
		m := &members[i]
		switch end := found[*m]; {
		case i == 0, end.Whole && sameHistory(end, latest):
			m.State = chunk.InSync
			inSync++
		case end.Epoch > through && !lost:
			return config, errNewerPartial(m.Chunkserver, config.ID)
		default:
			m.State = chunk.Syncing
		}
	}
	slices.SortStableFunc(members, func(a, b chunk.Member) int { return cmp.Compare(a.State, b.State) })
	config.Epoch++
	config.Members, config.Primary = members[:min(len(members), max(copies, inSync))], members[int(config.ID)%inSync].Chunkserver
	config.SetReplicaCount(copies)
	config.Loss = laterLoss(config.Loss, latest.Loss)
	return config, nil
}

func errNewerPartial(on chunk.ChunkserverID, copyset chunk.CopysetID) error {
	return fmt.Errorf("chunkserver %d has a partial replica of copyset %d that is newer than any complete one", on, copyset)
}

// sameHistory reports whether two sealed replicas end with the same operation.
func sameHistory(a, b wire.Sealed) bool {
	forked := a.Term != b.Term && min(a.Term, b.Term) != 0
	return a.Epoch == b.Epoch && a.LSN == b.LSN && !forked
}

// bestFirst returns the members that have sealed replicas, from the best replica to the worst.
func bestFirst(found map[chunk.Member]wire.Sealed) []chunk.Member {
	return slices.SortedFunc(maps.Keys(found), func(a, b chunk.Member) int {
		return cmp.Or(compareCopies(found[b], found[a]), cmp.Compare(a.Chunkserver, b.Chunkserver))
	})
}

// laterLoss combines two records of a copyset's accepted losses.
func laterLoss(a, b chunk.Loss) chunk.Loss {
	return chunk.Loss{Attachment: max(a.Attachment, b.Attachment), Volume: max(a.Volume, b.Volume)}
}

// compareCopies orders replicas from worst to best: first by whether they are whole, then by the
// end of their history. Of two that are otherwise equal, the one without a gap is better.
func compareCopies(a, b wire.Sealed) int {
	if a.Whole != b.Whole {
		return count(a.Whole) - count(b.Whole)
	}
	return cmp.Or(cmp.Compare(a.Epoch, b.Epoch), cmp.Compare(a.LSN, b.LSN), cmp.Compare(a.Through(), b.Through()), count(a.Gap == 0)-count(b.Gap == 0))
}
